//! The ACKNOWLEDGE call, with which a scheduler confirms a status update (Mesos:
//! Master::acknowledge).

use caprock_model::task::is_terminal;
use caprock_model::{AgentId, FrameworkId, TaskId};
use caprock_proto::caprock::registry::{AcknowledgeTask, entry::Command};
use caprock_proto::mesos::v1::scheduler::call::Acknowledge;
use caprock_registry::Rejection;
use prost::bytes::Bytes;

use crate::agents::removal::is_present;
use crate::call::Admitted;
use crate::context::StepContext;
use crate::input::RequestId;
use crate::metrics;
use crate::orders;
use crate::proposals::{Pending, Verdict};
use crate::tasks::TaskHandler;

impl TaskHandler<'_> {
    /// Handles an ACKNOWLEDGE call. An agent forgets an update once it is acknowledged, so a
    /// terminal update's acknowledgement is committed first. Otherwise a failover could leave a
    /// task that is finished everywhere except in the log.
    pub(crate) fn acknowledge(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        acknowledge: Acknowledge,
    ) {
        let request = admitted.request;
        let framework = &admitted.framework.id;
        let agent = AgentId::from(&acknowledge.agent_id);
        let task = TaskId::from(&acknowledge.task_id);
        let uuid = acknowledge.uuid;
        if self.agents.attached_session(&agent).is_none() || !is_present(cx, &agent) {
            // The agent sends the update again after it reattaches.
            cx.metrics.count(metrics::INVALID_ACKNOWLEDGEMENTS);
            return cx.accepted(request);
        }
        cx.metrics.count(metrics::VALID_ACKNOWLEDGEMENTS);
        let known = admitted.framework.task(&task);
        let is_end = known.is_some_and(|known| {
            known.agent_id == agent && known.status_uuid == uuid && is_terminal(known.state)
        });
        if !is_end {
            orders::acknowledge(cx, self.agents, &agent, framework, &task, uuid);
            return cx.accepted(request);
        }
        let command = AcknowledgeTask {
            framework_id: framework.to_string(),
            task_id: task.to_string(),
            uuid: uuid.clone(),
        };
        let framework = framework.clone();
        let pending = Pending::Acknowledge {
            request,
            agent,
            framework,
            task,
            uuid,
        };
        let principal = admitted.principal.clone();
        self.proposals
            .propose_for(cx, principal, Command::AcknowledgeTask(command), pending);
    }

    pub(crate) fn acknowledge_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        request: RequestId,
        whose: (&AgentId, &FrameworkId, &TaskId),
        uuid: Bytes,
        verdict: &Verdict,
    ) {
        let (agent, framework, task) = whose;
        match verdict {
            // The log keeps the task, so the agent must keep its terminal update.
            Verdict::Rejected(Rejection::AgentUnreachable(_)) => cx.accepted(request),
            // A rejection means that it was already acknowledged or completed, so the agent may
            // forget it.
            Verdict::Applied(..) | Verdict::Rejected(_) => {
                cx.accepted(request);
                orders::acknowledge(cx, self.agents, agent, framework, task, uuid);
            }
            Verdict::NotCommitted | Verdict::Unknown => cx.unavailable(request),
        }
    }
}
