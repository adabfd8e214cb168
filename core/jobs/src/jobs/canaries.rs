//! Canaries: an update that replaces its first instances and then waits to be promoted.
//!
//! [`crate::job::Job::target`] keeps the other instances on the previous version, and `rollout`
//! treats both versions alike.

use super::{Jobs, Refusal};
use crate::job::JobId;
use crate::record::Key;

impl Jobs {
    /// Lets an update replace all instances, provided that its canaries are ready.
    pub(super) fn promote(&mut self, id: JobId) -> Result<(), Refusal> {
        let job = self.jobs.get(&id);
        let job = job.ok_or_else(|| Refusal::Unknown(id.to_string()))?;
        let (name, ready, canaries) = (&job.spec.name, job.ready_canaries(), job.canaries());
        if canaries == 0 {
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
            (job.unpromoted, job.progress.since) = (false, None);
            self.changed.insert(Key::Job(id));
            self.wake_service(id);
        }
    }
}
