//! Versions of services: which change needs a rolling update, the history, and rollbacks.

use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::deployment::DeploymentState;
use caprock_jobs::record::Key;
use caprock_jobs::spec::{Route, Spec};
use caprock_jobs::view::RolloutState;
use caprock_model::{Millis, team};
use caprock_registry::Feature;

use super::{Goals, Origin};
use crate::faults::{self, Fault};
use crate::job::{Cover, Fallback, Job, Phase, Version};
use crate::runner::limits::sizes::Change;
use crate::runner::{Changed, Jobs, Refusal};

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
            if job.fallback.is_none() && job.spec.routes() != spec.routes() {
                job.before_routes = Some(Arc::clone(&job.spec));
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
        job.before_routes = None;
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
        // An older leader would drop the deployments, and their numbers would be used again.
        if self.mode.supports(Feature::Deployments) {
            job.add_deployment(origin);
        }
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
        self.roles.note(&self.jobs[&id]);
        self.changed.insert(Key::Job(id));
        match has_new_goal {
            true => self.restart_progress(id),
            false => self.resize(id),
        }
    }

    /// Returns to an earlier version and keeps the current number of instances.
    pub(crate) fn roll_back_to(
        &mut self,
        now: Millis,
        id: JobId,
        number: Option<u32>,
    ) -> Result<(), Refusal> {
        let job = &self.jobs[&id];
        let name = &job.spec.name;
        if number.is_none() && job.is_rolled_back() {
            return Err(Refusal::Conflict(format!(
                "the last update of '{name}' has failed, and the service is already back on \
                 version {}: to deploy an older version, choose one from 'caprock job history \
                 {name}' with --to",
                job.version
            )));
        }
        let Some(target) = job.rollback_target(number) else {
            return Err(Refusal::Conflict(job.why_no_rollback(number)));
        };
        let undoes_routes = number.is_none() && job.routes_to_restore().is_some();
        let ends_update = job.update_ended_by_rollback(number).is_some();
        let spec = Arc::new(target.with_count(job.count_after_rollback(number)));
        (self.services.volumes).check(&self.hosts, &spec, self.roles.role_of(&spec))?;
        self.services
            .check_routes(&self.jobs, &self.teams, std::slice::from_ref(&spec))?;
        // A rollback to the version that is being rolled out must not promote it.
        let changes_version = !job.spec.has_same_tasks(&spec);
        if changes_version && !ends_update {
            self.sizes.take_to_change(
                &self.jobs[&id],
                &self.live,
                &spec,
                Change::EarlierVersion,
            )?;
        }
        self.dependents.unlink(&mut self.jobs, id);
        let job = &mut self.jobs[&id];
        job.pending = None;
        if let Some(old) = job.fallback.take_if(|_| ends_update) {
            (job.spec, job.version) = (old.spec, old.version);
        }
        self.update_service(now, id, spec);
        // Otherwise the next rollback would undo this one.
        if undoes_routes {
            self.jobs[&id].before_routes = None;
        }
        if changes_version || ends_update {
            self.change_service(id, |versions| versions.skip_canaries());
        }
        Ok(())
    }

    /// Clears the backoffs and failure counts of the version that no longer applies.
    pub(super) fn restart_progress(&mut self, id: JobId) {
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

    /// Returns the version that a service deploys, and the earlier version that it is a copy of.
    pub fn deployed_version(&self, id: JobId) -> Option<(u32, Option<u32>)> {
        let job = self.jobs.get(&id)?;
        let mut earlier = job
            .history
            .range(..job.version)
            .filter(|_| job.fallback.is_some());
        let original = earlier.rfind(|(_, version)| version.spec.has_same_tasks(&job.spec));
        Some((job.version, original.map(|(number, _)| *number)))
    }
}

impl Job {
    /// Returns the given version. The default is the one before an unfinished update, the current
    /// one with its previous routes, or else the one that was deployed before.
    pub(crate) fn rollback_target(&self, number: Option<u32>) -> Option<Arc<Spec>> {
        if let Some(routes) = self.routes_to_restore().filter(|_| number.is_none()) {
            let mut spec = Spec::clone(&self.spec);
            routes.clone_into(&mut spec.service.as_mut()?.routes);
            return Some(Arc::new(spec));
        }
        let target = match (number, &self.fallback) {
            (Some(number), _) => self.history.get(&number).map(|version| &version.spec),
            (None, _) if self.pending.is_some() => Some(&self.spec),
            (None, Some(fallback)) => Some(&fallback.spec),
            (None, None) => self
                .deployed_before()
                .filter(|it| !it.has_same_tasks(&self.spec)),
        };
        // A job never returns to a team that it has left.
        target.filter(|it| it.team() == self.spec.team()).cloned()
    }

    fn deployed_before(&self) -> Option<&Arc<Spec>> {
        let mut earlier = self.history.range(..self.version).map(|(_, it)| it);
        earlier.rfind(|it| it.deployed).map(|it| &it.spec)
    }

    /// Explains why there is no [`Job::rollback_target`].
    fn why_no_rollback(&self, number: Option<u32>) -> String {
        let name = &self.spec.name;
        let (wanted, which) = match number {
            Some(n) => (
                self.history.get(&n).map(|it| &it.spec),
                format!("version {n}"),
            ),
            None => (self.deployed_before(), "earlier version".to_owned()),
        };
        match wanted {
            None => format!(
                "service '{name}' has no {which} to roll back to: see 'caprock job history {name}'"
            ),
            Some(old) if old.team() != self.spec.team() => format!(
                "the {} of '{name}' is from before it left the team '{}', and a rollback does not \
                 move a service: submit that definition in its present team, or use 'caprock job \
                 move'",
                number.map_or("previous version", |_| "requested version"),
                old.team().unwrap_or(team::DEFAULT)
            ),
            Some(_) => format!(
                "the last update of '{name}' was a restart, so there is no change to undo: restore \
                 a changed secret and restart again, or choose an older version from 'caprock job \
                 history {name}' with --to"
            ),
        }
    }

    /// Returns the version before the update in progress, if a rollback would return to it.
    fn update_ended_by_rollback(&self, number: Option<u32>) -> Option<&Fallback> {
        let old = self.fallback.as_ref();
        old.filter(|old| number.map_or(self.pending.is_none(), |number| number == old.version))
    }

    /// Returns the count after a rollback. The count of an update is undone with it.
    pub(crate) fn count_after_rollback(&self, number: Option<u32>) -> u32 {
        let old = self.update_ended_by_rollback(number);
        old.map_or(self.spec.count, |old| old.spec.count)
    }

    /// Returns the previous routes, if their change is the update that a rollback would undo.
    fn routes_to_restore(&self) -> Option<&[Route]> {
        let is_settled = self.pending.is_none() && self.fallback.is_none();
        let before = self.before_routes.as_deref().filter(|_| is_settled);
        before.map(Spec::routes)
    }

    /// Returns whether the last update has failed, so that nothing is left to roll back.
    fn is_rolled_back(&self) -> bool {
        let newest = self.history.last_key_value();
        let has_failed = newest.is_some_and(|(n, it)| *n != self.version && !it.failure.is_empty());
        let has_failed = has_failed && self.before_routes.is_none();
        // An update whose dependency has failed never became a version.
        let never_started = !self.update_failed.is_empty() && !self.after.is_empty();
        (has_failed || never_started) && self.fallback.is_none() && self.pending.is_none()
    }
}
