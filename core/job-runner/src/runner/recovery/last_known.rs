//! The jobs as a master without a job runner can show them.

use caprock_model::Millis;
use caprock_registry::Registry;

use crate::runner::{Jobs, RestoreError};

impl Jobs {
    /// Builds a copy for readers from a registry. It does not explain why jobs wait or list their
    /// volumes, because that needs the leader's view of the agents.
    ///
    /// # Errors
    /// A record is corrupt.
    pub fn last_known(now: Millis, registry: &Registry) -> Result<Self, RestoreError> {
        let records = registry.job_records().map(|(key, value)| (key, &value[..]));
        let mut jobs = Self::restore(now, records)?;
        jobs.mode.is_copy = true;
        jobs.set_teams(registry.teams());
        jobs.secrets.set(registry.secrets_by_name());
        jobs.follow_quarantine(registry);
        jobs.reconcile_with(now, registry);
        // No tick evaluates the services, and only the leader knows since when a task is healthy.
        for id in jobs.services.ids().clone() {
            let job = &mut jobs.jobs[&id];
            job.progress.wake_at = None;
            for task in job.runs.iter_mut().flat_map(|run| run.tasks_mut()) {
                task.stable = task.is_healthy();
            }
        }
        Ok(jobs)
    }
}
