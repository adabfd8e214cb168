//! Retries a job, and requeues the batch jobs that never started because of it. Each of them is
//! authorized and admitted like a retry of its own.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::JobId;
use caprock_jobs::api::{Dependent, Retried};
use caprock_jobs::spec::IndexSet;

use super::change::Request;
use super::{Edit, Guarded, Rejection};
use crate::job::{Dependency, Job, Phase, Readiness};
use crate::runner::JobTable;

/// The jobs that were stopped by each job before they could start.
type Stopped = BTreeMap<JobId, Vec<JobId>>;

impl Guarded<'_> {
    /// Runs tasks of a batch job again, and requeues the jobs that never started because of it.
    pub fn retry(
        &mut self,
        id: JobId,
        indexes: Option<&IndexSet>,
        edit: &Edit,
    ) -> Result<Retried, Rejection> {
        let job = self.jobs().jobs.get(&id);
        // The refusal must not be hidden by that of an environment or a role which is not kept.
        let is_refused =
            |job: &Job| job.expired.is_some() || job.check_repetition(indexes).is_err();
        let request = if job.is_some_and(is_refused) {
            Request::Cancel(id)
        } else {
            Request::Retry(id)
        };
        let mut jobs = self.permit(request)?;
        jobs.preconditions()
            .check_change(id, &edit.precondition, &edit.key)?;
        let stopped = jobs.jobs.stopped_dependents();
        let indexes = jobs.retry(id, indexes, &edit.key)?;
        let mut retried = Retried {
            id,
            indexes,
            requeued: Vec::new(),
            left: Vec::new(),
        };
        if retried.indexes.is_some() {
            self.requeue_dependents(&stopped, &mut retried);
        }
        Ok(retried)
    }

    fn requeue_dependents(&mut self, stopped: &Stopped, retried: &mut Retried) {
        let dependents_of = |id: JobId| stopped.get(&id).into_iter().flatten().copied();
        // The value is why the job was left. It is tried again after each of its dependencies,
        // because a job may wait for one with a higher ID.
        let mut results: BTreeMap<JobId, Option<String>> = BTreeMap::new();
        let mut open = BTreeSet::from_iter(dependents_of(retried.id));
        while let Some(id) = open.pop_first() {
            if id == retried.id || results.get(&id) == Some(&None) {
                continue;
            }
            let obstacle = self.requeue_dependent(id);
            if obstacle.is_none() || !results.contains_key(&id) {
                open.extend(dependents_of(id));
            }
            results.insert(id, obstacle);
        }
        for (id, reason) in results {
            let spec = &self.jobs().jobs[&id].spec;
            if !self.judge().knows(spec) {
                continue;
            }
            let list = match reason {
                Some(_) => &mut retried.left,
                None => &mut retried.requeued,
            };
            let name = spec.qualified_name();
            list.push(Dependent { id, name, reason });
        }
    }

    /// Returns why the job stays as it is, if it does.
    fn requeue_dependent(&mut self, id: JobId) -> Option<String> {
        let job = &self.jobs().jobs[&id];
        if job.phase == Phase::Cancelled && !job.is_unneeded {
            return Some("it was cancelled".to_owned());
        }
        if !job.spec.is_batch() {
            let what = if job.phase.is_finished() {
                "it is not a batch job"
            } else {
                "its update stays dropped"
            };
            return Some(format!("{what}: submit it again"));
        }
        let permit = self.permit(Request::Retry(id));
        let retried = permit.and_then(|mut jobs| Ok(jobs.retry(id, None, "")?));
        retried.err().map(|rejection| rejection.to_string())
    }
}

impl JobTable {
    /// Lists the jobs that have stopped waiting, by each dependency that may have been the cause.
    fn stopped_dependents(&self) -> Stopped {
        let mut stopped = Stopped::new();
        for job in self.values().filter(|job| job.has_stopped_waiting()) {
            for dependency in &job.after {
                if (self.get(&dependency.job)).is_some_and(|other| dependency.is_unmet_by(other)) {
                    stopped.entry(dependency.job).or_default().push(job.id);
                }
            }
        }
        stopped
    }
}

impl Job {
    /// Returns whether the job has finished, or dropped its update, before it could start.
    fn has_stopped_waiting(&self) -> bool {
        if self.after.is_empty() || self.expired.is_some() {
            return false;
        }
        match self.phase {
            Phase::Failed | Phase::Cancelled => self.runs.iter().all(|run| run.attempts.is_empty()),
            Phase::Active => self.pending.is_none() && self.note_on_dropped_update().is_some(),
            Phase::Blocked | Phase::Cancelling | Phase::Succeeded => false,
        }
    }
}

impl Dependency {
    fn is_unmet_by(&self, other: &Job) -> bool {
        let has_succeeded = other.phase == Phase::Succeeded;
        if self.unless_succeeded {
            has_succeeded || other.is_unneeded
        } else {
            !self.any && !has_succeeded && self.readiness != Some(Readiness::Reached)
        }
    }
}
