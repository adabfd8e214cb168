//! `GET /audit?since=1h&who=alice&what=quota&after=INDEX`: the audit trail, oldest first.

use std::sync::Arc;

use anyhow::anyhow;
use caprock_auth::acl::Action;
use caprock_auth::names;
use caprock_http::reply;
use caprock_master_access::Caller;
use caprock_master_state::audit::{KIND_PREFIX, Kind};
use caprock_master_state::published::Published;
use caprock_model::parse_duration;
use caprock_model::team::{self, Permissions};
use caprock_process::clock;
use caprock_proto::caprock::registry::AuditRecord;
use clap::ValueEnum;
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::{Answer, Json, LooseQuery, State};

/// A record as the endpoint shows it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AuditRecord")]
pub struct Shown {
    pub index: u64,
    pub time_ms: i64,
    pub who: String,
    pub from: String,
    pub through: String,
    pub what: String,
    pub change: String,
    /// The team of the changed object, unless it is the default team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// The name of the changed job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// The ID of the changed job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_id: Option<u64>,
    /// The run of the pipeline, or the task, whose token the request had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
}

fn attribute<'a>(record: &'a AuditRecord, name: &str) -> Option<&'a str> {
    let value = record.event.as_ref()?.attributes.get(name);
    value.map(String::as_str)
}

fn team_of(record: &AuditRecord) -> Option<&str> {
    let own = Some(record.team.as_str()).filter(|team| !team.is_empty());
    own.or_else(|| attribute(record, "team"))
}

/// Returns whether a record is about something that a team has owned, such as a secret or a job.
pub(crate) fn is_about_work_of(record: &AuditRecord, team: &str) -> bool {
    team_of(record) == Some(team) && record.kind != Kind::Team.to_string()
}

impl From<&AuditRecord> for Shown {
    fn from(record: &AuditRecord) -> Self {
        let origin = record.origin.clone().unwrap_or_default();
        Self {
            index: record.index,
            time_ms: record.time_ms,
            who: record.principal.clone(),
            from: origin.address,
            through: origin.through,
            what: record.kind.clone(),
            change: record.text.clone(),
            team: team_of(record).map(str::to_owned),
            job: attribute(record, "job").map(str::to_owned),
            job_id: attribute(record, "job_id").and_then(|id| id.parse().ok()),
            run: Some(origin.run).filter(|run| !run.is_empty()),
        }
    }
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct Filter {
    /// Returns only records after this index.
    #[schemars(with = "Option<u64>")]
    after: Option<String>,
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

pub(crate) async fn list(
    State(published): State<Arc<Published>>,
    caller: Caller,
    LooseQuery(query): LooseQuery<Filter>,
) -> Answer<Json<Vec<Shown>>> {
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
    let is_wanted = filter(query).map_err(|error| reply::bad_request(error.to_string()))?;
    let wanted = registry
        .audit_records()
        .filter(|record| is_wanted(record) && !is_hidden(record));
    let mut shown: Vec<Shown> = wanted.map(Shown::from).collect();
    shown.sort_by_key(|record| record.index);
    Ok(Json::of(&shown))
}

/// Returns the log index at which a team of this name was last deleted. Records of one kind are
/// dropped oldest first, so that of the deletion outlives those of the team's members.
fn last_deletion<'a>(records: impl Iterator<Item = &'a AuditRecord>, team: &str) -> Option<u64> {
    let (kind, text) = (Kind::Team.to_string(), format!("deleted {team}"));
    let deletions = records.filter(|record| record.kind == kind && record.text == text);
    deletions.map(|record| record.index).max()
}

fn is_of_team(record: &AuditRecord, team: &str) -> bool {
    // A record without a team may also be about the cluster.
    let may_be_default = || {
        let of_work = ["job", "framework"]
            .iter()
            .any(|it| attribute(record, it).is_some());
        of_work || record.kind == Kind::Secret.to_string()
    };
    team_of(record) == team::stored(team) && (team != team::DEFAULT || may_be_default())
}

fn is_of_job(record: &AuditRecord, job: &str) -> bool {
    let is_named = |name: &str| job == name || job == team::qualify(name, team_of(record));
    attribute(record, "job_id") == Some(job) || attribute(record, "job").is_some_and(is_named)
}

/// Parses a parameter if it is present.
fn parse<T, E>(
    (name, example): (&str, &str),
    value: Option<String>,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> anyhow::Result<Option<T>> {
    let bad = |value: &str| anyhow!("'{value}' is no value of '{name}', such as {example}");
    value.map(|it| parse(&it).map_err(|_| bad(&it))).transpose()
}

fn filter(query: Filter) -> anyhow::Result<impl Fn(&AuditRecord) -> bool> {
    let after = parse(("after", "1234"), query.after, str::parse::<u64>)?.unwrap_or(0);
    let age = parse(("since", "1h"), query.since, parse_duration)?;
    let since_ms = age.map_or(i64::MIN, |age| (clock::wall() - age).0);
    let what = parse(("what", "quota"), query.what, |it| Kind::from_str(it, true))?;
    let (who, team, job) = (query.who, query.team, query.job);
    let what = what.map(|kind| kind.to_string());
    Ok(move |record: &AuditRecord| {
        record.index > after
            && !record.kind.starts_with(KIND_PREFIX)
            && record.time_ms >= since_ms
            && who
                .as_ref()
                .is_none_or(|who| names::same(who, &record.principal))
            && (team.as_deref()).is_none_or(|team| is_of_team(record, team))
            && job.as_deref().is_none_or(|job| is_of_job(record, job))
            && what.as_ref().is_none_or(|what| *what == record.kind)
    })
}
