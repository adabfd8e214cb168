//! Canaries: an update that replaces its first instances and then waits to be promoted.
//!
//! Until then, [`crate::job::Job::may_join`] keeps the other runs in the old set.

use caprock_jobs::spec::Service;

use crate::job::Job;
use crate::runner::Refusal;

impl Job {
    /// Checks that an update waits for promotion, and that its canaries are ready.
    pub(crate) fn check_promotion(&self) -> Result<(), Refusal> {
        let (name, ready, canaries) = (&self.spec.name, self.ready_canaries(), self.canaries());
        if !self.awaits_promotion() {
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
        Ok(())
    }

    /// Applies `auto_promote`. A service that is scaled to zero has no canary that proves anything.
    pub(super) fn promotes_itself(&self, service: &Service) -> bool {
        service.auto_promote && self.canaries() > 0 && self.ready_canaries() == self.canaries()
    }
}
