//! Bounds the log by size. The engine bounds it only by the number of entries.
//!
//! A snapshot is taken when the entries since the last one exceed a budget, and at most half of
//! the budget is kept behind the snapshot for followers that lag. The budget is
//! `Options::snapshot_every_bytes` or the size of the state, whichever is larger, so that a large
//! state is not rewritten for a small amount of log. The number of entries between snapshots grows
//! by the same factor. Each member uses a different share of both limits, so that members rarely
//! write their snapshots at the same time.
//!
//! While a member is catching up, the leader defers its snapshots. A new one would purge the
//! entries that the member needs next, and an interrupted transfer could not resume.
//!
//! A new member receives the snapshot and all entries after it, which can be twice the size of the
//! state. The leader therefore takes a new snapshot before it adds one.
//!
//! A damaged snapshot is replaced immediately, while memory still has the state.

pub(crate) mod deferral;
pub(crate) mod log_sizes;

use std::sync::{Arc, Weak};
use std::time::Duration;

use caprock_model::marks;
use openraft::ServerState;

use crate::MemberId;
use crate::disk::blocking::blocking;
use crate::disk::db::Db;
use crate::node::Node;
use crate::simulation::determinism;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The number of budgets by which the log may grow for a member that is catching up.
const BUDGETS_FOR_CATCH_UP: u64 = 4;
/// A new member gets a new snapshot if the entries after the current one exceed both this size and
/// this fraction of the state.
const RENEWAL_BYTES_MIN: u64 = 1 << 20;
const RENEWAL_DIVISOR: u64 = 8;
/// How long adding a member waits for the new snapshot. Clients wait 15 s for the whole call.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(8);

/// Returns a member's share of a limit between snapshots: from 100 % down to 72 %.
pub(crate) fn staggered(limit: u64, member: MemberId) -> u64 {
    limit - limit / 100 * 7 * (member.saturating_sub(1) % 5)
}

/// Takes a snapshot if that makes the transfer to a new member much shorter.
pub(crate) async fn renew_for_new_member(node: &Node) {
    let metrics = node.metrics();
    // If no entry was purged, the member receives the log instead of a snapshot.
    if metrics.purged.is_none() || node.followers.replicas.is_any_catching_up() {
        return;
    }
    let snapshot = metrics.snapshot.map_or(0, |id| id.index());
    let log_bytes = node.compaction.log_sizes.bytes_after(snapshot);
    if log_bytes <= RENEWAL_BYTES_MIN.max(state_bytes(node) / RENEWAL_DIVISOR) {
        return;
    }
    let renewed = node.snapshot_of(node.current_status().applied_index);
    let renewed = tokio::time::timeout(RENEWAL_TIMEOUT, renewed).await;
    if !matches!(renewed, Ok(Ok(_))) {
        tracing::info!("no new snapshot is ready, so the new member receives the previous one");
    }
}

/// Returns the size of the current snapshot.
fn state_bytes(node: &Node) -> u64 {
    let current = node.storage.snapshots().and_then(|store| store.current());
    current.map_or(0, |current| current.meta().byte_count)
}

/// Triggers snapshots and purges until this member stops.
pub(crate) async fn run(node: Arc<Node>, db: Weak<Db>) {
    let (sizes, deferral) = (&node.compaction.log_sizes, &node.compaction.deferral);
    // The engine purges in the background, and later if a follower still needs the entries.
    let mut purging: Option<u64> = None;
    // The last purged entry, and the bytes that had been applied when no purge was waiting.
    let mut unblocked = (0, 0);
    // The last entry whose purge was due at the previous check.
    let mut due = 0;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let metrics = node.metrics();
        let snapshot = metrics.snapshot.map_or(0, |id| id.index());
        let purged = metrics.purged.map_or(0, |id| id.index());
        if purging.take_if(|point| *point <= purged).is_some() {
            reclaim_space(db.clone(), purged).await;
        }
        let budget = node.options.snapshot_every_bytes.max(state_bytes(&node));
        let growth = budget / node.options.snapshot_every_bytes.max(1);
        deferral.note_state_size(growth > 1);
        let entries = metrics
            .last_applied
            .map_or(0, |id| id.index())
            .saturating_sub(snapshot);
        let entries_max = node.options.snapshot_every_entries.saturating_mul(growth);
        let has_many_entries = growth > 1 && entries >= staggered(entries_max, node.id());
        let total = sizes.total();
        match purging.filter(|_| purged == unblocked.0) {
            // A follower that is slower than the writes would let the log grow without a bound.
            Some(point) if total - unblocked.1 > budget.saturating_mul(BUDGETS_FOR_CATCH_UP) => {
                node.followers.replicas.abandon_before(point);
            }
            Some(_) => {}
            None => unblocked = (purged, total),
        }
        let (budget, is_overdue) = match node.followers.replicas.is_any_catching_up() {
            true => (budget.saturating_mul(BUDGETS_FOR_CATCH_UP), false),
            false => (budget, has_many_entries || deferral.is_overdue()),
        };
        let is_damaged = node
            .storage
            .snapshots()
            .is_some_and(|store| store.current().is_some_and(|it| store.report_damage(&it)));
        if is_damaged || is_overdue || sizes.bytes_after(snapshot) > staggered(budget, node.id()) {
            node.take_snapshot().await;
        }
        let point = sizes.purge_point(snapshot, budget / 2);
        if let Some(point) = point.filter(|point| *point > purged) {
            if node.raft.trigger().purge_log(point).await.is_err() {
                return;
            }
            purging = Some(point);
        }
        // The engine postpones a purge while a follower needs the entries, and does not resume it
        // after this member has stopped leading. It accepts only a request for a later entry.
        let is_forgotten = due > purged && metrics.state != ServerState::Leader;
        marks::reach_if("follower_resumes_a_postponed_purge", is_forgotten);
        if is_forgotten && node.raft.trigger().purge_log(due + 1).await.is_err() {
            return;
        }
        let unkept = snapshot.saturating_sub(node.options.keep_entries_after_snapshot);
        due = unkept.max(point.unwrap_or(0));
    }
}

async fn reclaim_space(db: Weak<Db>, purged: u64) {
    // A simulated crash copies the directory, so its files must not change in the background.
    if determinism::is_simulated() {
        return;
    }
    let reclaim = move || match db.upgrade() {
        Some(db) => db.reclaim_log(purged),
        None => Ok(()),
    };
    if let Err(error) = blocking(reclaim).await {
        tracing::warn!(%error, "cannot free the disk space of purged log entries");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn five_members_have_different_limits() {
        let limits = [1, 2, 3, 4, 5].map(|member| staggered(20_000, member));
        assert_eq!(limits, [20_000, 18_600, 17_200, 15_800, 14_400]);
        assert_eq!(staggered(1, 5), 1);
    }
}
