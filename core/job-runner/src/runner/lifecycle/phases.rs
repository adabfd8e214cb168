//! Phase transitions of jobs: dependencies and completion.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_jobs::deployment::{DeploymentRequest, DeploymentState};
use caprock_jobs::record::Key;
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;

use crate::job::{Job, Kind, Outcome, Phase, Readiness, Run};
use crate::runner::{JobTable, Jobs, linked};

#[derive(Clone, Debug, Default)]
pub(crate) struct Dependents {
    /// Pairs of an unfinished job and a job that waits for it.
    pairs: BTreeSet<(JobId, JobId)>,
    /// The pairs that wait for the start of a batch job. A service reports its start itself.
    starts: BTreeSet<(JobId, JobId)>,
}

impl Dependents {
    /// Returns the jobs that wait for another.
    pub fn waiting(&self) -> impl Iterator<Item = JobId> {
        self.pairs.iter().map(|(_, id)| *id)
    }

    /// Returns the jobs that wait for this one.
    pub fn of(&self, id: JobId) -> impl Iterator<Item = JobId> {
        linked(&self.pairs, id)
    }

    /// Indexes the unfinished dependencies of a blocked job or of a pending update.
    pub fn link(&mut self, jobs: &mut JobTable, id: JobId) {
        let job = &jobs[&id];
        if job.phase != Phase::Blocked && job.pending.is_none() {
            return;
        }
        let mut blockers = BTreeMap::new();
        for dependency in &job.after {
            let other = jobs.get(&dependency.job);
            // A finished dependency was evaluated when it finished, or at submission.
            let is_open = other.is_some_and(|other| !other.phase.is_finished());
            if is_open && dependency.readiness != Some(Readiness::Reached) {
                *blockers.entry(dependency.job).or_insert(true) &= dependency.any;
                self.pairs.insert((dependency.job, id));
                if dependency.readiness.is_some() && other.is_some_and(|it| !it.is_service()) {
                    self.starts.insert((dependency.job, id));
                }
            }
        }
        jobs[&id].blockers = blockers;
    }

    fn remove(&mut self, pair: (JobId, JobId)) {
        self.pairs.remove(&pair);
        self.starts.remove(&pair);
    }

    pub fn unlink(&mut self, jobs: &mut JobTable, id: JobId) {
        for blocker in std::mem::take(&mut jobs[&id].blockers).into_keys() {
            self.remove((blocker, id));
        }
    }
}

impl Job {
    /// Returns how a service has to be ready, if this job still waits for that.
    pub(crate) fn awaited_readiness(&self, service: JobId) -> Option<Readiness> {
        let named = self.after.iter().filter(|it| it.job == service);
        let mut all = named.filter_map(|it| it.readiness);
        all.find(|it| *it != Readiness::Reached)
    }
}

impl Jobs {
    /// Finishes a job if all of its runs have an outcome.
    pub(crate) fn settle(&mut self, now: Millis, id: JobId) {
        let job = &self.jobs[&id];
        if job.phase.is_finished() || job.phase == Phase::Blocked || job.is_updatable() {
            return;
        }
        if job.runs.count(Kind::Unfinished) > 0 || job.runs.count(Kind::Placed) > 0 {
            return;
        }
        let gave_up = job.note_on_failure_limit();
        let job = &mut self.jobs[&id];
        let first = |kind| {
            let (index, run) = job.runs.with(kind).next()?;
            Some((job.spec.task_index(index), run))
        };
        let phase = match (first(Kind::Failed), first(Kind::Cancelled)) {
            _ if job.phase == Phase::Cancelling => Phase::Cancelled,
            _ if job.has_rank_0_succeeded() => Phase::Succeeded,
            (Some((index, run)), _) => {
                let failure = failure_reason(job.runs.len(), index, run);
                job.reason = Vec::from_iter(gave_up.into_iter().chain([failure])).join("; ");
                Phase::Failed
            }
            _ if gave_up.is_some() => {
                job.reason = gave_up.unwrap_or_default();
                Phase::Failed
            }
            (None, Some((index, _))) => {
                job.reason = format!("task {index} was cancelled");
                Phase::Cancelled
            }
            (None, None) => Phase::Succeeded,
        };
        if phase == Phase::Failed {
            self.report_readiness(now, id);
        }
        self.finish(now, id, phase);
    }

    /// Finishes a job and every job that fails as a result.
    fn finish(&mut self, now: Millis, id: JobId, phase: Phase) {
        self.mark_finished(now, id, phase);
        self.report_end(now, id);
    }

    /// Tells the jobs that wait for a finished job. It uses a work list instead of recursion,
    /// because a chain of dependencies can be as long as the queue.
    fn report_end(&mut self, now: Millis, id: JobId) {
        let mut finished = vec![id];
        while let Some(done) = finished.pop() {
            let dependents: Vec<JobId> = linked(&self.dependents.pairs, done).collect();
            for dependent in dependents {
                self.dependents.remove((done, dependent));
                if self.dependency_finished(now, dependent, done) {
                    finished.push(dependent);
                }
            }
        }
    }

    fn mark_finished(&mut self, now: Millis, id: JobId, phase: Phase) {
        self.quarantine.forget(id, &mut self.changed);
        self.dependents.unlink(&mut self.jobs, id);
        let job = &mut self.jobs[&id];
        (job.phase, job.ended_at, job.pending) = (phase, Some(now), None);
        job.is_on_hold = false;
        let result = match phase {
            Phase::Cancelled => DeploymentState::Cancelled,
            _ => DeploymentState::Failed,
        };
        job.deployments.mark(|_| true, result, &job.reason);
        self.changed.insert(Key::Job(id));
        self.services.note(job);
        if phase == Phase::Failed {
            self.changes.failed(job);
        }
        self.evictions.forget(job);
        Arc::make_mut(&mut self.history).add(now, job);
        self.occupancy.note(job);
        (self.schedules).note_result(id, &mut self.jobs, &mut self.changed);
    }

    /// Tells a job that one of its dependencies has finished. Returns whether the job has too.
    fn dependency_finished(&mut self, now: Millis, id: JobId, done: JobId) -> bool {
        let (mut awaited, other) = (self.jobs[&id].after.iter(), &self.jobs[&done]);
        let is_spared = other.phase == Phase::Succeeded || other.is_unneeded;
        let is_needless = is_spared && awaited.any(|it| it.job == done && it.unless_succeeded);
        let how = match other.phase {
            _ if other.is_unneeded => Some("was not needed"),
            _ if is_needless => Some("succeeded, and had to fail"),
            Phase::Failed => Some("failed"),
            Phase::Cancelled => Some("was cancelled"),
            _ => None,
        };
        let Some(any) = self.jobs[&id].blockers.remove(&done) else {
            return false;
        };
        match how.filter(|_| !any || is_needless) {
            Some(how) => {
                let job = &mut self.jobs[&id];
                job.is_unneeded = is_spared && job.phase == Phase::Blocked;
                self.give_up_waiting(now, id, done, how)
            }
            None => {
                self.await_remaining_predecessors(id);
                self.start_if_unblocked(now, id);
                false
            }
        }
    }

    /// Starts the jobs that have waited for the start of a batch job.
    pub(crate) fn report_starts(&mut self, now: Millis) {
        let mut awaited = Vec::from_iter(self.dependents.starts.iter().map(|(id, _)| *id));
        awaited.dedup();
        for id in awaited {
            if self.jobs.get(&id).is_some_and(Job::has_started) {
                self.report_readiness(now, id);
            }
        }
    }

    /// Starts or fails the jobs whose wait for an unfinished job has ended.
    pub(crate) fn report_readiness(&mut self, now: Millis, service: JobId) {
        for id in Vec::from_iter(linked(&self.dependents.pairs, service)) {
            // The failure of an earlier one may have ended this wait too.
            let waits = self.dependents.pairs.contains(&(service, id));
            let readiness = self.jobs[&id].awaited_readiness(service).filter(|_| waits);
            match readiness.and_then(|it| self.jobs[&service].ends_wait(it)) {
                None => {}
                Some(Ok(())) => {
                    let job = &mut self.jobs[&id];
                    let named = job.after.iter_mut().filter(|it| it.job == service);
                    for dependency in named.filter(|it| it.readiness == readiness) {
                        dependency.readiness = Some(Readiness::Reached);
                    }
                    // A job may wait both for the start of a service and for its readiness.
                    if job.awaited_readiness(service).is_some() {
                        self.wake_service(service);
                    }
                    self.changed.insert(Key::Job(id));
                    self.dependents.unlink(&mut self.jobs, id);
                    self.dependents.link(&mut self.jobs, id);
                    self.await_remaining_predecessors(id);
                    self.start_if_unblocked(now, id);
                }
                Some(Err(how)) => {
                    let has_finished = self.give_up_waiting(now, id, service, how);
                    if has_finished {
                        self.report_end(now, id);
                    }
                }
            }
        }
    }

    /// Ends a blocked job, or drops a pending update. Returns whether the job has finished.
    fn give_up_waiting(&mut self, now: Millis, id: JobId, other: JobId, how: &str) -> bool {
        let name = &self.jobs[&other].spec.name;
        let reason = format!("its dependency, job {other} ({name}), {how}");
        let job = &mut self.jobs[&id];
        match job.phase {
            Phase::Blocked => {
                self.end_blocked(now, id, reason);
                return true;
            }
            Phase::Active => {
                job.pending = None;
                job.update_failed = format!("the update did not start: {reason}");
                let waits = |state| state == DeploymentState::Waiting;
                (job.deployments).mark(waits, DeploymentState::Failed, &job.update_failed);
                self.changed.insert(Key::Job(id));
                self.dependents.unlink(&mut self.jobs, id);
                self.wake_service(id);
            }
            Phase::Cancelling | Phase::Succeeded | Phase::Failed | Phase::Cancelled => {}
        }
        false
    }

    /// Finishes a blocked job, without telling the jobs that wait for it.
    pub(crate) fn end_blocked(&mut self, now: Millis, id: JobId, reason: String) {
        let job = &mut self.jobs[&id];
        job.reason = reason;
        for (index, run) in Index::all().zip(&mut job.runs) {
            run.outcome = Some(Outcome::Cancelled);
            self.changed.insert(Key::Run(id, index));
        }
        let phase = match job.is_unneeded {
            true => Phase::Cancelled,
            false => Phase::Failed,
        };
        let is_on_hold = job.is_on_hold;
        self.mark_finished(now, id, phase);
        self.jobs[&id].is_on_hold = is_on_hold;
    }

    /// Starts a blocked job or a pending update that has no dependency left to wait for.
    pub(crate) fn start_if_unblocked(&mut self, now: Millis, id: JobId) {
        let job = &mut self.jobs[&id];
        let has_update = job.phase == Phase::Active && job.pending.is_some();
        if !job.blockers.is_empty() || !(job.phase == Phase::Blocked || has_update) {
            return;
        }
        let before = job.goals();
        job.phase = Phase::Active;
        self.changed.insert(Key::Job(id));
        let pending = job.pending.take();
        if job.is_scheduled() {
            job.spec = pending.unwrap_or_else(|| Arc::clone(&job.spec));
            job.scheduled_to = Some(self.clock.wall_time(now));
            self.schedules.update_next_start(job);
            self.replace_waiting_runs(now, &[id]);
        } else if let Some(spec) = pending {
            self.apply_submission(now, id, spec);
        } else {
            self.enqueue(id);
            self.wake_service(id);
        }
        self.jobs[&id].follow_goals(&before, DeploymentRequest::Submit);
    }
}

fn failure_reason(width: usize, index: u32, run: &Run) -> String {
    let what = run.attempts.last().map_or("", |last| last.text());
    match width {
        1 => what.to_owned(),
        _ => format!("task {index}: {what}"),
    }
}
