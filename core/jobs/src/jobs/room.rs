//! Divides the limits of the queue among owners, so that one cannot keep the others out.

use std::borrow::Cow;

use caprock_model::account::{self, Share, Work};

use super::Jobs;
use crate::Refusal;
use crate::job::Job;

/// The number of unfinished jobs, and of their tasks, that the queue accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueLimits {
    pub jobs: usize,
    pub tasks: usize,
}

impl Default for QueueLimits {
    fn default() -> Self {
        Self {
            jobs: 10_000,
            tasks: 100_000,
        }
    }
}

impl Job {
    /// Returns whose share the job counts against.
    pub(crate) fn owner(&self) -> Cow<'_, str> {
        account::owner(self.spec.team(), self.principal.as_deref(), &self.spec.user)
    }
}

impl Jobs {
    pub fn set_queue_limits(&mut self, limits: QueueLimits) {
        self.limits = limits;
    }

    /// Checks that an owner's additional jobs and runs stay within the limits.
    pub(super) fn check_limits(
        &self,
        owner: &str,
        more_jobs: usize,
        more_runs: usize,
    ) -> Result<(), Refusal> {
        if more_jobs > 0 {
            self.history.admit(owner)?;
        }
        let (jobs, runs) = (self.jobs.len() - self.history.jobs(), self.unfinished_runs);
        let limits = self.limits;
        let fits = |own, used, limit, more| Share { own, used, limit }.fits(more, Work::New);
        let has_space = |own_jobs, own_runs| {
            fits(own_jobs, jobs, limits.jobs, more_jobs)
                && fits(own_runs, runs, limits.tasks, more_runs)
        };
        // Counting is unnecessary while the request would fit even if the owner had everything.
        if has_space(jobs, runs) {
            return Ok(());
        }
        let unfinished = self.jobs.values().filter(|job| !job.phase.is_finished());
        let own = unfinished.filter(|job| job.owner() == owner);
        let (own_jobs, own_runs) = own.fold((0, 0), |(n, runs), it| (n + 1, runs + it.runs.len()));
        if has_space(own_jobs, own_runs) {
            return Ok(());
        }
        Err(Refusal::Full {
            jobs,
            runs,
            limits,
            own: (own_jobs, own_runs),
        })
    }
}
