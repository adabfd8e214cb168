//! The runs that have a live task, so that no step has to scan all jobs for them.

use std::collections::BTreeSet;
use std::ops::Deref;

use caprock_jobs::{Index, JobId};

use crate::job::{Job, Live};
use crate::runner::{JobTable, runs_of};

#[derive(Clone, Debug, Default)]
pub(crate) struct LiveRuns(BTreeSet<(JobId, Index)>);

impl Deref for LiveRuns {
    type Target = BTreeSet<(JobId, Index)>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl LiveRuns {
    pub fn insert(&mut self, run: (JobId, Index)) {
        self.0.insert(run);
    }

    pub fn remove(&mut self, run: &(JobId, Index)) {
        self.0.remove(run);
    }

    /// Returns the tasks of batch jobs that are not known to be terminal.
    pub fn batch_tasks<'a>(
        &'a self,
        jobs: &'a JobTable,
    ) -> impl Iterator<Item = (&'a Job, Index, &'a Live)> {
        self.iter().filter_map(|(id, index)| {
            let job = jobs.get(id).filter(|job| !job.is_service())?;
            Some((job, *index, job.runs.get(index.position())?.live.as_ref()?))
        })
    }

    /// Returns how many more tasks of a job its `max_running` allows.
    pub fn free_slots(&self, job: &Job) -> usize {
        match job.spec.max_running as usize {
            0 => usize::MAX,
            limit => limit.saturating_sub(self.range(runs_of(job.id)).count()),
        }
    }
}
