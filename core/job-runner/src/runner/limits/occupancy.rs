//! Divides the limits of the queue among owners, so that one cannot keep the others out.

use std::borrow::Cow;
use std::collections::BTreeMap;

use caprock_jobs::queue::QueueLimits;
use caprock_model::account::{self, Share, Work};

use crate::job::Job;
use crate::runner::paged::Paged;
use crate::runner::{Jobs, Refusal};

/// What the unfinished jobs take of the limits. It is kept up to date, so that the cost of a
/// refusal does not grow with the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Occupancy {
    /// The owner and the number of runs with which each job is counted.
    counted: Paged<(String, usize)>,
    /// The numbers of jobs and of runs by owner.
    owners: BTreeMap<String, (usize, usize)>,
    runs: usize,
}

impl Occupancy {
    /// Returns the number of unfinished jobs.
    pub fn jobs(&self) -> usize {
        self.counted.len()
    }

    /// Returns the number of runs of all unfinished jobs.
    pub fn runs(&self) -> usize {
        self.runs
    }

    /// Counts a job again. Call it when a job is added or finishes, and when its owner or the
    /// number of its runs may have changed.
    pub fn note(&mut self, job: &Job) {
        if let Some((owner, runs)) = self.counted.remove(job.id) {
            self.runs -= runs;
            if let Some((jobs, all)) = self.owners.remove(&owner).filter(|(jobs, _)| *jobs > 1) {
                self.owners.insert(owner, (jobs - 1, all - runs));
            }
        }
        if !job.phase.is_finished() {
            let (owner, runs) = (job.owner().into_owned(), job.runs.len());
            let own = self.owners.entry(owner.clone()).or_default();
            *own = (own.0 + 1, own.1 + runs);
            self.runs += runs;
            self.counted.insert(job.id, (owner, runs));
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
    pub(crate) fn check_limits(
        &self,
        owner: &str,
        more_jobs: usize,
        more_runs: usize,
    ) -> Result<(), Refusal> {
        let (jobs, runs) = (self.occupancy.jobs(), self.occupancy.runs);
        let own = self.occupancy.owners.get(owner);
        let (own_jobs, own_runs) = own.copied().unwrap_or_default();
        let limits = self.limits;
        let fits = |own, used, limit, more| Share { own, used, limit }.fits(more, Work::New);
        if fits(own_jobs, jobs, limits.jobs, more_jobs)
            && fits(own_runs, runs, limits.tasks, more_runs)
        {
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
