//! The stored record of each interval without a serving leader. The event `elected` or `resumed`
//! ends one, and the console and the metrics read these events. `caprock_quorum::outages` measures
//! the interval.

use std::time::Duration;

use caprock_model::DurationMs;
use caprock_proto::caprock::registry::AuditRecord;
use caprock_proto::caprock::registry::event_details::Severity;
use caprock_quorum::outages::{Cause, Facts, LONG};
use caprock_registry::Registry;

use super::KIND_PREFIX;
use super::notice::{self, Notice};
use super::page::Stored;
use crate::machine::{Leading, RegistryStore};
use crate::member::MemberInfo;

/// How long a transfer waits for its event to be written. The wait is bounded, because a slow disk
/// may be why the leader steps down.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(250);
/// The kind, an action and two attributes of the events. The log stores them.
const KIND: &str = "election";
const TRANSFERRING: &str = "transferring";
const TOTAL: &str = "leaderless_total_ms";
const HUNG: &str = "hung_ms";

/// The record that has ended the last interval.
#[derive(Debug, Clone, Copy)]
pub struct Recorded {
    pub index: u64,
    /// The wall-clock time at which the leader began to serve.
    pub time_ms: i64,
    pub member: u64,
    pub term: u64,
}

fn newest_first(registry: &Registry) -> impl Iterator<Item = &AuditRecord> {
    let kinds = registry.audit_kinds();
    let own = kinds.filter(|(kind, _)| kind.strip_prefix(KIND_PREFIX) == Some(KIND));
    own.flat_map(|(_, records)| records.iter().rev())
}

fn number<T: std::str::FromStr>(record: &AuditRecord, name: &str) -> Option<T> {
    Stored(record).attribute(name)?.parse().ok()
}

fn is_transfer(record: &AuditRecord) -> bool {
    (record.event.as_ref()).is_some_and(|it| it.action == TRANSFERRING)
}

/// Returns the record of the last interval.
pub fn last_recorded(registry: &Registry) -> Option<Recorded> {
    let record = newest_first(registry).find(|it| !is_transfer(it))?;
    Some(Recorded {
        index: record.index,
        time_ms: record.time_ms,
        member: number(record, "member")?,
        term: number(record, "term")?,
    })
}

/// Returns how long the last leader had hung, if that is why it has transferred the leadership.
pub fn announced_hang(registry: &Registry) -> Option<DurationMs> {
    number(newest_first(registry).next()?, HUNG).map(DurationMs)
}

/// Returns the sum of all recorded intervals. Each record carries it, because old ones are evicted.
pub fn leaderless_total(registry: &Registry) -> DurationMs {
    let total = newest_first(registry).find_map(|it| number(it, TOTAL));
    DurationMs(total.unwrap_or(0))
}

/// Builds the record of an interval that this leader has ended.
pub fn describe(registry: &Registry, leader: &MemberInfo, term: u64, facts: &Facts) -> Notice {
    let outage = facts.judge();
    let previous = (facts.previous).map_or("the leader".to_owned(), |id| format!("member {id}"));
    let is_first = facts.last_record.is_none();
    let why = match outage.cause {
        Cause::Started if is_first => "the cluster has started".to_owned(),
        Cause::Started => "the cluster had no leader for an unknown time".to_owned(),
        Cause::Transfer => format!("{previous} transferred the leadership"),
        Cause::LeaderExited => format!("{previous} exited"),
        Cause::LeaderDisconnected => format!("{previous} closed its connection"),
        Cause::LeaderTimeout => format!("{previous} stopped sending heartbeats"),
        Cause::LeaderStalled => format!("{previous} hung or was paused"),
        Cause::QuorumRegained => "the cluster had lost its quorum".to_owned(),
    };
    let (action, what) = if facts.spell.is_election {
        ("elected", "became the leader")
    } else {
        ("resumed", "serves again")
    };
    let (id, address) = (leader.id, &leader.address);
    let mut message = format!("member {id} ({address}) {what} in term {term}: {why}");
    if let Some(length) = outage.length {
        message += &format!("; no leader for {}", length.rounded());
    }
    let missing = Vec::from_iter(outage.missing.iter().map(u64::to_string));
    if outage.cause == Cause::QuorumRegained && !missing.is_empty() {
        message += &format!("; missing members: {}", missing.join(", "));
    }
    let length = outage.length.unwrap_or(DurationMs::ZERO);
    let is_planned = is_first || (outage.cause == Cause::Transfer && length < LONG);
    let mut notice = Notice::new(KIND, action, message)
        .with("member", &id)
        .with("address", address)
        .with("term", &term)
        .with("cause", outage.cause.name())
        .with("missing", &missing.join(","))
        .with(TOTAL, &(leaderless_total(registry) + length).0);
    if !is_planned {
        notice = notice.severity(Severity::Warning);
    }
    if outage.length.is_some() {
        notice = notice.with("leaderless_ms", &length.0);
    }
    if let Some(previous) = facts.previous {
        notice = notice.with("previous_leader", &previous);
    }
    notice
}

/// Records why this leader is about to transfer the leadership, and for how long it has hung.
/// Other members record nothing.
pub async fn announce_transfer(
    store: &RegistryStore,
    member: &MemberInfo,
    reason: &str,
    hang: Option<Duration>,
) {
    let Some(own) = store.current_leadership().serving() else {
        return;
    };
    let member = member.id;
    let message = format!("member {member} tries to transfer the leadership: {reason}");
    let mut notice = Notice::new(KIND, TRANSFERRING, message)
        .with("member", &member)
        .with("cause", reason);
    if let Some(hang) = hang {
        notice = notice.with(HUNG, &hang.as_millis());
    }
    let write = store.propose_in(own, notice::entry(store, vec![notice.record(None)]));
    if !matches!(
        tokio::time::timeout(ANNOUNCE_TIMEOUT, write).await,
        Ok(Ok(_))
    ) {
        tracing::info!(
            reason,
            "transferring leadership before its event is committed"
        );
    }
}
