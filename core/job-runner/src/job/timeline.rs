//! Records the finished attempts of a job, and derives why the runner has stopped a task.

use std::ops::Deref;
use std::sync::Arc;

use caprock_jobs::Index;
use caprock_jobs::timeline::{Cause, EndReason, Ended, PER_RUN_MIN, Redeployment};
use caprock_model::{DurationMs, Millis};

use super::{Eviction, Job, Live, Phase};

/// The runs of a job keep about this many attempts together, and each at most `PER_RUN_MAX`.
const PER_JOB: usize = 100;
const PER_RUN_MAX: usize = 20;
/// A service is crashing if it has failed this often within [`CRASH_WINDOW`].
const CRASHES_MIN: usize = 3;
pub(crate) const CRASH_WINDOW: DurationMs = DurationMs::from_secs(15 * 60);

/// The most recent attempts of one run. The last one explains the run while it has no task.
/// They are shared, because a page of runs is copied when it changes during a read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Attempts(Arc<[Ended]>);

impl Deref for Attempts {
    type Target = [Ended];

    fn deref(&self) -> &[Ended] {
        &self.0
    }
}

impl FromIterator<Ended> for Attempts {
    fn from_iter<T: IntoIterator<Item = Ended>>(attempts: T) -> Self {
        Self(attempts.into_iter().collect())
    }
}

impl Attempts {
    /// Returns the attempt behind a run's count of failures. A replaced instance may have exited
    /// since.
    pub(crate) fn last_failure(&self) -> Option<&Ended> {
        self.iter().rfind(|it| it.is_crash()).or(self.last())
    }

    pub(crate) fn last_mut(&mut self) -> Option<&mut Ended> {
        Arc::make_mut(&mut self.0).last_mut()
    }

    /// Adds an attempt before the last `newer` ones. It replaces an earlier record of its task.
    fn insert(&mut self, newer: usize, attempt: Ended, runs: usize) {
        let mut all = Vec::from_iter(self.iter().filter(|it| it.task != attempt.task).cloned());
        all.insert(all.len() - newer, attempt);
        let limit = (PER_JOB / runs).clamp(PER_RUN_MIN, PER_RUN_MAX);
        self.0 = all.drain(all.len().saturating_sub(limit)..).collect();
    }
}

impl Job {
    /// Returns all finished attempts that the job remembers.
    pub fn attempts(&self) -> impl Iterator<Item = &Ended> {
        let of_runs = self.runs.iter().flat_map(|run| run.attempts.iter());
        self.timeline.removed.iter().chain(of_runs)
    }

    /// Records the end of a run's main task. Returns its cause if it is a deliberate stop that was
    /// not known.
    #[must_use]
    pub(crate) fn record_attempt(&mut self, index: Index, attempt: Ended) -> Option<Cause> {
        let runs = self.runs.len();
        let attempts = &mut self.runs.get_mut(index.position())?.attempts;
        let is_same_stop = |it: &Ended| it.task == attempt.task && it.is_deliberate_stop();
        let is_new_stop = attempt.is_deliberate_stop() && !attempts.iter().any(is_same_stop);
        let stop = is_new_stop.then(|| attempt.cause.clone());
        attempts.insert(0, attempt, runs);
        stop
    }

    /// Does the same for any other task, unless its end is known. It does not hide the failure for
    /// which a run waits.
    #[must_use]
    pub(crate) fn record_other_attempt(&mut self, index: Index, attempt: Ended) -> Option<Cause> {
        let runs = self.runs.len();
        let run = self.runs.get_mut(index.position())?;
        if run.attempts.iter().any(|it| it.task == attempt.task) {
            return None;
        }
        let stop = attempt.is_deliberate_stop().then(|| attempt.cause.clone());
        let waits = run.live().is_none() && run.attempts.last().is_some_and(Ended::is_crash);
        run.attempts.insert(usize::from(waits), attempt, runs);
        stop
    }

    /// Returns the current version of a service, and the highest one.
    pub(crate) fn version_numbers(&self) -> (u32, u32) {
        (self.version, self.versions)
    }

    /// Records the request that has just changed the version of a service from `before`, if it has.
    pub(crate) fn note_redeployment(&mut self, before: (u32, u32), cause: Cause) {
        let versions = self.version_numbers();
        if versions != before {
            self.timeline.redeployment = Some(Redeployment { versions, cause });
        }
    }

    /// Returns why the runner stops a task, if the job shows a reason. Evictions and time limits
    /// have their own.
    pub(crate) fn why_stopped(&self, index: Index, task: &Live) -> Option<Cause> {
        let requested = |reason, by: &Option<String>| Cause::requested(reason, by.as_deref());
        let run = self.runs.get(index.position());
        if let Some(run) = run.filter(|run| run.is_cancelled) {
            return Some(requested(EndReason::Cancel, &run.cancelled_by));
        }
        Some(match () {
            () if matches!(self.phase, Phase::Cancelling | Phase::Cancelled) => {
                requested(EndReason::Cancel, &self.timeline.cancelled_by)
            }
            () if !self.is_service() => return None,
            () if task.overdue => EndReason::LostAgent.into(),
            () if self.is_surplus(index) && task.version <= self.version => {
                requested(EndReason::Scale, &self.timeline.scaled_by)
            }
            () if task.version != self.goal(index).1 => self.why_outdated(task),
            () if task.draining => EndReason::Drain.into(),
            () if task.lost_since().is_some() => EndReason::LostAgent.into(),
            () => return None,
        })
    }

    fn why_outdated(&self, task: &Live) -> Cause {
        let submitter = self.principal.as_deref();
        match &self.timeline.redeployment {
            Some(last) if last.versions == self.version_numbers() => last.cause.clone(),
            _ if task.version <= self.version => Cause::requested(EndReason::Update, submitter),
            _ if self.update_failed.is_empty() => Cause::requested(EndReason::Rollback, submitter),
            // No user has asked for the rollback of an update that failed.
            _ => EndReason::Rollback.into(),
        }
    }

    /// Returns whether an attempt is a failure of a version that the service should run.
    pub(super) fn is_current_crash(&self, attempt: &Ended) -> bool {
        attempt.is_crash() && [self.version, self.proven().1].contains(&attempt.version)
    }

    /// Returns the number of recent failures of a service and the last one, if it keeps failing.
    /// Scattered failures among many instances do not count.
    pub(crate) fn crashes(&self, now: Millis) -> Option<(usize, &Ended)> {
        if !self.is_service() || self.phase != Phase::Active {
            return None;
        }
        // The clock of the previous leader may have been ahead by any amount.
        let is_recent = |it: &Ended| (now - it.ended_at).0.abs() < CRASH_WINDOW.0;
        let (mut all, mut most) = (Vec::new(), 0);
        for (_, run) in self.used_runs() {
            let before = all.len();
            let recent = run.attempts.iter().filter(|it| is_recent(it));
            all.extend(recent.filter(|it| self.is_current_crash(it)));
            most = most.max(all.len() - before);
        }
        let is_widespread = all.len() >= CRASHES_MIN.max(self.width() / 2);
        let last = all.iter().copied().max_by_key(|it| it.ended_at)?;
        (most >= CRASHES_MIN || is_widespread).then_some((all.len(), last))
    }
}

impl From<&Eviction> for Cause {
    fn from(eviction: &Eviction) -> Self {
        Self {
            reason: match eviction.is_preemption() {
                true => EndReason::Eviction,
                false => EndReason::Gang,
            },
            by: None,
            for_job: eviction.for_job,
            for_role: eviction.for_role.clone(),
            sidecar: None,
        }
    }
}
