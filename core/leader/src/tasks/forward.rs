//! Forwards status updates to schedulers, except those that would make a task look alive again.
//!
//! The leader reports that a task has terminated only if the task is active in the log. If it
//! forwarded a non-terminal update for any other task, and the agent failed before sending the
//! terminal update, the scheduler would consider the task running forever. Mesos forwards all
//! updates (Master::statusUpdate), and relies on reconciliation.

use std::sync::Arc;

use caprock_model::job_task::list;
use caprock_model::task::is_terminal;
use caprock_model::{AgentId, FrameworkId, TaskId};
use caprock_proto::mesos::v1::{TaskState, TaskStatus};
use caprock_registry::Framework;

use crate::agents::removal::is_present;
use crate::context::StepContext;
use crate::event;
use crate::orders;
use crate::tasks::TaskHandler;

impl TaskHandler<'_> {
    /// Sends an update to the scheduler, or acknowledges it on the scheduler's behalf if it is
    /// stale, so that the agent continues with the terminal update.
    pub(super) fn forward(
        &mut self,
        cx: &mut StepContext<'_>,
        (agent, framework): (&AgentId, &FrameworkId),
        status: TaskStatus,
        latest_state: TaskState,
    ) {
        let task = TaskId::from(&status.task_id);
        let is_tracked = |known: &Framework| match known.task(&task) {
            Some(known) => known.agent_id == *agent && !is_terminal(known.state),
            // As in Mesos, an executor may report on a task that was never launched.
            None => is_present(cx, agent) && !is_terminal(latest_state) && !had(known, &task),
        };
        let known = cx.registry.framework(framework);
        // The runner launches a returned task again, so its ID has to be free.
        let is_taken = |known: &Arc<Framework>| {
            known.is_job_runner
                && (known.task(&task).is_some() || known.unreachable_tasks.contains_key(&task))
        };
        if list::is_return(&status) && known.is_some_and(is_taken) {
            return;
        }
        if is_terminal(status.state()) || known.is_some_and(|known| is_tracked(known)) {
            return self.sessions.send(cx, framework, event::update(status));
        }
        // A reregistration may add the task to the log, and the agent then resends the update.
        let peer = self.agents.peer(agent);
        let is_settled = is_present(cx, agent) && peer.is_some_and(|peer| peer.attachments == 0);
        if let Some(uuid) = status.uuid.filter(|_| is_settled) {
            orders::acknowledge(cx, self.agents, agent, framework, &task, uuid);
        }
    }
}

/// Returns whether the log remembers a task that is no longer active.
fn had(framework: &Framework, task: &TaskId) -> bool {
    framework.unreachable_tasks.contains_key(task)
        || framework.completed_tasks.iter().any(|old| old.id == *task)
}
