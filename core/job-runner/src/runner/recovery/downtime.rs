//! The time for which the cluster had no leader before this one.
//!
//! A task whose agent never reports its exit may have stopped together with the masters, so it is
//! not charged for their downtime. To measure it, leaders leave the time in the log now and then.

use caprock_model::{DurationMs, Millis};

use crate::job::Live;
use crate::runner::JobTable;
use crate::runner::mode::Mode;

/// How often a leader records the time, if a task has been running for at least as long.
const INTERVAL: DurationMs = DurationMs::from_secs(10 * 60);

#[derive(Clone, Debug, Default)]
pub(crate) struct Downtime {
    /// The last time that an earlier leader recorded, and the start of this one.
    between: Option<(Millis, Millis)>,
    checked_at: Option<Millis>,
    /// A time before which no task of a run was launched, if one is known.
    first_launch: Option<Millis>,
}

impl Downtime {
    /// Keeps the time that the records had when this leader restored them.
    pub fn between(led_at: Option<Millis>, now: Millis) -> Self {
        Self {
            between: led_at.map(|at| (at, now)),
            checked_at: None,
            first_launch: Some(now),
        }
    }

    /// Notes a task that another leader may have launched.
    pub fn note_adopted(&mut self, task: &Live) {
        self.first_launch = self.first_launch.map(|at| at.min(task.launched_at));
    }

    /// Returns the time up to which a task is charged, which is that of its exit if that is known.
    pub fn charged_until(&self, now: Millis, task: &Live, exit: Option<Millis>) -> Millis {
        exit.unwrap_or_else(|| now - self.since_launch(task))
    }

    /// Returns how long there has certainly been no leader since a task was launched.
    fn since_launch(&self, task: &Live) -> DurationMs {
        (self.between).map_or(DurationMs::ZERO, |(led_at, resumed_at)| {
            resumed_at.since(led_at.max(task.launched_at) + INTERVAL + INTERVAL)
        })
    }

    /// Returns whether the time has to be recorded now.
    pub fn needs_stamp(&mut self, now: Millis, mode: &Mode, jobs: &JobTable) -> bool {
        let is_old = |at: Millis| now.since(at) >= INTERVAL;
        if !self.checked_at.is_none_or(is_old) || Self::stamp(now, mode).is_none() {
            return false;
        }
        self.checked_at = Some(now);
        let mut tasks = jobs.unfinished().flat_map(|job| job.live());
        self.first_launch.is_none_or(is_old) && tasks.any(|task| is_old(task.launched_at))
    }

    /// Returns the time for the common record, unless it must have none.
    pub fn stamp(now: Millis, mode: &Mode) -> Option<Millis> {
        mode.is_enabled().then_some(now)
    }
}
