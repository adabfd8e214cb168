//! The time for which the cluster had no leader before this one.
//!
//! A task whose agent never reports its exit may have stopped together with the masters, so it is
//! not charged for their downtime. To measure it, leaders leave the time in the log now and then.

use caprock_model::{DurationMs, Millis};

use super::Jobs;
use crate::job::Live;
use crate::record::Key;

/// The first log revision whose leaders record the time.
const REVISION: u32 = 8;
/// How often a leader records the time, if a task has been running for at least as long.
const INTERVAL: DurationMs = DurationMs::from_secs(10 * 60);

#[derive(Clone, Debug, Default)]
pub(super) struct Downtime {
    /// The last time that an earlier leader recorded, and the start of this one.
    between: Option<(Millis, Millis)>,
    checked_at: Option<Millis>,
}

impl Jobs {
    /// Keeps the time that the records had when this leader restored them.
    pub(super) fn note_downtime(&mut self, now: Millis) {
        self.downtime.between = self.common.led_at.map(|at| (at, now));
    }

    /// Returns how long there has certainly been no leader since a task was launched.
    pub(super) fn downtime_of(&self, task: &Live) -> DurationMs {
        let between = self.downtime.between;
        between.map_or(DurationMs::ZERO, |(led_at, resumed_at)| {
            resumed_at.since(led_at.max(task.launched_at) + INTERVAL + INTERVAL)
        })
    }

    fn records_presence(&self) -> bool {
        self.is_enabled() && self.common_revision.is_none_or(|it| it >= REVISION)
    }

    /// Has the time recorded, if that is due.
    pub(super) fn prove_presence(&mut self, now: Millis) {
        let is_old = |at: Millis| now.since(at) >= INTERVAL;
        let is_due = self.hosts.are_known && self.downtime.checked_at.is_none_or(is_old);
        if !is_due || !self.records_presence() {
            return;
        }
        self.downtime.checked_at = Some(now);
        let unfinished = self.jobs.values().filter(|job| !job.phase.is_finished());
        let mut tasks = unfinished.flat_map(|job| job.live());
        if tasks.any(|task| is_old(task.launched_at)) {
            self.changed.insert(Key::Common);
        }
    }

    /// Adds the time to the common record, if that is about to be written.
    pub(super) fn stamp_presence(&mut self) {
        if self.changed.contains(&Key::Common) {
            self.common.led_at = self.records_presence().then_some(self.fairness.now);
        }
    }
}
