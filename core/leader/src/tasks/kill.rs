//! The KILL call. The request is committed and kept until the task is terminal, and then sent to
//! the agent (Mesos: Master::kill).

use std::sync::Arc;

use caprock_model::task::is_terminal;
use caprock_model::{AgentId, FrameworkId, TaskId};
use caprock_proto::caprock::registry::{RequestKill, entry::Command};
use caprock_proto::mesos::v1::scheduler::call::{Kill, reconcile};

use crate::call::Admitted;
use crate::context::StepContext;
use crate::effect::Reply;
use crate::faults::{self, Fault};
use crate::input::RequestId;
use crate::proposals::{Pending, Verdict};
use crate::tasks::{TaskHandler, stop_delay};

/// A kill that is waiting to be committed.
#[derive(Debug)]
pub(crate) struct PendingKill {
    pub request: RequestId,
    framework: FrameworkId,
    task: TaskId,
    /// The agent that the scheduler named.
    agent: Option<AgentId>,
    /// Whether an operator requested the kill. A rejection then goes to the operator, and the
    /// scheduler gets no status for it.
    by_operator: bool,
}

impl TaskHandler<'_> {
    pub(crate) fn kill(&mut self, cx: &mut StepContext<'_>, admitted: &Admitted<'_>, kill: &Kill) {
        let framework = Arc::clone(admitted.framework);
        let task = TaskId::from(&kill.task_id);
        let agent = kill.agent_id.as_ref().map(AgentId::from);
        // A launch that is still in flight is applied before the kill.
        let home = match framework.task(&task) {
            Some(known) if is_terminal(known.latest_state) => {
                return cx.accepted(admitted.request);
            }
            Some(known) => Some(known.agent_id.clone()),
            None => self.launching.agent_of(&framework.id, &task).cloned(),
        };
        let Some(home) = home else {
            cx.accepted(admitted.request);
            return self.answer_explicitly(cx, &framework, &task, agent.as_ref());
        };
        if agent.as_ref().is_some_and(|named| *named != home) {
            return cx.accepted(admitted.request);
        }
        if faults::is(Fault::AnswerTwice) {
            cx.accepted(admitted.request);
        }
        let command = RequestKill {
            framework_id: framework.id.to_string(),
            task_id: task.to_string(),
            kill_policy: kill.kill_policy,
            requested_by: None,
        };
        let pending = PendingKill {
            request: admitted.request,
            framework: framework.id.clone(),
            task,
            agent,
            by_operator: false,
        };
        let principal = admitted.principal.clone();
        let command = Command::RequestKill(command);
        self.proposals
            .propose_for(cx, principal, command, Pending::Kill(pending));
    }

    /// Kills a task as its scheduler would, so the scheduler receives TASK_KILLED.
    pub(crate) fn kill_for_operator(
        &mut self,
        cx: &mut StepContext<'_>,
        request: RequestId,
        principal: String,
        kill: RequestKill,
    ) {
        let pending = PendingKill {
            request,
            framework: FrameworkId::from(kill.framework_id.as_str()),
            task: TaskId::from(kill.task_id.as_str()),
            agent: None,
            by_operator: true,
        };
        let command = Command::RequestKill(RequestKill {
            requested_by: Some(principal.clone()),
            ..kill
        });
        self.proposals
            .propose_for(cx, principal, command, Pending::Kill(pending));
    }

    pub(crate) fn kill_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        pending: &PendingKill,
        verdict: &Verdict,
    ) {
        match verdict {
            Verdict::Applied(..) => {
                cx.accepted(pending.request);
                let Some(task) = cx.registry.task(&pending.framework, &pending.task) else {
                    return;
                };
                if task.kill.is_some() {
                    stop_delay::order_kill(cx, self.agents, task);
                }
            }
            Verdict::Rejected(rejection) if pending.by_operator => {
                cx.reply(pending.request, Reply::Conflict(rejection.to_string()));
            }
            Verdict::Rejected(_) => {
                cx.accepted(pending.request);
                if let Some(framework) = cx.registry.framework(&pending.framework) {
                    let framework = Arc::clone(framework);
                    let agent = pending.agent.as_ref();
                    self.answer_explicitly(cx, &framework, &pending.task, agent);
                }
            }
            Verdict::NotCommitted | Verdict::Unknown => cx.unavailable(pending.request),
        }
    }

    /// Responds as an explicit reconciliation of this task would.
    pub(crate) fn answer_explicitly(
        &mut self,
        cx: &mut StepContext<'_>,
        framework: &Arc<caprock_registry::Framework>,
        task: &TaskId,
        agent: Option<&AgentId>,
    ) {
        let asked = reconcile::Task {
            task_id: task.to_proto(),
            agent_id: agent.map(AgentId::to_proto),
        };
        self.reconcile_one(cx, framework, &asked);
    }
}
