//! The runs that have a live task, so that no step has to scan all jobs for them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Deref;

use caprock_jobs::{Index, JobId};

use crate::job::{Job, Live};
use crate::runner::queue::round::Amounts;
use crate::runner::{JobTable, runs_of};

#[derive(Clone, Default)]
pub(crate) struct LiveRuns {
    all: BTreeSet<(JobId, Index)>,
    /// The amounts of the tasks that a standby has prepared. The first start of a new leader would
    /// otherwise wait until it has read all of them.
    sizes: BTreeMap<(JobId, Index), Amounts>,
}

/// Omits the sizes, which are only a cache, so that equal runners look the same.
impl fmt::Debug for LiveRuns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.all.fmt(f)
    }
}

impl Deref for LiveRuns {
    type Target = BTreeSet<(JobId, Index)>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl JobTable {
    /// Returns the live task of a run, unless it belongs to a service or waits in a list.
    pub fn batch_task(&self, (id, index): (JobId, Index)) -> Option<(&Job, Index, &Live)> {
        let job = self.get(&id).filter(|job| !job.is_service())?;
        let task = job.runs.get(index.position())?.live()?;
        (!task.is_waiting).then_some((job, index, task))
    }
}

impl LiveRuns {
    pub fn insert(&mut self, run: (JobId, Index)) {
        self.all.insert(run);
        self.sizes.remove(&run);
    }

    pub fn insert_sized(&mut self, run: (JobId, Index), amounts: Amounts) {
        self.all.insert(run);
        self.sizes.insert(run, amounts);
    }

    pub fn remove(&mut self, run: &(JobId, Index)) {
        self.all.remove(run);
        self.sizes.remove(run);
    }

    /// Returns the runs, except those whose amounts are known to pass a test.
    pub fn unless_sized(
        &self,
        test: impl Fn(Amounts) -> bool,
    ) -> impl Iterator<Item = (JobId, Index)> {
        let runs = self.iter().copied();
        runs.filter(move |run| !self.sizes.get(run).is_some_and(|it| test(*it)))
    }

    /// Returns the tasks of batch jobs that hold resources.
    pub fn batch_tasks<'a>(
        &'a self,
        jobs: &'a JobTable,
    ) -> impl Iterator<Item = (&'a Job, Index, &'a Live)> {
        self.iter().filter_map(|run| jobs.batch_task(*run))
    }

    /// Returns the batch tasks that a drain lets finish.
    pub fn tasks_that_drains_await<'a>(
        &'a self,
        jobs: &'a JobTable,
    ) -> impl Iterator<Item = (&'a Job, &'a Live)> {
        self.batch_tasks(jobs)
            .filter(|(job, ..)| !job.spec.preemptible)
            .map(|(job, _, task)| (job, task))
    }

    /// Returns how many more tasks of a job its `max_running` allows.
    pub fn free_slots(&self, job: &Job) -> usize {
        match job.spec.max_running as usize {
            0 => usize::MAX,
            limit => {
                let runs = self.range(runs_of(job.id));
                let runs = runs.filter_map(|(_, index)| job.runs.get(index.position()));
                limit.saturating_sub(runs.filter(|run| !run.waits_in_list()).count())
            }
        }
    }
}
