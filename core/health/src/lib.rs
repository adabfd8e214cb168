//! Decides whether a cluster is healthy. A master supplies the facts, and `caprock status`, the
//! console, the alarms and the metrics only show the result.
//!
//! Reading order: `verdict` (the result), [`evaluate`], then one file for each group of checks.

mod agents;
mod backups;
mod bucket;
mod mismatch;
mod names;
mod openings;
mod quarantine;
mod quorum;
mod seats;
mod settings;
mod store;
#[cfg(test)]
mod tests;
mod tokens;
mod upkeep;
mod verdict;
mod work;

use caprock_proto::caprock::admin::QuorumStatusResponse;

pub use agents::{AgentState, Agents, Amount, Capacity};
pub use caprock_quorum::ReplicationState;
pub use mismatch::Mismatch;
pub use quarantine::Quarantined;
pub use quorum::{NEVER_JOINED_ADVICE, Quorum, UNREADABLE_SECRETS_ADVICE};
pub use seats::describe_seat;
pub use store::StoreFacts;
pub use upkeep::{Certificates, Migration, StateSize};
pub use verdict::{Alarm, Check, Problem, Status, Verdict};
pub use work::{OFFER_HELD_MS, RECENT_MS, Work, is_degraded, is_troubled};

/// What is known about a cluster at one time. A check whose facts are absent is left out.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The time in milliseconds since 1970.
    pub now_ms: i64,
    pub quorum: Quorum,
    /// What the other members have recently reported about themselves.
    pub followers: Vec<QuorumStatusResponse>,
    pub agents: Option<Agents>,
    pub capacity: Option<Capacity>,
    pub work: Option<Work>,
    pub migration: Migration,
    /// The narrow openings, in words.
    pub openings: Vec<String>,
    /// Whether the cluster's ACL file has neither `role_bindings` nor `permissive`.
    pub has_undecided_acls: bool,
    /// The settings whose flag was removed, but that running tasks may need.
    pub kept_settings: Vec<String>,
    pub quarantined: Quarantined,
    pub state: Option<StateSize>,
    pub store: Option<StoreFacts>,
    pub certificates: Option<Certificates>,
}

/// Judges the facts.
pub fn evaluate(facts: &Facts) -> Verdict {
    let (now_ms, agents) = (facts.now_ms, facts.agents.as_ref());
    let members = [&facts.quorum.own].into_iter().chain(&facts.followers);
    let checks = [
        Some(facts.quorum.check()),
        agents.map(|it| it.check(&facts.quorum)),
        facts.capacity.as_ref().map(Capacity::check),
        agents.and_then(Agents::check_of_hidden_volumes),
        facts.work.as_ref().map(|it| it.check(now_ms)),
        backups::check(members.clone()),
        settings::check(facts, members.clone()),
        names::check(members),
        openings::check(facts.quorum.own.wide_opening.as_ref(), &facts.openings),
        facts.migration.check(),
        facts.quarantined.check(),
        facts.state.as_ref().map(StateSize::check),
        facts.store.as_ref().map(StoreFacts::check),
        facts.certificates.as_ref().map(Certificates::check),
    ];
    Verdict::of(checks.into_iter().flatten().collect())
}
