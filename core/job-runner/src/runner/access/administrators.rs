//! What an action does in addition if it comes from an administrator of the queue.
//!
//! An owner cannot extend a running task, because a short limit may have let it pass other jobs.

use caprock_jobs::JobId;
use caprock_model::Millis;

use super::Judge;
use crate::runner::{Action, Jobs};

impl Jobs {
    /// Completes an action that has been applied, and returns a warning for the caller.
    pub(super) fn act_as_administrator(
        &mut self,
        now: Millis,
        (id, action): (JobId, Action),
        judge: Judge<'_>,
    ) -> Option<&'static str> {
        let job = &self.jobs[&id];
        match action {
            Action::Hold => {
                let principal = judge.rights.principal().filter(|it| !job.is_from(it))?;
                self.jobs[&id].held_by = Some(principal.to_owned());
                None
            }
            Action::Update(amendment) if amendment.time_limit.is_some() => {
                self.extend_tasks(now, id)
            }
            _ => None,
        }
    }
}
