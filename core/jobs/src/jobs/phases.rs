//! Phase transitions of jobs: dependencies and completion.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::Millis;

use super::{JobTable, Jobs, linked};
use crate::job::{Index, JobId, Outcome, Phase, Run};
use crate::record::Key;

/// Pairs of an unfinished job and a job that waits for it.
#[derive(Clone, Debug, Default)]
pub(super) struct Dependents(BTreeSet<(JobId, JobId)>);

impl Dependents {
    /// Returns the jobs that wait for another.
    pub fn waiting(&self) -> impl Iterator<Item = JobId> {
        self.0.iter().map(|(_, id)| *id)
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
            if other.is_some_and(|other| !other.phase.is_finished()) {
                *blockers.entry(dependency.job).or_insert(true) &= dependency.any;
                self.0.insert((dependency.job, id));
            }
        }
        jobs[&id].blockers = blockers;
    }

    pub fn unlink(&mut self, jobs: &mut JobTable, id: JobId) {
        for blocker in std::mem::take(&mut jobs[&id].blockers).into_keys() {
            self.0.remove(&(blocker, id));
        }
    }
}

impl Jobs {
    /// Finishes a job if all of its runs have an outcome.
    pub(super) fn settle(&mut self, now: Millis, id: JobId) {
        let job = &mut self.jobs[&id];
        if job.phase.is_finished() || job.phase == Phase::Blocked || job.is_updatable() {
            return;
        }
        // Arrays start in the order of their indexes, so this usually stops at the first run.
        let is_open = |run: &Run| run.outcome.is_none() || run.tasks().next().is_some();
        if job.runs.iter().rev().any(is_open) {
            return;
        }
        let first = |outcome| {
            let mut runs = Index::all().zip(&job.runs);
            let (index, run) = runs.find(|(_, run)| run.outcome == Some(outcome))?;
            Some((job.spec.task_index(index), run))
        };
        let phase = match (first(Outcome::Failed), first(Outcome::Cancelled)) {
            _ if job.phase == Phase::Cancelling => Phase::Cancelled,
            _ if job.has_rank_0_succeeded() => Phase::Succeeded,
            (Some((index, run)), _) => {
                job.reason = failure_reason(job.runs.len(), index, run);
                Phase::Failed
            }
            (None, Some((index, _))) => {
                job.reason = format!("task {index} was cancelled");
                Phase::Cancelled
            }
            (None, None) => Phase::Succeeded,
        };
        self.finish(now, id, phase);
    }

    /// Finishes a job and every job that fails as a result. It uses a work list instead of
    /// recursion, because a chain of dependencies can be as long as the queue.
    fn finish(&mut self, now: Millis, id: JobId, phase: Phase) {
        self.mark_finished(now, id, phase);
        let mut finished = vec![id];
        while let Some(done) = finished.pop() {
            let dependents: Vec<JobId> = linked(&self.dependents.0, done).collect();
            for dependent in dependents {
                self.dependents.0.remove(&(done, dependent));
                if self.dependency_finished(now, dependent, done) {
                    finished.push(dependent);
                }
            }
        }
    }

    fn mark_finished(&mut self, now: Millis, id: JobId, phase: Phase) {
        self.hold.forget(id, &mut self.changed);
        self.dependents.unlink(&mut self.jobs, id);
        let job = &mut self.jobs[&id];
        (job.phase, job.ended_at, job.pending) = (phase, Some(now), None);
        job.is_on_hold = false;
        self.changed.insert(Key::Job(id));
        self.services.note(job);
        self.evictions.forget(job);
        self.history.add(now, job);
        self.occupancy.note(job);
        (self.schedules).note_result(id, &mut self.jobs, &mut self.changed);
    }

    /// Tells a job that one of its dependencies has finished. Returns whether the job failed.
    fn dependency_finished(&mut self, now: Millis, id: JobId, done: JobId) -> bool {
        let (mut awaited, other) = (self.jobs[&id].after.iter(), &self.jobs[&done]);
        let is_needless = other.phase == Phase::Succeeded
            && awaited.any(|it| it.job == done && it.unless_succeeded);
        let how = match other.phase {
            _ if is_needless => Some("succeeded, and had to fail"),
            Phase::Failed => Some("failed"),
            Phase::Cancelled => Some("was cancelled"),
            _ => None,
        };
        let name = &other.spec.name;
        let failure = how.map(|how| format!("its dependency, job {done} ({name}), {how}"));
        let job = &mut self.jobs[&id];
        let Some(any) = job.blockers.remove(&done) else {
            return false;
        };
        match (failure.filter(|_| !any || is_needless), job.phase) {
            (Some(reason), Phase::Blocked) => {
                job.reason = reason;
                for (index, run) in Index::all().zip(&mut job.runs) {
                    run.outcome = Some(Outcome::Cancelled);
                    self.changed.insert(Key::Run(id, index));
                }
                self.mark_finished(now, id, Phase::Failed);
                return true;
            }
            (Some(reason), Phase::Active) => {
                job.pending = None;
                job.update_failed = format!("the update did not start: {reason}");
                self.changed.insert(Key::Job(id));
                self.dependents.unlink(&mut self.jobs, id);
            }
            (None, Phase::Blocked) if job.blockers.is_empty() => {
                job.phase = Phase::Active;
                self.changed.insert(Key::Job(id));
                self.enqueue(id);
                self.wake_service(id);
            }
            (None, Phase::Active) if job.blockers.is_empty() => {
                if let Some(spec) = job.pending.take() {
                    self.update_service(now, id, spec);
                }
            }
            _ => {}
        }
        false
    }
}

fn failure_reason(width: usize, index: u32, run: &Run) -> String {
    let last = run.last.as_ref();
    let state = last.map_or("", |last| last.state.as_str());
    let message = last.map_or("", |last| last.message.as_str());
    let what = match message.is_empty() {
        true => state,
        false => message,
    };
    match width {
        1 => what.to_owned(),
        _ => format!("task {index}: {what}"),
    }
}
