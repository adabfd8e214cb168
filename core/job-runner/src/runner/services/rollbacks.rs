//! Rollbacks on request: what they undo, and why they are refused.
//!
//! Pipelines run `submit --wait || rollback`. So a rollback undoes only what the last request has
//! changed, which may be nothing.

use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::deployment::{Deployment, DeploymentRequest, DeploymentState, Predecessor};
use caprock_jobs::spec::{Route, Spec};
use caprock_model::{Millis, team};

use crate::job::{Fallback, Job, Phase};
use crate::runner::limits::sizes::Change;
use crate::runner::{JobTable, Jobs, Refusal};

/// What a rollback does.
pub(crate) struct Rollback {
    /// The definition that the service gets, with its count.
    pub spec: Spec,
    undoes_routes: bool,
}

impl Jobs {
    /// Returns to the version with this number, or else undoes the last change.
    pub(crate) fn roll_back_to(
        &mut self,
        now: Millis,
        id: JobId,
        number: Option<u32>,
    ) -> Result<(), Refusal> {
        let job = &self.jobs[&id];
        let Rollback {
            spec,
            undoes_routes,
        } = self.jobs.decide_rollback(job, number)?;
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
        // Otherwise the next rollback would undo this one.
        if undoes_routes {
            self.jobs[&id].before_routes = None;
        }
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
    /// Decides what a rollback does, for its authorization and for its execution.
    pub(crate) fn decide_rollback(
        &self,
        job: &Job,
        number: Option<u32>,
    ) -> Result<Rollback, Refusal> {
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
            if let Some(rollback) = job.undo_in_place(last, previous) {
                return Ok(rollback);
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
        let Some(target) = job.rollback_target(number) else {
            return Err(Refusal::Conflict(job.why_no_rollback(number)));
        };
        Ok(Rollback {
            spec: target.with_count(job.count_after_rollback(number)),
            undoes_routes: number.is_none() && job.routes_to_restore().is_some(),
        })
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
    /// Returns the request that a rollback undoes, unless an update is in progress. Scaling counts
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

    /// Undoes a request that has kept the version, if it has changed the count or the routes.
    fn undo_in_place(&self, last: &Deployment, previous: Predecessor) -> Option<Rollback> {
        // A rollback neither stops a service nor undoes later scaling.
        let count = match self.deployments.newest() == Some(last) && previous.count > 0 {
            true => previous.count,
            false => self.spec.count,
        };
        let mut spec = self.spec.with_count(count);
        let routes = self
            .routes_to_restore()
            .filter(|_| previous.had_other_routes);
        if let Some(routes) = routes {
            routes.clone_into(&mut spec.service.as_mut()?.routes);
        }
        let undoes_routes = routes.is_some();
        (spec != *self.spec).then_some(Rollback {
            spec,
            undoes_routes,
        })
    }

    /// Explains a rollback that has just changed the count or the routes, but not the version.
    pub(crate) fn note_on_kept_version(&self) -> Option<String> {
        let before = self.deployments.newest()?.keeping(self.version)?;
        let count = (before.count != self.spec.count).then(|| {
            format!(
                "the count returns from {} to {}",
                before.count, self.spec.count
            )
        });
        let routes = (before.had_other_routes).then(|| "the previous routes return".to_owned());
        let changes = Vec::from_iter(count.into_iter().chain(routes));
        if changes.is_empty() {
            return None;
        }
        let (version, changes) = (self.version, changes.join(" and "));
        let note = format!("version {version} keeps running, and only {changes}");
        let mut earlier = self.history.range(..version);
        let release = earlier.rfind(|(_, it)| it.deployed && !it.spec.has_same_tasks(&self.spec));
        Some(
            match release.filter(|(_, it)| it.spec.team() == self.spec.team()) {
                Some((number, _)) => format!(
                    "{note}; to return to version {number}, run 'caprock job rollback {} --to \
                     {number}'",
                    self.spec.qualified_name()
                ),
                None => note,
            },
        )
    }

    /// Returns the given version. The default is the one before an unfinished update, the current
    /// one with its previous routes, or else the one that was deployed before.
    fn rollback_target(&self, number: Option<u32>) -> Option<Arc<Spec>> {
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
        // An update that was rejected, or whose dependency has failed, never became a version.
        let never_started = match self.last_update() {
            Some(last) => last.was_dropped(),
            None => !self.update_failed.is_empty() && !self.after.is_empty(),
        };
        (has_failed || never_started) && self.fallback.is_none() && self.pending.is_none()
    }
}
