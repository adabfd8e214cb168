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

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use crate::blocking::blocking;
use crate::db::Db;
use crate::node::Node;
use crate::replication::Replicas;
use crate::{MemberId, determinism};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The number of samples of the log size (marks) that are recorded per budget. It determines how
/// precisely the size limit is enforced.
const MARKS_PER_BUDGET: u64 = 64;

/// The number of budgets by which the log may grow for a member that is catching up.
const BUDGETS_FOR_CATCH_UP: u64 = 4;

/// Returns a member's share of a limit between snapshots: from 100 % down to 72 %.
pub(crate) fn staggered(limit: u64, member: MemberId) -> u64 {
    limit - limit / 100 * 7 * (member.saturating_sub(1) % 5)
}

/// Decides whether a snapshot waits for a member that is catching up, or for more changes.
#[derive(Debug)]
pub(crate) struct Deferral {
    replicas: Arc<Replicas>,
    is_demanded: AtomicBool,
    is_overdue: AtomicBool,
    /// Whether the state is too large to be written as often as the engine asks.
    is_state_large: AtomicBool,
}

impl Deferral {
    pub(crate) fn new(replicas: Arc<Replicas>) -> Self {
        Self {
            replicas,
            is_demanded: AtomicBool::new(false),
            is_overdue: AtomicBool::new(false),
            is_state_large: AtomicBool::new(false),
        }
    }

    /// Exempts the next snapshot.
    pub(crate) fn demand(&self) {
        self.is_demanded.store(true, Ordering::Release);
    }

    /// Forgets the demands that arrived while a snapshot was being written. The engine has ignored
    /// their triggers, so they must not exempt a later snapshot.
    pub(crate) fn note_written(&self) {
        self.is_demanded.store(false, Ordering::Release);
    }

    /// Returns whether the snapshot that is about to be taken must wait.
    pub(crate) fn defers(&self) -> bool {
        let is_demanded = self.is_demanded.swap(false, Ordering::AcqRel);
        if !is_demanded && self.is_state_large.load(Ordering::Acquire) {
            return true;
        }
        let defers = !is_demanded && self.replicas.is_any_catching_up();
        self.is_overdue.store(defers, Ordering::Release);
        defers
    }
}

/// The size of the applied commands by log position.
#[derive(Debug)]
pub(crate) struct LogSizes {
    mark_every_bytes: u64,
    marks: Mutex<Marks>,
}

#[derive(Debug, Default)]
struct Marks {
    /// The bytes applied since the start of this process.
    total: u64,
    /// Log indexes in ascending order, each with the value of `total` after it.
    at: VecDeque<(u64, u64)>,
    /// The value of `total` at the last mark.
    marked: u64,
    /// The value of `total` at the last mark that was removed.
    removed: u64,
}

impl LogSizes {
    pub(crate) fn new(budget: u64) -> Self {
        Self {
            mark_every_bytes: (budget / MARKS_PER_BUDGET).max(1),
            marks: Mutex::default(),
        }
    }

    fn marks(&self) -> MutexGuard<'_, Marks> {
        self.marks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records applied commands of this size that end at `index`.
    pub(crate) fn note_applied(&self, index: u64, bytes: u64) {
        let mut marks = self.marks();
        let total = marks.total + bytes;
        marks.total = total;
        if total - marks.marked >= self.mark_every_bytes {
            marks.marked = total;
            marks.at.push_back((index, total));
        }
    }

    /// Returns the approximate size of the commands after `index`.
    fn bytes_after(&self, index: u64) -> u64 {
        let marks = self.marks();
        let before = marks.at.iter().rfind(|(at, _)| *at <= index);
        marks.total - before.map_or(marks.removed, |(_, total)| *total)
    }

    /// Returns the index up to which the log must be purged so that about `keep` bytes remain, if
    /// it has grown beyond that. Only entries in the snapshot can be purged.
    fn purge_point(&self, snapshot: u64, keep: u64) -> Option<u64> {
        let mut marks = self.marks();
        let mut point = None;
        while marks.total - marks.removed > keep
            && let Some(&(index, total)) = marks.at.front()
            && index <= snapshot
        {
            marks.at.pop_front();
            marks.removed = total;
            point = Some(index);
        }
        point
    }
}

/// Triggers snapshots and purges until this member stops.
pub(crate) async fn run(node: Arc<Node>, sizes: Arc<LogSizes>, db: Weak<Db>) {
    // The engine purges in the background, and later if a follower still needs the entries.
    let mut purging: Option<u64> = None;
    // The last purged entry, and the bytes that had been applied when no purge was waiting.
    let mut unblocked = (0, 0);
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let metrics = node.metrics();
        let snapshot = metrics.snapshot.map_or(0, |id| id.index());
        let purged = metrics.purged.map_or(0, |id| id.index());
        if purging.take_if(|point| *point <= purged).is_some() {
            reclaim_space(db.clone(), purged).await;
        }
        let current = node.snapshots().and_then(|store| store.current());
        let state_bytes = current.map_or(0, |current| current.meta().byte_count);
        let budget = node.options.snapshot_every_bytes.max(state_bytes);
        let growth = budget / node.options.snapshot_every_bytes.max(1);
        node.deferral
            .is_state_large
            .store(growth > 1, Ordering::Release);
        let entries = metrics
            .last_applied
            .map_or(0, |id| id.index())
            .saturating_sub(snapshot);
        let entries_max = node.options.snapshot_every_entries.saturating_mul(growth);
        let has_many_entries = growth > 1 && entries >= staggered(entries_max, node.id());
        let total = sizes.marks().total;
        match purging.filter(|_| purged == unblocked.0) {
            // A follower that is slower than the writes would let the log grow without a bound.
            Some(point) if total - unblocked.1 > budget.saturating_mul(BUDGETS_FOR_CATCH_UP) => {
                node.replicas.abandon_before(point);
            }
            Some(_) => {}
            None => unblocked = (purged, total),
        }
        let (budget, is_overdue) = match node.replicas.is_any_catching_up() {
            true => (budget.saturating_mul(BUDGETS_FOR_CATCH_UP), false),
            false => (
                budget,
                has_many_entries || node.deferral.is_overdue.load(Ordering::Acquire),
            ),
        };
        if is_overdue || sizes.bytes_after(snapshot) > staggered(budget, node.id()) {
            node.take_snapshot().await;
        }
        let point = sizes.purge_point(snapshot, budget / 2);
        if let Some(point) = point.filter(|point| *point > purged) {
            if node.raft.trigger().purge_log(point).await.is_err() {
                return;
            }
            purging = Some(point);
        }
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
    fn purge_keeps_the_newest_bytes_and_stays_within_the_snapshot() {
        let sizes = LogSizes::new(6_400);
        for index in 1..=100 {
            sizes.note_applied(index, 100);
        }
        assert_eq!(sizes.bytes_after(0), 10_000);
        assert_eq!(sizes.purge_point(0, 3_000), None);
        assert_eq!(sizes.purge_point(50, 3_000), Some(50));
        assert_eq!(sizes.bytes_after(50), 5_000);
        assert_eq!(sizes.purge_point(100, 3_000), Some(70));
        assert_eq!(sizes.purge_point(100, 3_000), None);
        assert_eq!(sizes.bytes_after(100), 0);
    }

    #[test]
    fn five_members_have_different_limits() {
        let limits = [1, 2, 3, 4, 5].map(|member| staggered(20_000, member));
        assert_eq!(limits, [20_000, 18_600, 17_200, 15_800, 14_400]);
        assert_eq!(staggered(1, 5), 1);
    }

    #[test]
    fn entry_larger_than_the_budget_is_purged() {
        let sizes = LogSizes::new(6_400);
        sizes.note_applied(7, 1_000_000);
        assert_eq!(sizes.purge_point(7, 3_200), Some(7));
    }
}
