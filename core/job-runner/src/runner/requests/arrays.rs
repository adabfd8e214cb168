//! Requests that change single tasks of a batch job: cancelling them, and running them again.

use std::sync::Arc;

use caprock_jobs::record::Key;
use caprock_jobs::spec::IndexSet;
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;

use crate::job::{Job, Killed, Kind, Outcome, Phase, Readiness, Run};
use crate::runner::limits::time_limits::check_team_maximum;
use crate::runner::{JobTable, Jobs, Refusal};

impl JobTable {
    /// Returns a batch job that still has its tasks.
    pub(crate) fn batch_job(&self, id: JobId) -> Result<&Job, Refusal> {
        let job = self.get(&id);
        let job = job.ok_or_else(|| Refusal::Unknown(id.to_string()))?;
        let obstacle = match () {
            () if job.is_service() => "is a service: scale it or restart it instead",
            () if job.is_scheduled() => "is a schedule: name one of its runs by its ID",
            () if job.expired.is_some() => {
                "has finished, and only its outcome is still known: submit it again"
            }
            () => return Ok(job),
        };
        Err(job.conflict(obstacle))
    }
}

impl Jobs {
    /// Cancels some tasks of a batch job, and returns those that had not finished. Repeating the
    /// call with the same non-empty `key` has no further effect.
    ///
    /// # Errors
    /// The job is no batch job, is a gang, or lacks one of the indexes.
    pub fn cancel_tasks(
        &mut self,
        now: Millis,
        id: JobId,
        indexes: &IndexSet,
        key: &str,
    ) -> Result<Option<IndexSet>, Refusal> {
        self.mode.require_enabled()?;
        let job = self.jobs.batch_job(id)?;
        if job.spec.gang {
            return Err(job.conflict("is a gang, whose tasks stop together: cancel the whole job"));
        }
        let mut runs = job.runs_with(indexes)?;
        let is_open = |run: &Run| run.outcome.is_none() && !run.is_cancelled;
        runs.retain(|index| is_open(&job.runs[index.position()]));
        if runs.is_empty() || job.repeats_action(key) {
            return Ok(None);
        }
        let cancelled = job.indexes_of(&runs);
        let is_whole =
            runs.len() == job.runs.count(Kind::Unfinished) - job.runs.count(Kind::Cancelling);
        let is_blocked = job.phase == Phase::Blocked;
        self.jobs.note_action(id, key, &mut self.changed);
        for index in runs {
            self.jobs[(id, index)].is_cancelled = true;
            self.changed.insert(Key::Run(id, index));
            self.cancel_run(id, index);
        }
        if is_blocked && is_whole {
            self.cancel_id(now, id, false);
        }
        self.settle(now, id);
        Ok(cancelled)
    }

    /// Kills the task of a run, or finishes the run if it has none.
    pub(crate) fn cancel_run(&mut self, id: JobId, index: Index) {
        // A new leader may not know the task yet. Its first reconciliation repeats this call.
        let job = &self.jobs[&id];
        if !self.hosts.are_known && job.spec.is_single_writer() && job.phase != Phase::Blocked {
            return;
        }
        self.dequeue(id, index);
        self.kill_live(id, index, Killed::Cancelled);
        self.stop_previous(id, index);
        let run = self.jobs.run(id, index);
        if run.is_some_and(|run| run.outcome.is_none() && run.live().is_none()) {
            self.close_run(id, index, Outcome::Cancelled);
        }
    }

    /// Continues the cancellations of single tasks, whose kills may have been lost.
    pub(crate) fn repeat_task_cancellations(&mut self, now: Millis, ids: &[JobId]) {
        let mut open = Vec::new();
        let jobs = ids.iter().map(|id| &self.jobs[id]);
        for job in jobs.filter(|job| job.phase == Phase::Active) {
            let runs = job.runs.with(Kind::Cancelling);
            open.extend(runs.map(|(index, _)| (job.id, index)));
        }
        for (id, index) in open {
            self.cancel_run(id, index);
            self.settle(now, id);
        }
    }

    /// Queues tasks of a batch job again with all of their retries, and returns them. By default
    /// these are the failed and the skipped ones. A named task may have any outcome, or be on an
    /// agent without contact. A finished job becomes unfinished, and keeps its ID. Repeating the
    /// call with the same non-empty `key` has no further effect.
    ///
    /// # Errors
    /// A task is known to run, or the job could not be submitted now.
    pub fn retry(
        &mut self,
        id: JobId,
        indexes: Option<&IndexSet>,
        key: &str,
    ) -> Result<Option<IndexSet>, Refusal> {
        self.mode.require_enabled()?;
        if let Some(job) = self
            .jobs
            .get(&id)
            .filter(|it| it.failed_submission().is_some())
        {
            return Err(
                job.conflict("is not a batch job: to retry its deployment, submit it again")
            );
        }
        let job = self.jobs.batch_job(id)?;
        if job.repeats_action(key) {
            return Ok(None);
        }
        job.require_definition(&job.spec)?;
        let runs = job.runs_to_retry(indexes)?;
        let retried = job.indexes_of(&runs);
        if job.phase.is_finished() {
            let phase = self.check_reopening(job)?;
            self.sizes.take_to_reopen(job)?;
            self.reopen(id, phase);
        }
        self.jobs.note_action(id, key, &mut self.changed);
        self.jobs[&id].failed_launches.clear();
        for index in runs {
            let run = &mut self.jobs[(id, index)];
            // A run that was cancelled right after a failover may have had a task of which the
            // runner never learned. Its number must not be used again.
            let may_have_task = run.outcome == Some(Outcome::Cancelled) && !run.is_skipped;
            run.ended = run.ended.saturating_add(may_have_task.into());
            (run.outcome, run.is_cancelled, run.failures) = (None, false, 0);
            run.cancelled_by = None;
            run.is_skipped = false;
            run.crashes.clear();
            self.changed.insert(Key::Run(id, index));
            self.restart_stuck(id, index);
        }
        if self.jobs[&id].restart_failure_count() {
            self.changed.insert(Key::Job(id));
        }
        self.enqueue(id);
        Ok(retried)
    }

    /// Checks a finished job like a new one, and returns the phase in which it continues.
    fn check_reopening(&self, job: &Job) -> Result<Phase, Refusal> {
        self.roles.check(
            (&self.jobs, &self.teams),
            std::slice::from_ref(&*job.spec),
            job.principal.as_deref(),
        )?;
        self.check_limits(&job.owner(), 1, job.runs.len())?;
        check_team_maximum(&job.spec, &self.teams)?;
        self.require_files(job, &job.spec)?;
        self.require_unread(job)?;
        let schedule = job.started_by.and_then(|id| self.jobs.get(&id));
        let exclusive = schedule.filter(|it| it.spec.overlap != Some(true));
        if let Some(other) = exclusive.and_then(|it| self.schedules.runs_of(it.id).next()) {
            return Err(job.conflict(&format!(
                "must not overlap with job {other} of the same schedule: wait for that job"
            )));
        }
        if let Some(other) = self.predecessors_of(job, JobId::MAX).first() {
            let text = format!(
                "is a singleton: wait for job {} of the same name",
                other.job
            );
            return Err(job.conflict(&text));
        }
        // The dependencies of a job that has had a task were satisfied.
        let has_started = job.runs.iter().any(|run| !run.attempts.is_empty());
        let mut phase = Phase::Active;
        for dependency in job.after.iter().filter(|_| !has_started) {
            if dependency.readiness == Some(Readiness::Reached) {
                continue;
            }
            let other = dependency.job;
            let obstacle = match self.jobs.get(&other).map(|it| it.phase) {
                Some(it) if !it.is_finished() => {
                    phase = Phase::Blocked;
                    continue;
                }
                Some(Phase::Succeeded) if dependency.unless_succeeded => {
                    "which had to fail and has succeeded: submit it without that dependency"
                }
                Some(Phase::Succeeded) => continue,
                Some(_) if dependency.any => continue,
                Some(_) => "which has not succeeded: retry that job first",
                None if dependency.any && !dependency.unless_succeeded => continue,
                None => "which is no longer known: submit it again",
            };
            return Err(job.conflict(&format!("waits for job {other}, {obstacle}")));
        }
        Ok(phase)
    }

    /// Makes a finished job unfinished.
    pub(crate) fn reopen(&mut self, id: JobId, phase: Phase) {
        let mut job = self.jobs.remove(id);
        Arc::make_mut(&mut self.history).remove(&job);
        (job.phase, job.ended_at) = (phase, None);
        job.reason.clear();
        (job.is_unneeded, job.is_cleaned) = (false, false);
        job.timeline.cancelled_by = None;
        job.is_on_hold |= job.held_by.is_some();
        // The deployment that it has waited for may have failed, and been corrected since.
        for dependency in &mut job.after {
            let service = self.jobs.get(&dependency.job);
            let unmet = (dependency.readiness.as_mut()).filter(|it| **it != Readiness::Reached);
            if let Some((readiness, service)) = unmet.zip(service) {
                *readiness = match readiness {
                    Readiness::Started(_) => service.readiness_to_await().of_start(),
                    _ => service.readiness_to_await(),
                };
            }
        }
        self.insert(job);
        // Jobs that still wait for others wait for this one again, as they would after a failover.
        let names_it = |job: &&Job| job.id == id || job.after.iter().any(|it| it.job == id);
        let waiting = self.jobs.unfinished().filter(names_it).map(|job| job.id);
        for id in waiting.collect::<Vec<_>>() {
            self.dependents.link(&mut self.jobs, id);
        }
        self.services.wake_awaited(&mut self.jobs, id);
    }
}

impl Job {
    pub(crate) fn conflict(&self, text: &str) -> Refusal {
        Refusal::Conflict(format!("job {} ({}) {text}", self.id, self.spec.name))
    }

    fn repeats_action(&self, key: &str) -> bool {
        !key.is_empty() && self.action_key == key
    }

    fn indexes_of(&self, runs: &[Index]) -> Option<IndexSet> {
        IndexSet::of(runs.iter().map(|run| self.spec.task_index(*run)).collect())
    }

    fn runs_with(&self, indexes: &IndexSet) -> Result<Vec<Index>, Refusal> {
        let find = |index| {
            let run = self.spec.run_of(index);
            run.filter(|run| run.position() < self.runs.len())
                .ok_or_else(|| {
                    self.conflict(&format!(
                        "has no task with the index {index}: see 'caprock job status {}'",
                        self.id
                    ))
                })
        };
        indexes.iter().map(find).collect()
    }

    /// Checks that tasks of a job that has succeeded can run again.
    pub(crate) fn check_repetition(&self, indexes: Option<&IndexSet>) -> Result<(), Refusal> {
        if self.phase != Phase::Succeeded {
            Ok(())
        } else if self.spec.stored_environment().is_some() {
            Err(self.conflict(
                "has succeeded, so the environment of its script is not kept: submit it again",
            ))
        } else if indexes.is_none() {
            Err(self.conflict(
                "has succeeded: submit it again, or name the indexes of the tasks to repeat",
            ))
        } else {
            Ok(())
        }
    }

    fn runs_to_retry(&self, indexes: Option<&IndexSet>) -> Result<Vec<Index>, Refusal> {
        self.check_repetition(indexes)?;
        if self.phase == Phase::Cancelling {
            return Err(self.conflict("is being cancelled: wait for it"));
        }
        let runs = match indexes {
            Some(indexes) => self.runs_with(indexes)?,
            None => self.failed_runs(),
        };
        let stuck = self.stuck_runs(&runs)?;
        if self.spec.gang && !self.phase.is_finished() {
            // The loss of these tasks stops the others, and the whole gang starts again.
            let has_failed = !self.failed_runs().is_empty();
            if stuck.is_empty() || has_failed || self.has_rank_0_succeeded() {
                return Err(self.conflict("is a gang that has not finished: wait for it"));
            }
            return Ok(stuck);
        }
        if runs.is_empty() {
            return Err(self.conflict(
                "has no failed task: to run other finished or unreachable tasks again, name \
                 their indexes",
            ));
        }
        if self.spec.gang {
            return match indexes.is_none() || runs.len() == self.runs.len() {
                true => Ok(Index::first(self.runs.len()).collect()),
                false => Err(self.conflict("is a gang: name all of its tasks, or none")),
            };
        }
        for index in &runs {
            let run = &self.runs[index.position()];
            match run.outcome {
                Some(_) if run.tasks().next().is_none() => continue,
                None if run.stuck_task().is_some() => continue,
                Some(_) | None => {}
            }
            return Err(Refusal::Conflict(format!(
                "task {} of job {} has not finished: name only tasks that have finished or are \
                 unreachable",
                self.spec.task_index(*index),
                self.id
            )));
        }
        Ok(runs)
    }

    /// Returns the runs that have failed, or that the failure of other runs or of a dependency has
    /// kept from starting.
    fn failed_runs(&self) -> Vec<Index> {
        let has_failed = |run: &Run| run.outcome == Some(Outcome::Failed) || run.is_skipped;
        let by_dependency =
            self.is_unneeded || (self.phase == Phase::Failed && !self.runs.iter().any(has_failed));
        let runs = Index::all().zip(&self.runs);
        let runs = runs.filter(|(_, run)| has_failed(run) || (by_dependency && !run.is_cancelled));
        runs.map(|(index, _)| index).collect()
    }
}
