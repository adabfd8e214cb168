//! `GET /audit?since=1h&who=alice&what=quota&after=INDEX`: the audit trail, oldest first.

use std::sync::Arc;

use caprock_auth::acl::Action;
use caprock_auth::names;
use caprock_http::{Reply, reply};
use caprock_master_access::Caller;
use caprock_master_api::headers::EVICTED_BEFORE;
use caprock_master_api::responses::audit::Shown;
use caprock_master_state::audit::{KIND_PREFIX, Kind, is_deletion_of_team};
use caprock_master_state::events::page::Stored;
use caprock_master_state::published::Published;
use caprock_model::parse_duration;
use caprock_model::team::{self, Permissions};
use caprock_process::clock;
use caprock_proto::caprock::registry::AuditRecord;
use caprock_registry::{Registry, team_of_record};
use clap::ValueEnum;
use http::{HeaderMap, HeaderValue, StatusCode};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::api::{Answer, Json, Operation, Output, Query, State};

/// Returns whether a record is about something that a team has owned, such as a secret or a job.
pub(crate) fn is_about_work_of(record: &AuditRecord, team: &str) -> bool {
    team_of_record(record) == Some(team) && record.kind != Kind::Team.to_string()
}

fn show(record: &AuditRecord) -> Shown {
    let origin = record.origin.clone().unwrap_or_default();
    Shown {
        index: record.index,
        time_ms: record.time_ms,
        who: record.principal.clone(),
        from: origin.address,
        through: origin.through,
        what: record.kind.clone(),
        change: record.text.clone(),
        team: team_of_record(record).map(str::to_owned),
        job: Stored(record).attribute("job").map(str::to_owned),
        job_id: Stored(record)
            .attribute("job_id")
            .and_then(|id| id.parse().ok()),
        run: Some(origin.run).filter(|run| !run.is_empty()),
    }
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct Filter {
    /// Returns only records after this index.
    after: Option<u64>,
    /// The maximum age, such as `12h`.
    since: Option<String>,
    /// The principal that made the change.
    who: Option<String>,
    /// The kind of change.
    #[schemars(extend("enum" = kinds()))]
    what: Option<String>,
    /// The team of the changed object. The admin of a team must name it.
    team: Option<String>,
    /// The name or the ID of the changed job.
    job: Option<String>,
}

fn kinds() -> Vec<String> {
    Vec::from_iter(Kind::value_variants().iter().map(ToString::to_string))
}

/// The records, and the value of [`EVICTED_BEFORE`].
pub(crate) struct Records(Json<Vec<Shown>>, Option<HeaderValue>);

impl Output for Records {
    fn into_reply(self, request: &HeaderMap) -> Reply {
        let mut reply = self.0.into_reply(request);
        reply
            .headers_mut()
            .extend(self.1.map(|it| (EVICTED_BEFORE, it)));
        reply
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.returns::<Vec<Shown>>().returns_header(
            "Caprock-Evicted-Before",
            "`KIND=TIME_MS` for each kind whose earlier records may have been evicted.",
        )
    }
}

pub(crate) async fn list(
    State(published): State<Arc<Published>>,
    caller: Caller,
    Query(query): Query<Filter>,
) -> Answer<Records> {
    let own = query.team.as_deref().and_then(team::stored);
    let is_admin = own.is_some() && caller.permissions(own) == Some(Permissions::Admin);
    let reads_all = caller.allows(Action::GetEndpoints, Some("/audit")) && caller.sees_everything();
    if !is_admin && !reads_all {
        let text = "Not authorized to read the audit trail: --acls must allow 'get_endpoints' for \
                    /audit, and viewing every role, framework and task. The admin of a team can \
                    read its records with --team NAME";
        return Err(reply::text(StatusCode::FORBIDDEN, text).into());
    }
    let registry = published.registry_to_keep();
    // A team's admin must not read the members and settings of a deleted team of the same name.
    let deleted_at = match own {
        Some(name) if !reads_all => last_deletion(registry.audit_records(), name),
        _ => None,
    };
    let team_kind = Kind::Team.to_string();
    let is_hidden = |record: &AuditRecord| {
        deleted_at.is_some_and(|index| record.index <= index) && record.kind == team_kind
    };
    let selection = Selection::new(query)?;
    let wanted = registry
        .audit_records()
        .filter(|record| selection.matches(record) && !is_hidden(record));
    let mut shown: Vec<Shown> = wanted.map(show).collect();
    shown.sort_by_key(|record| record.index);
    Ok(Records(Json::of(&shown), selection.evictions(&registry)))
}

/// Returns the log index at which a team of this name was last deleted. Its records are
/// dropped oldest first, so that of the deletion outlives those of the team's members.
fn last_deletion<'a>(records: impl Iterator<Item = &'a AuditRecord>, team: &str) -> Option<u64> {
    let deletions = records.filter(|record| is_deletion_of_team(record, team));
    deletions.map(|record| record.index).max()
}

fn is_of_team(record: &AuditRecord, team: &str) -> bool {
    // A record without a team may also be about the cluster.
    let may_be_default = || {
        let of_work = ["job", "framework"]
            .iter()
            .any(|it| Stored(record).attribute(it).is_some());
        of_work || record.kind == Kind::Secret.to_string()
    };
    team_of_record(record) == team::stored(team) && (team != team::DEFAULT || may_be_default())
}

/// The kinds whose records can name a team, and those that can also name a job.
const KINDS_OF_TEAMS: [Kind; 6] = [
    Kind::Framework,
    Kind::Job,
    Kind::Secret,
    Kind::Session,
    Kind::Task,
    Kind::Team,
];
const KINDS_OF_JOBS: [Kind; 3] = [Kind::Job, Kind::Session, Kind::Task];

/// A parsed [`Filter`].
struct Selection {
    query: Filter,
    since_ms: i64,
    kind: Option<String>,
}

impl Selection {
    fn new(query: Filter) -> Answer<Self> {
        let invalid = |value: &str, name: &str, example: &str| {
            Box::new(reply::bad_request(format!(
                "'{value}' is no value of '{name}', such as {example}"
            )))
        };
        let age = |it| parse_duration(it).map_err(|_| invalid(it, "since", "1h"));
        let age = query.since.as_deref().map(age).transpose()?;
        let kind = |it| Kind::from_str(it, true).map_err(|_| invalid(it, "what", "quota"));
        let kind = query.what.as_deref().map(kind).transpose()?;
        Ok(Self {
            query,
            since_ms: age.map_or(i64::MIN, |age| (clock::wall() - age).0),
            kind: kind.map(|kind| kind.to_string()),
        })
    }

    /// Returns whether a record has the wanted kind, and is in the wanted period.
    fn covers(&self, record: &AuditRecord) -> bool {
        record.index > self.query.after.unwrap_or(0)
            && record.time_ms >= self.since_ms
            && !record.kind.starts_with(KIND_PREFIX)
            && self.kind.as_ref().is_none_or(|kind| *kind == record.kind)
    }

    fn matches(&self, record: &AuditRecord) -> bool {
        let Filter { who, team, job, .. } = &self.query;
        self.covers(record)
            && (who.as_ref()).is_none_or(|who| names::same(who, &record.principal))
            && team.as_ref().is_none_or(|team| is_of_team(record, team))
            && job.as_ref().is_none_or(|job| Stored(record).is_of_job(job))
    }

    /// Lists the kinds of which matching records may have been evicted.
    fn evictions(&self, registry: &Registry) -> Option<HeaderValue> {
        let possible: &[Kind] = match (&self.query.job, &self.query.team) {
            (Some(_), _) => &KINDS_OF_JOBS,
            (None, Some(_)) => &KINDS_OF_TEAMS,
            (None, None) => Kind::value_variants(),
        };
        let possible = Vec::from_iter(possible.iter().map(ToString::to_string));
        let starts = registry
            .audit_kinds()
            .filter_map(|(_, records)| match &self.query.team {
                Some(name) => records.complete_for_team_from(team::stored(name)),
                None => records.complete_from(),
            });
        let starts = starts.filter(|it| possible.contains(&it.kind) && self.covers(it));
        let list = Vec::from_iter(starts.map(|it| format!("{}={}", it.kind, it.time_ms)));
        list.join(",").parse().ok().filter(|_| !list.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use caprock_model::Millis;
    use caprock_proto::caprock::registry::RecordUpdates;
    use caprock_proto::caprock::registry::entry::Command;
    use caprock_registry::{AUDIT_RECORDS_MAX, Limits};

    use super::*;

    #[test]
    fn evictions_are_reported_only_if_they_concern_the_query() {
        let nothing = Command::RecordUpdates(RecordUpdates::default());
        let mut entry = caprock_registry::entry(Millis(7), nothing);
        let record = AuditRecord {
            kind: Kind::Secret.to_string(),
            ..AuditRecord::default()
        };
        entry.audit = vec![record; AUDIT_RECORDS_MAX + 1];
        let mut registry = Registry::new(Limits::default());
        registry.apply(1, &entry).unwrap();
        let evictions = |query| {
            let selection = Selection::new(Query::parse(query, &[]).unwrap().0);
            selection.ok().unwrap().evictions(&registry)
        };
        assert_eq!(evictions("team=default").unwrap(), "secret=7");
        for query in ["after=1", "since=1h", "what=quota", "job=web"] {
            assert_eq!(evictions(query), None, "{query}");
        }
    }
}
