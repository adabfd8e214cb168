//! The RECONCILE call, which is answered immediately from the registry (Mesos: Master::reconcile).

use std::sync::Arc;

use caprock_model::task::state_for;
use caprock_model::{AgentId, TaskId};
use caprock_proto::caprock::registry::remove_agent::Removal;
use caprock_proto::mesos::v1::scheduler::call::{Reconcile, reconcile};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};
use caprock_registry::{Framework, Task};

use crate::agents::Presence;
use crate::call::Admitted;
use crate::context::StepContext;
use crate::event;
use crate::faults::{self, Fault};
use crate::tasks::TaskHandler;
use crate::tasks::status::{MasterStatus, status_of};

impl TaskHandler<'_> {
    pub(crate) fn reconcile(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        reconcile: &Reconcile,
    ) {
        cx.accepted(admitted.request);
        if faults::is(Fault::ReconcileWhenAgentsAreBack) && self.agents.unconfirmed() > 0 {
            return;
        }
        let framework = Arc::clone(admitted.framework);
        if reconcile.tasks.is_empty() {
            for task in framework.tasks.values() {
                let status = latest_status(cx, task);
                self.sessions.send(cx, &framework.id, event::update(status));
            }
        }
        for asked in &reconcile.tasks {
            self.reconcile_one(cx, &framework, asked);
        }
    }

    pub(crate) fn reconcile_one(
        &mut self,
        cx: &mut StepContext<'_>,
        framework: &Framework,
        asked: &reconcile::Task,
    ) {
        let task_id = TaskId::from(&asked.task_id);
        let agent = asked.agent_id.as_ref().map(AgentId::from);
        if let Some(task) = framework.task(&task_id) {
            let status = latest_status(cx, task);
            return self.sessions.send(cx, &framework.id, event::update(status));
        }
        // The launch is waiting to be committed. The task is not lost, so send nothing.
        if self.launching.agent_of(&framework.id, &task_id).is_some() {
            return;
        }
        let Some((state, message)) = self.judge_unknown(cx, agent.as_ref()) else {
            return;
        };
        let mut status = MasterStatus {
            task: &task_id,
            agent: agent.as_ref(),
            executor: None,
            state: state_for(framework.capabilities, state),
            reason: Reason::Reconciliation,
            message: message.to_owned(),
        }
        .at(cx.timestamp());
        if state == TaskState::TaskUnreachable {
            let known = agent.as_ref().and_then(|agent| cx.registry.agent(agent));
            let since = known.and_then(|known| known.unreachable_since());
            status.unreachable_time = since.map(|since| since.to_proto());
        }
        self.sessions.send(cx, &framework.id, event::update(status));
    }

    /// Returns the status of an unknown task based on the state of its agent, or `None` until the
    /// agent has reported its tasks to this leader.
    fn judge_unknown(
        &self,
        cx: &StepContext<'_>,
        agent: Option<&AgentId>,
    ) -> Option<(TaskState, &'static str)> {
        let unknown = (TaskState::TaskUnknown, "Reconciliation: Task is unknown");
        let Some(agent) = agent else {
            return (self.agents.unconfirmed() == 0).then_some(unknown);
        };
        if let Some(known) = cx.registry.agent(agent) {
            if !known.is_reachable() {
                return Some((
                    TaskState::TaskUnreachable,
                    "Reconciliation: Task is unreachable",
                ));
            }
            let presence = self.agents.peer(agent).map(|peer| peer.presence);
            if presence.is_none_or(|presence| presence == Presence::Recovered) {
                return None;
            }
            let text = "Reconciliation: Task is unknown to the agent";
            return Some((TaskState::TaskGone, text));
        }
        let removed = cx.registry.removed_agent(agent);
        if removed.is_some_and(|removed| removed.removal == Removal::Gone) {
            return Some((
                TaskState::TaskGoneByOperator,
                "Reconciliation: Task is gone",
            ));
        }
        Some(unknown)
    }
}

/// Returns the latest status that the scheduler has been sent.
fn latest_status(cx: &StepContext<'_>, task: &Task) -> TaskStatus {
    let state = if !task.statuses.is_empty() {
        task.state
    } else if faults::is(Fault::LieInReconciliation) {
        TaskState::TaskLost
    } else {
        task.latest_state
    };
    let message = "Reconciliation: Latest task state";
    status_of(task, state, Reason::Reconciliation, message, cx.timestamp())
}
