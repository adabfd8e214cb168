//! What an action does in addition if it comes from an administrator of the queue.
//!
//! An owner cannot extend a running task, because a short limit may have let it pass other jobs.

use caprock_jobs::JobId;
use caprock_model::{AgentId, Millis};
use caprock_registry::Feature;

use super::{Edit, Judge};
use crate::runner::{Action, Jobs};

impl Jobs {
    /// Completes an action that has been applied, and returns a warning for the caller.
    pub(super) fn act_as_administrator(
        &mut self,
        now: Millis,
        (id, action): (JobId, Action),
        judge: Judge<'_>,
        edit: &Edit,
    ) -> Option<&'static str> {
        let job = &self.jobs[&id];
        match action {
            Action::Hold => {
                let principal = judge.rights.principal().filter(|it| !job.is_from(it))?;
                if !self.mode.supports(Feature::AdminHolds) {
                    return Some(
                        "the owner can release a hold from before the upgrade is complete",
                    );
                }
                self.jobs[&id].held_by = Some(principal.to_owned());
                None
            }
            Action::Update(amendment) => {
                let limit = amendment.time_limit?.0;
                if !self.mode.supports(Feature::ExtendedTimeLimits) {
                    let mut limits = job.live().filter_map(|task| task.time_limit);
                    let text = "running tasks cannot get more time until the upgrade is complete";
                    return limits.any(|own| own < limit).then_some(text);
                }
                self.extend_tasks(now, id, |agent| {
                    let known = judge.registry.agent(&AgentId::from(agent.id.as_str()));
                    known.is_some_and(|it| it.is_mesos())
                        || edit.old_agents.contains(&agent.address)
                })
            }
            _ => None,
        }
    }
}
