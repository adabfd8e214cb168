//! Derives a leader's lease from the acknowledgements of its followers.

pub(crate) mod acks;
pub(crate) mod heartbeat_pause;
pub(crate) mod read_rounds;
pub(crate) mod reads;
pub(crate) mod resignation;

use std::time::Duration;

use openraft::{Instant as _, ServerState};
use tokio::time::Instant;

use crate::engine::types::Metrics;
use crate::lease::acks::Acks;

fn leads(metrics: &Metrics) -> bool {
    metrics.state == ServerState::Leader
        && metrics.current_leader == Some(metrics.id)
        && metrics.running_state.is_ok()
}

fn is_only_voter(metrics: &Metrics) -> bool {
    // `voter_ids` would allocate, and this runs for every request.
    let configs = metrics.membership_config.membership().get_joint_config();
    let mut voters = configs.iter().flatten().peekable();
    voters.peek().is_some() && voters.all(|id| *id == metrics.id)
}

/// Returns the send time of the newest message that a quorum has acknowledged, or `None` if this
/// member is not the leader. A leader without other voters returns `now`.
pub(crate) fn followed_at(metrics: &Metrics, acks: &Acks, now: Instant) -> Option<Instant> {
    if !leads(metrics) {
        return None;
    }
    if is_only_voter(metrics) {
        return Some(now);
    }
    let voters = metrics.membership_config.membership().get_joint_config();
    acks.of_quorum(metrics.current_term, Some(metrics.id), voters, now)
}

/// Returns the remaining time of this leader's lease, if it has one.
pub(crate) fn lease_left(
    metrics: &Metrics,
    acks: &Acks,
    longest: Duration,
    now: Instant,
) -> Option<Duration> {
    if !leads(metrics) {
        return None;
    }
    if is_only_voter(metrics) {
        return Some(longest);
    }
    let voters = metrics.membership_config.membership().get_joint_config();
    let end = acks.lease_end(metrics.current_term, metrics.id, voters, now + longest)?;
    (end > now).then(|| end - now)
}

/// Returns whether the engine refuses writes because its own lease, of this fixed length, has
/// expired or is about to.
pub(crate) fn engine_refuses_writes(metrics: &Metrics, lease: Duration) -> bool {
    let age = metrics.last_quorum_acked.map(|at| at.elapsed());
    leads(metrics) && !is_only_voter(metrics) && age.is_none_or(|age| age >= lease * 9 / 10)
}
