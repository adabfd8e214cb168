//! Versions of services: which change needs a rolling update, and the history.

use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::deployment::{DeploymentRequest, DeploymentState};
use caprock_jobs::record::Key;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::RolloutState;
use caprock_model::Millis;

use super::{Goals, Origin};
use crate::faults::{self, Fault};
use crate::job::{Cover, Fallback, Job, Phase, Version};
use crate::runner::{Changed, Jobs};

/// Maximum number of versions in the history of a service.
const HISTORY_MAX: usize = 10;

/// Changes which definition a service runs. It touches neither the queue nor any task.
pub(crate) struct Versions<'a> {
    job: &'a mut Job,
    changed: &'a mut Changed,
    /// Whether instances may now have to run another version.
    has_new_goal: bool,
}

impl<'a> Versions<'a> {
    pub fn of(job: &'a mut Job, changed: &'a mut Changed) -> Self {
        Self {
            job,
            changed,
            has_new_goal: false,
        }
    }

    /// Applies a definition. Instances are replaced only if their tasks would differ.
    fn update(&mut self, now: Millis, spec: Arc<Spec>) {
        let job = &mut *self.job;
        job.update_failed.clear();
        if job.spec.has_same_tasks(&spec) {
            // A rollback of the update in progress must not undo the scaling.
            let is_scaled = job.spec.count != spec.count;
            if let Some(fallback) = job.fallback.as_mut().filter(|_| is_scaled) {
                fallback.spec = Arc::new(fallback.spec.with_count(spec.count));
            }
            job.spec = spec;
            job.unpromoted = job.awaits_promotion();
            if let Some(version) = job.history.get_mut(&job.version) {
                version.spec = Arc::clone(&job.spec);
                self.changed.insert(Key::Version(job.id, job.version));
            }
        } else if let Some(fallback) = job.fallback.take_if(|old| old.spec.has_same_tasks(&spec)) {
            (job.spec, job.version) = (spec, fallback.version);
            self.has_new_goal = true;
        } else {
            self.start(now, spec);
        }
    }

    /// Starts a rolling update to a new version.
    pub fn start(&mut self, now: Millis, spec: Arc<Spec>) {
        let job = &mut *self.job;
        let (spec, version) = (std::mem::replace(&mut job.spec, spec), job.version);
        // An update that interrupts an unfinished one falls back to the version that preceded both.
        job.fallback.get_or_insert(Fallback { spec, version });
        // Users scale to 0 before an update precisely so that the old version never runs again.
        let is_stopped = job.is_suspended_update();
        job.fallback.take_if(|_| is_stopped);
        job.versions = job.versions.max(version) + 1;
        (job.version, job.update_failed) = (job.versions, String::new());
        let has_canaries = job.spec.service.as_ref().is_some_and(|it| it.canaries > 0);
        job.unpromoted = has_canaries && job.spec.count > 0 && !faults::is(Fault::SkipCanaries);
        self.record(now);
        self.has_new_goal = true;
    }

    /// Adds the current version to the history, if the job is a service.
    pub fn record(&mut self, now: Millis) {
        let job = &mut *self.job;
        if !job.is_service() {
            return;
        }
        let version = Version {
            spec: Arc::clone(&job.spec),
            created_at: now,
            author: job.principal.clone(),
            deployed: false,
            failure: String::new(),
        };
        job.history.insert(job.version, version);
        self.changed.insert(Key::Version(job.id, job.version));
        let fallback = job.fallback.as_ref().map(|fallback| fallback.version);
        while job.history.len() > HISTORY_MAX
            && let Some(oldest) = job.history.keys().copied().find(|n| Some(*n) != fallback)
        {
            job.history.remove(&oldest);
            self.changed.insert(Key::Version(job.id, oldest));
        }
    }

    /// Applies the update in progress to all instances.
    pub fn skip_canaries(&mut self) {
        (self.job.unpromoted, self.has_new_goal) = (false, true);
    }

    /// Rolls back the update in progress, if there is one.
    pub fn fail(&mut self, cause: &str) {
        let job = &mut *self.job;
        let Some(fallback) = job.fallback.take() else {
            return;
        };
        if let Some(version) = job.history.get_mut(&job.version) {
            cause.clone_into(&mut version.failure);
            self.changed.insert(Key::Version(job.id, job.version));
        }
        job.update_failed = format!("version {} was rolled back: {cause}", job.version);
        let (applies, failed) = (DeploymentState::is_rolling_out, DeploymentState::Failed);
        job.deployments.mark(applies, failed, &job.update_failed);
        (job.spec, job.version) = (fallback.spec, fallback.version);
        self.has_new_goal = true;
    }
}

impl Jobs {
    /// Applies a new submission to the service or schedule with the same ID.
    pub(crate) fn resubmit(&mut self, now: Millis, new: Job) {
        let id = new.id;
        self.roles.note(&new);
        self.quarantine.confirm_service(id, &mut self.changed);
        self.dependents.unlink(&mut self.jobs, id);
        self.jobs.set_key(id, new.key);
        let job = &mut self.jobs[&id];
        (job.principal, job.after) = (new.principal, new.after);
        (job.pending, job.update_failed) = (None, String::new());
        self.changed.insert(Key::Job(id));
        if job.phase == Phase::Active && new.phase == Phase::Blocked {
            job.pending = Some(new.spec);
        } else if job.is_scheduled() {
            (job.spec, job.phase, job.scheduled_to) = (new.spec, new.phase, new.scheduled_to);
            self.schedules.update_next_start(job);
        } else if job.phase == Phase::Blocked {
            // No instance has started, so no rolling update is needed.
            (job.spec, job.phase) = (new.spec, new.phase);
            Versions::of(job, &mut self.changed).record(now);
            self.restart_progress(id);
        } else {
            self.apply_submission(now, id, new.spec);
        }
        self.occupancy.note(&self.jobs[&id]);
    }

    /// Gives a running service a submitted definition. If that is unchanged and its instances keep
    /// failing, they get new attempts, because the cause may have been corrected elsewhere.
    pub(crate) fn apply_submission(&mut self, now: Millis, id: JobId, spec: Arc<Spec>) {
        self.update_service(now, id, spec);
        if self.jobs[&id].progress_state() == RolloutState::Failed {
            self.restart_progress(id);
        }
    }

    /// Records a request that has just changed a service or a schedule, whose goals were `before`.
    pub(crate) fn begin_deployment(&mut self, id: JobId, before: &Goals, origin: Origin<'_>) {
        let job = &mut self.jobs[&id];
        job.follow_goals(before, origin.request);
        // No later update is forced. A rollback that ends the forced one is, because the places fit
        // the previous version, and there may be no room beside them.
        job.is_forced &= match origin.request {
            DeploymentRequest::Scale | DeploymentRequest::Promote => true,
            DeploymentRequest::Rollback => job.fallback.is_none(),
            _ => false,
        };
        job.add_deployment(before, origin);
        self.changed.insert(Key::Job(id));
        self.services.wake(job);
    }

    /// Changes a running service.
    pub(crate) fn update_service(&mut self, now: Millis, id: JobId, spec: Arc<Spec>) {
        self.change_service(id, |versions| versions.update(now, spec));
    }

    /// Changes the versions of a service, and then queues the runs that it should have.
    pub(crate) fn change_service(&mut self, id: JobId, change: impl FnOnce(&mut Versions<'_>)) {
        let mut versions = Versions::of(&mut self.jobs[&id], &mut self.changed);
        change(&mut versions);
        let has_new_goal = versions.has_new_goal;
        // The new definition may wait for a silent agent for another time.
        self.hosts.have_changed |= self.jobs[&id].live().any(|it| it.lost_since().is_some());
        self.roles.note(&self.jobs[&id]);
        self.changed.insert(Key::Job(id));
        match has_new_goal {
            true => self.restart_progress(id),
            false => self.resize(id),
        }
    }

    /// Clears the backoffs and failure counts of the version that no longer applies.
    pub(crate) fn restart_progress(&mut self, id: JobId) {
        for index in self.jobs.indexes(id) {
            self.dequeue(id, index);
            let run = &mut self.jobs[(id, index)];
            (run.failures, run.not_before) = (0, None);
            run.failed_on.clear();
            run.cover = Cover::default();
            self.changed.insert(Key::Run(id, index));
        }
        let job = &mut self.jobs[&id];
        (job.progress.since, job.progress.stalled) = (None, false);
        self.resize(id);
    }

    /// Queues the runs that a service should have. `surplus` stops the others.
    pub(crate) fn resize(&mut self, id: JobId) {
        let width = self.jobs[&id].width();
        for index in self.jobs.indexes(id).skip(width) {
            self.dequeue(id, index);
        }
        let job = &mut self.jobs[&id];
        job.progress.spread_before_move.clear();
        if width != job.runs.len() {
            (job.progress.since, job.progress.stalled) = (None, false);
        }
        self.jobs[&id].trim_runs(&mut self.occupancy, &mut self.changed);
        self.jobs[&id].extend_runs(width, &mut self.occupancy, &mut self.changed);
        self.enqueue(id);
        self.wake_service(id);
    }
}
