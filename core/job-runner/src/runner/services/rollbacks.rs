//! Rollbacks on request: what they undo, and why they are refused.

use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::spec::{Route, Spec};
use caprock_model::{Millis, team};

use crate::job::{Fallback, Job};
use crate::runner::limits::sizes::Change;
use crate::runner::{Jobs, Refusal};

impl Jobs {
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
