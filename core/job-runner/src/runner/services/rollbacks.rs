//! Rollbacks on request: what they undo, and why they are refused.
//!
//! Pipelines run `submit --wait || rollback`, and people roll back a bad release. If the last
//! request has deployed no release, the first want to keep the running one and the second want to
//! leave it. Such a rollback is refused, and needs the number of a version.

use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::deployment::{Deployment, DeploymentRequest, DeploymentState, Predecessor};
use caprock_jobs::spec::Spec;
use caprock_model::{Millis, team};

use crate::job::{Fallback, Job, Phase};
use crate::runner::limits::sizes::Change;
use crate::runner::{JobTable, Jobs, Refusal};

impl Jobs {
    /// Returns to the version with this number, or else undoes the last update.
    pub(crate) fn roll_back_to(
        &mut self,
        now: Millis,
        id: JobId,
        number: Option<u32>,
    ) -> Result<(), Refusal> {
        let job = &self.jobs[&id];
        let spec = self.jobs.decide_rollback(job, number)?;
        let ends_update = job.update_ended_by_rollback(number).is_some();
        let spec = Arc::new(spec);
        (self.services.volumes).check(&self.hosts, &spec, self.roles.role_of(&spec))?;
        self.services
            .check_routes(&self.jobs, &self.teams, std::slice::from_ref(&spec))?;
        self.check_port_exchange(&[(id, &*spec)].into())?;
        // A rollback to the version that is being rolled out must not promote it.
        let changes_version = !job.spec.has_same_tasks(&spec);
        if changes_version && !ends_update {
            job.require_definition(&spec)?;
            self.require_version_files(job, &spec)?;
            self.require_files(job, &spec)?;
            self.sizes.take_to_change(
                &self.jobs[&id],
                &self.live,
                &spec,
                Change::EarlierVersion,
            )?;
        } else if !ends_update && spec.count > job.spec.count {
            self.check_limits(&job.owner(), 0, (spec.count - job.spec.count) as usize)?;
            self.sizes
                .take_to_change(job, &self.live, &spec, Change::InPlace)?;
        }
        self.dependents.unlink(&mut self.jobs, id);
        let job = &mut self.jobs[&id];
        job.pending = None;
        if let Some(old) = job.fallback.take_if(|_| ends_update) {
            (job.spec, job.version) = (old.spec, old.version);
        }
        self.update_service(now, id, spec);
        if changes_version || ends_update {
            self.quarantine.confirm_service(id, &mut self.changed);
            self.change_service(id, |versions| versions.skip_canaries());
        }
        Ok(())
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

impl JobTable {
    /// Returns the definition that a rollback deploys, for its authorization and its execution.
    pub(crate) fn decide_rollback(&self, job: &Job, number: Option<u32>) -> Result<Spec, Refusal> {
        let name = &job.spec.name;
        if number.is_none() && job.spec.is_stand_in() && job.pending.is_none() {
            return Err(Refusal::Conflict(format!(
                "a restore has lost the last updates of '{name}', so its previous version is \
                 unknown: submit it again, or choose a version from its history"
            )));
        }
        if number.is_none()
            && let Some(last) = job.last_change()
            && let Some(previous) = last.keeping(job.version)
        {
            if let Some(changed) = job.changed_in_place(last, previous) {
                return Err(Refusal::Conflict(format!(
                    "the last deployment of '{name}' has changed its {changed} but no task, so \
                     undoing it would leave version {} running: choose an older version from its \
                     history, or submit the previous definition again",
                    job.version
                )));
            }
            if last.request == DeploymentRequest::Submit
                && !self.has_submission_succeeded(job, last)
            {
                return Err(Refusal::Conflict(format!(
                    "the last submission has left '{name}' on version {}, so there is nothing to \
                     undo: to deploy an older version, choose one from its history",
                    job.version
                )));
            }
        }
        if number.is_none() && job.is_rolled_back() {
            let outcome = match job.last_update().is_some_and(Deployment::was_dropped) {
                true => "never started, so the service still runs",
                false => "has failed, and the service is already back on",
            };
            return Err(Refusal::Conflict(format!(
                "the last update of '{name}' {outcome} version {}: to deploy an older version, \
                 choose one from its history",
                job.version
            )));
        }
        if number.is_none()
            && let Some(version) = job.version_kept_by_unfinished_update()
        {
            return Err(Refusal::Conflict(format!(
                "the unfinished update of '{name}' keeps the tasks' definition, so undoing it \
                 would leave version {version} running: choose an older version from its history, \
                 or version {version} to stop that update"
            )));
        }
        let Some(target) = job.rollback_target(number) else {
            return Err(Refusal::Conflict(job.why_no_rollback(number)));
        };
        Ok(target.with_count(job.count_after_rollback(number)))
    }

    /// Returns whether all jobs of a service's last submission have succeeded.
    fn has_submission_succeeded(&self, job: &Job, own: &Deployment) -> bool {
        let has_succeeded = |other: &Job| match other.deployments.with_key(&job.key) {
            Some(deployment) => deployment.state == DeploymentState::Ready,
            None => other.phase == Phase::Succeeded || other.is_unneeded,
        };
        own.state == DeploymentState::Ready
            && (job.key.is_empty() || self.with_key(&job.key).all(has_succeeded))
    }
}

impl Job {
    /// Returns the request that a rollback judges, unless an update is in progress. Scaling counts
    /// only while it has not succeeded in adding instances, so that an autoscaler hides no release.
    fn last_change(&self) -> Option<&Deployment> {
        if self.pending.is_some() || self.fallback.is_some() {
            return None;
        }
        let is_stuck = |it: &&Deployment| {
            let grows = |previous: Predecessor| (1..self.spec.count).contains(&previous.count);
            it.state != DeploymentState::Ready
                && it.previous.is_some_and(grows)
                && !self.is_rolled_back()
        };
        self.deployments
            .newest()
            .filter(is_stuck)
            .or(self.last_update())
    }

    fn last_update(&self) -> Option<&Deployment> {
        self.deployments
            .iter()
            .rfind(|it| it.request != DeploymentRequest::Scale)
    }

    /// Names what a request that has kept the version has changed, if that is the count or the
    /// routes. A count that was scaled afterwards is no longer the effect of that request.
    fn changed_in_place(&self, last: &Deployment, previous: Predecessor) -> Option<&'static str> {
        if !matches!(
            last.request,
            DeploymentRequest::Submit | DeploymentRequest::Scale
        ) {
            return None;
        }
        let has_other_count =
            self.deployments.newest() == Some(last) && previous.count != self.spec.count;
        match (has_other_count, previous.had_other_routes) {
            (true, true) => Some("count and routes"),
            (true, false) => Some("count"),
            (false, true) => Some("routes"),
            (false, false) => None,
        }
    }

    /// Returns the version before an unfinished update that defines the same tasks, such as a
    /// restart, or a new count that waits for a migration.
    fn version_kept_by_unfinished_update(&self) -> Option<u32> {
        match (&self.pending, &self.fallback) {
            (Some(pending), _) => self.spec.has_same_tasks(pending).then_some(self.version),
            (None, Some(old)) => old.spec.has_same_tasks(&self.spec).then_some(old.version),
            (None, None) => None,
        }
    }

    /// Returns the given version. The default is the one before an unfinished update, or else the
    /// one that was deployed before.
    fn rollback_target(&self, number: Option<u32>) -> Option<Arc<Spec>> {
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
            None => format!("service '{name}' has no {which} to roll back to: see its history"),
            Some(old) if old.team() != self.spec.team() => format!(
                "the {} of '{name}' is from before it left the team '{}', and a rollback does not \
                 move a service: submit that definition in its present team, or use 'caprock job \
                 move'",
                number.map_or("previous version", |_| "requested version"),
                old.team().unwrap_or(team::DEFAULT)
            ),
            Some(_) => format!(
                "the last update of '{name}' was a restart, so there is no change to undo: restore \
                 a changed secret and restart again, or choose an older version from its history"
            ),
        }
    }

    /// Returns the version before the update in progress, if a rollback would return to it.
    fn update_ended_by_rollback(&self, number: Option<u32>) -> Option<&Fallback> {
        let old = self.fallback.as_ref();
        old.filter(|old| number.map_or(self.pending.is_none(), |number| number == old.version))
    }

    /// Returns the count after a rollback. The count of an update is undone with it.
    fn count_after_rollback(&self, number: Option<u32>) -> u32 {
        let old = self.update_ended_by_rollback(number);
        old.map_or(self.spec.count, |old| old.spec.count)
    }

    /// Returns whether the last update has failed, so that nothing is left to roll back.
    fn is_rolled_back(&self) -> bool {
        let newest = self.history.last_key_value();
        let has_failed = newest.is_some_and(|(n, it)| *n != self.version && !it.failure.is_empty());
        // An update that was rejected, or whose dependency has failed, never became a version.
        let never_started = match self.last_update() {
            Some(last) => last.was_dropped(),
            None => !self.update_failed.is_empty() && !self.after.is_empty(),
        };
        (has_failed || never_started) && self.fallback.is_none() && self.pending.is_none()
    }
}
