//! Keeps a follower's [`Standby`] close to its registry.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use caprock_job_runner::Standby;
use caprock_process::{clock, threads};
use caprock_registry::{LogIndex, Registry};

use super::CRASH_PAUSE;

/// The pause between updates. An election applies the changes of at most this period.
pub(super) const INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct Follower {
    pub standby: Box<Standby>,
    applied: LogIndex,
    crashed_at: Option<Instant>,
}

impl Follower {
    /// Applies the latest changes. A panic must not stop the master, because all followers read the
    /// same records.
    pub fn follow(&mut self, registry: &Registry) {
        let is_paused = self.crashed_at.is_some_and(|at| at.elapsed() < CRASH_PAUSE);
        if is_paused || self.applied == registry.applied() {
            return;
        }
        self.applied = registry.applied();
        let follow = AssertUnwindSafe(|| self.standby.follow(clock::now(), registry));
        if threads::compute(has_jobs(registry), || catch_unwind(follow)).is_err() {
            tracing::error!("cannot follow the jobs; the next failover may be slower");
            *self = Self {
                crashed_at: Some(Instant::now()),
                ..Self::default()
            };
        }
    }
}

pub(super) fn has_jobs(registry: &Registry) -> bool {
    registry.job_records().next().is_some()
}
