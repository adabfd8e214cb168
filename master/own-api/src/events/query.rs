//! Selects a page of events from the audit trail.

use caprock_master_api::responses::events::{Incomplete, Page, Severity};
use caprock_master_state::audit::KIND_PREFIX;
use caprock_master_state::events;
use caprock_master_state::events::page::Stored;
use caprock_model::{Millis, parse_duration};
use caprock_registry::{Registry, team_of_record};
use clap::ValueEnum;
use schemars::JsonSchema;
use serde::Deserialize;

use super::visibility::Reader;

const LIMIT_DEFAULT: usize = 1_000;
const LIMIT_MAX: usize = 10_000;
/// The audit trail's kind for launches and for kills by frameworks, which are too frequent for a
/// timeline.
const LAUNCHES_KIND: &str = "task";

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct Parameters {
    /// Returns the oldest events after this index instead of the newest.
    after: Option<u64>,
    /// Returns only events before this index.
    before: Option<u64>,
    /// The maximum age, such as `12h`.
    since: Option<String>,
    /// The minimum age, such as `1h`.
    until: Option<String>,
    #[schemars(extend("description" = describe_kinds()))]
    kind: Option<String>,
    /// The lowest severity.
    #[schemars(extend("enum" = ["info", "warning", "error"]))]
    severity: Option<String>,
    /// The ID or the host name of an agent.
    agent: Option<String>,
    /// The ID or the name of a framework.
    framework: Option<String>,
    /// The ID or the name of a task.
    task: Option<String>,
    /// The ID or the name of a job.
    job: Option<String>,
    /// Omits the events of other teams.
    team: Option<String>,
    /// Text that an event must contain.
    search: Option<String>,
    /// The maximum number of events.
    #[schemars(extend("minimum" = 1, "maximum" = LIMIT_MAX))]
    limit: Option<usize>,
    /// The epoch to which `after` belongs. In another, the status is 409.
    epoch: Option<u64>,
    /// Streams one page per line.
    #[serde(default)]
    follow: bool,
}

fn describe_kinds() -> String {
    format!(
        "Kinds, separated by commas: {}.",
        events::kinds().join(", ")
    )
}

/// Parses a parameter if it is present.
fn parse<T>(
    (name, expected): (&str, &str),
    value: Option<String>,
    parse: impl FnOnce(&str) -> Option<T>,
) -> Result<Option<T>, InvalidQuery> {
    let invalid = |value| InvalidQuery::Value {
        name: name.to_owned(),
        value,
        expected: expected.to_owned(),
    };
    value
        .map(|it| parse(&it).ok_or_else(|| invalid(it)))
        .transpose()
}

#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidQuery {
    #[error("Invalid value '{value}' for '{name}': expecting {expected}")]
    Value {
        name: String,
        value: String,
        expected: String,
    },
    #[error("'follow' cannot be combined with 'before' or 'until'")]
    BoundedStream,
    #[error("Invalid value for 'limit': expecting 1 to {LIMIT_MAX}")]
    Limit,
}

#[derive(Debug, Default)]
pub(super) struct Query {
    /// If this is set, a page holds the oldest matching events after it. Otherwise it holds the
    /// newest.
    pub after: Option<u64>,
    before: Option<u64>,
    since_ms: Option<i64>,
    until_ms: Option<i64>,
    kinds: Vec<String>,
    severity: Severity,
    objects: Vec<([&'static str; 2], String)>,
    /// Omits the events of other teams.
    team: Option<String>,
    /// The search text, in lower case.
    search: Option<String>,
    limit: Option<usize>,
    pub epoch: Option<u64>,
    pub follow: bool,
}

impl Query {
    pub fn new(given: Parameters, now: Millis) -> Result<Self, InvalidQuery> {
        let time = |name, value| {
            parse((name, "a duration, such as 12h"), value, |it| {
                let age = parse_duration(it).ok()?;
                Some((now - age).0)
            })
        };
        let known = given
            .kind
            .as_ref()
            .map(|_| events::kinds())
            .unwrap_or_default();
        let kinds = parse(("kind", &known.join(", ")), given.kind, |list| {
            let kinds = Vec::from_iter(list.split(',').map(str::to_lowercase));
            kinds.iter().all(|it| known.contains(it)).then_some(kinds)
        });
        let severity = parse(
            ("severity", "info, warning or error"),
            given.severity,
            |it| Severity::from_str(it, true).ok(),
        );
        if given.limit.is_some_and(|it| !(1..=LIMIT_MAX).contains(&it)) {
            return Err(InvalidQuery::Limit);
        }
        // These attributes hold the ID and the name of the object.
        let objects = [
            (["agent_id", "hostname"], given.agent),
            (["framework_id", "framework"], given.framework),
            (["task_id", "task"], given.task),
            (["job_id", "job"], given.job),
        ];
        let objects = objects.into_iter().filter_map(|(of, it)| Some((of, it?)));
        let query = Self {
            after: given.after,
            before: given.before,
            since_ms: time("since", given.since)?,
            until_ms: time("until", given.until)?,
            kinds: kinds?.unwrap_or_default(),
            severity: severity?.unwrap_or_default(),
            objects: objects.collect(),
            team: given.team,
            search: given.search.map(|it| it.to_lowercase()),
            limit: given.limit,
            epoch: given.epoch,
            follow: given.follow,
        };
        match query.follow && (query.before.is_some() || query.until_ms.is_some()) {
            true => Err(InvalidQuery::BoundedStream),
            false => Ok(query),
        }
    }

    fn wants_kind(&self, event: Stored<'_>) -> bool {
        self.kinds.is_empty() || self.kinds.iter().any(|kind| kind == event.kind())
    }

    fn matches(&self, event: Stored<'_>) -> bool {
        let record = event.0;
        let is_about = |([id, name], wanted): &([&str; 2], String)| {
            // Job IDs are short numbers, of which one is often a prefix of another.
            let by_prefix = *id != "job_id" && *id != "task_id" && !wanted.is_empty();
            let id = event.attribute(id);
            id.is_some_and(|id| id == wanted || by_prefix && id.starts_with(wanted))
                || event.attribute(name) == Some(wanted.as_str())
                || *name == "job" && event.is_of_job(wanted)
        };
        let mentions = |word: &String| {
            let contains = |text: &str| text.to_lowercase().contains(word);
            contains(&event.message()) || event.values().any(|value| contains(value))
        };
        let is_of_team = |team: &String| match team_of_record(record) {
            Some(owner) => owner == team,
            None => team == caprock_model::team::DEFAULT || event.attribute("user").is_none(),
        };
        self.before.is_none_or(|before| record.index < before)
            && self.since_ms.is_none_or(|since| record.time_ms >= since)
            && self.until_ms.is_none_or(|until| record.time_ms <= until)
            && self.wants_kind(event)
            && event.severity() >= self.severity
            && self.objects.iter().all(is_about)
            && self.team.as_ref().is_none_or(is_of_team)
            && self.search.as_ref().is_none_or(mentions)
    }

    /// Selects the events. The caller fills in the page's fields about the member.
    pub fn page(&self, registry: &Registry, reader: &Reader<'_>) -> Page {
        let after = self.after.unwrap_or(0);
        let (mut found, mut incomplete) = (Vec::new(), Vec::new());
        for (_, records) in registry.audit_kinds().filter(|it| it.0 != LAUNCHES_KIND) {
            let newer = records.iter().rev().take_while(|it| it.index > after);
            let start = found.len();
            let visible = newer.map(Stored).filter(|event| reader.sees(*event));
            found.extend(visible.filter(|event| self.matches(*event)));
            found[start..].reverse();
            if let Some(oldest) = records.complete_from()
                && oldest.index > after
                && self.since_ms.is_none_or(|since| oldest.time_ms >= since)
                && self.wants_kind(Stored(oldest))
            {
                incomplete.push(Incomplete {
                    kind: Stored(oldest).kind().to_owned(),
                    before_index: oldest.index,
                    before_ms: oldest.time_ms,
                });
            }
        }
        // Within an entry, the cause comes before the events that follow from it.
        found.sort_by_key(|it| (it.0.index, it.0.kind.starts_with(KIND_PREFIX)));
        let kept = self.within_limit(&found);
        let more = kept.len() < found.len();
        let mut index = registry.applied().max(after);
        match (self.after, kept.first(), kept.last()) {
            (Some(_), _, Some(last)) if more => index = last.0.index,
            (None, Some(first), _) if more => {
                incomplete.retain(|it| it.before_index >= first.0.index);
            }
            _ => {}
        }
        let show = |event: &Stored<'_>| event.show(reader.reads_audit_trail);
        Page {
            events: kept.iter().map(show).collect(),
            index,
            more,
            incomplete,
            ..Page::default()
        }
    }

    /// Applies the page limit. It never splits the events of one log index, because clients resume
    /// from an index.
    fn within_limit<'a, 'r>(&self, found: &'a [Stored<'r>]) -> &'a [Stored<'r>] {
        let limit = self.limit.unwrap_or(LIMIT_DEFAULT);
        if found.len() <= limit {
            found
        } else if self.after.is_some() {
            let last = found[limit - 1].0.index;
            &found[..found.partition_point(|it| it.0.index <= last)]
        } else {
            let first = found[found.len() - limit].0.index;
            &found[found.partition_point(|it| it.0.index < first)..]
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_auth::acl::{self, Common, Rights};
    use caprock_proto::caprock::registry::entry::Command;
    use caprock_proto::caprock::registry::{AuditRecord, RecordUpdates};
    use caprock_registry::{AUDIT_RECORDS_MAX, Limits};

    use super::*;
    use crate::api;
    use caprock_master_state::events::Notice;

    fn add(registry: &mut Registry, records: Vec<AuditRecord>) {
        let nothing = Command::RecordUpdates(RecordUpdates::default());
        let mut entry = caprock_registry::entry(Millis(1), nothing);
        entry.audit = records;
        registry.apply(registry.applied() + 1, &entry).unwrap();
    }

    fn event(kind: &'static str, user: &str) -> AuditRecord {
        let notice = Notice::new(kind, "did", kind).with("user", user);
        notice.with("framework_user", user).record(Some("root"))
    }

    fn page(registry: &Registry, query: &str) -> Page {
        let query = Query::new(api::Query::parse(query, &[]).unwrap().0, Millis(0)).unwrap();
        query.page(registry, &Reader::new(&Rights::default()))
    }

    fn indexes(page: &Page) -> Vec<u64> {
        page.events.iter().map(|event| event.index).collect()
    }

    #[test]
    fn pages_continue_without_gaps_and_never_split_an_index() {
        let mut registry = Registry::new(Limits::default());
        for kinds in [&["job"][..], &["task", "alarm", "task"], &[], &["job"], &[]] {
            add(
                &mut registry,
                kinds.iter().map(|it| event(it, "")).collect(),
            );
        }
        let first = page(&registry, "after=0&limit=2");
        assert_eq!(
            (indexes(&first), first.index, first.more),
            (vec![1, 2, 2, 2], 2, true)
        );
        let next = page(&registry, "after=2&limit=2");
        assert_eq!((indexes(&next), next.index, next.more), (vec![4], 5, false));
        assert_eq!(indexes(&page(&registry, "limit=2")), [2, 2, 2, 4]);
        assert_eq!(indexes(&page(&registry, "limit=1&before=2")), [1]);
        assert_eq!(page(&registry, "after=9").index, 9, "this member lags");
    }

    #[test]
    fn a_flood_evicts_only_its_own_kind_and_is_reported() {
        let mut registry = Registry::new(Limits::default());
        add(&mut registry, vec![event("election", "")]);
        for _ in 0..=AUDIT_RECORDS_MAX {
            add(&mut registry, vec![event("task", "")]);
        }
        let elections = page(&registry, "kind=election");
        assert_eq!(
            (indexes(&elections), elections.incomplete),
            (vec![1], vec![])
        );
        assert_eq!(page(&registry, "after=1").incomplete[0].before_index, 3);
        assert_eq!(page(&registry, "after=3").incomplete, []);
        assert_eq!(page(&registry, "limit=10").incomplete, []);
    }

    #[test]
    fn team_filter_omits_the_secrets_of_other_teams() {
        let mut registry = Registry::new(Limits::default());
        for team in ["shop", "blog"] {
            let record = AuditRecord {
                team: team.to_owned(),
                ..event("secret", "")
            };
            add(&mut registry, vec![record]);
        }
        assert_eq!(indexes(&page(&registry, "team=blog")), [2]);
    }

    #[test]
    fn acls_hide_other_users_events_and_all_requesters() {
        let mut registry = Registry::new(Limits::default());
        for kind in ["task", "framework", "deployment", "token", "election"] {
            add(&mut registry, vec![event(kind, "ann"), event(kind, "bob")]);
        }
        let own = r#"[{"principals": {"values": ["ann"]}, "users": {"values": ["ann"]}}]"#;
        let acls =
            format!(r#"{{"permissive": false, "view_tasks": {own}, "view_frameworks": {own}}}"#);
        let acls: Common = acl::read(Some(&acls)).unwrap();
        let seen = Query::default().page(&registry, &Reader::new(&Rights::new(acls, Some("ann"))));
        assert_eq!(indexes(&seen), [1, 2, 3, 5, 5]);
        assert!(
            seen.events[..3]
                .iter()
                .all(|it| it.attributes["user"] == "ann")
        );
        assert!(seen.events.iter().all(|it| it.who.is_empty()));
        assert_eq!(page(&registry, "kind=token").events[0].who, "root");
    }

    #[test]
    fn invalid_parameters_are_named() {
        for query in ["limit=0", "kind=tasks", "since=-1h"] {
            let api::Query(given) = api::Query::parse(query, &[]).unwrap();
            let error = Query::new(given, Millis(0)).unwrap_err().to_string();
            assert!(error.contains(query.split('=').next().unwrap()), "{error}");
        }
        for query in ["snice=1h", "after=x", "follow=None"] {
            assert!(
                api::Query::<Parameters>::parse(query, &[]).is_err(),
                "{query}"
            );
        }
    }
}
