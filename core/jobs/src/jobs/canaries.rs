//! Canaries: an update that replaces its first instances and then waits to be promoted.
//!
//! Until then, [`crate::job::Job::may_join`] keeps the other runs in the old set.

use super::{Jobs, Refusal};
use crate::job::{Job, JobId};
use crate::record::Key;
use crate::spec::Service;

impl Jobs {
    /// Lets an update replace all instances, provided that its canaries are ready.
    pub(super) fn promote(&mut self, id: JobId) -> Result<(), Refusal> {
        let job = self.jobs.get(&id);
        let job = job.ok_or_else(|| Refusal::Unknown(id.to_string()))?;
        let (name, ready, canaries) = (&job.spec.name, job.ready_canaries(), job.canaries());
        if !job.awaits_promotion() {
            return Err(Refusal::Conflict(format!(
                "service '{name}' has no update that waits for promotion: see 'caprock job status \
                 {name}'"
            )));
        }
        if ready < canaries {
            return Err(Refusal::Conflict(format!(
                "only {ready} of {canaries} canaries of '{name}' are ready: run 'caprock job wait \
                 {name}' and try again"
            )));
        }
        self.skip_canaries(id);
        Ok(())
    }

    /// Applies the update in progress to all instances.
    pub(super) fn skip_canaries(&mut self, id: JobId) {
        if let Some(job) = self.jobs.get_mut(&id) {
            job.unpromoted = false;
            self.changed.insert(Key::Job(id));
            self.restart_progress(id);
        }
    }

    /// Applies `auto_promote`. A service that is scaled to zero has no canary that proves anything.
    pub(super) fn promote_automatically(&mut self, id: JobId, service: &Service) {
        let is_ready = |job: &Job| job.canaries() > 0 && job.ready_canaries() == job.canaries();
        if service.auto_promote && self.jobs.get(&id).is_some_and(is_ready) {
            self.skip_canaries(id);
        }
    }
}
