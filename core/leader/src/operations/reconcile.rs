//! RECONCILE_OPERATIONS and ACKNOWLEDGE_OPERATION_STATUS (Mesos:
//! Master::reconcileOperations and Master::acknowledgeOperationStatus).

use std::sync::Arc;

use caprock_model::{AgentId, FrameworkId};
use caprock_proto::caprock::registry::remove_agent::Removal;
use caprock_proto::mesos::v1::scheduler::call::{AcknowledgeOperationStatus, ReconcileOperations};
use caprock_proto::mesos::v1::{OperationState, OperationStatus};
use caprock_registry::{Operation, Registry};

use crate::agents::Presence;
use crate::call::Admitted;
use crate::context::StepContext;
use crate::event;
use crate::metrics;
use crate::operations::OperationHandler;
use crate::operations::status::{PendingOperationStatus, status_uuid};

impl OperationHandler<'_> {
    pub(crate) fn reconcile_operations(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        reconcile: &ReconcileOperations,
    ) {
        cx.accepted(admitted.request);
        let framework = &admitted.framework.id;
        let mut statuses = Vec::new();
        if reconcile.operations.is_empty() {
            let agents = cx.registry.agents();
            let all = agents.flat_map(|agent| agent.operations.values());
            let own = all.filter(|operation| operation.framework_id.as_ref() == Some(framework));
            statuses.extend(own.map(|operation| latest_status(cx.registry, operation)));
        }
        for asked in &reconcile.operations {
            let agent = asked.agent_id.as_ref().map(AgentId::from);
            let id = asked.operation_id.value.as_str();
            let known = find(cx.registry, framework, agent.as_ref(), id);
            statuses.push(match known {
                Some(operation) => latest_status(cx.registry, operation),
                None => {
                    let (state, message) = self.judge_operation(cx, agent.as_ref());
                    OperationStatus {
                        operation_id: Some(asked.operation_id.clone()),
                        state: state as i32,
                        message: Some(message.to_owned()),
                        agent_id: asked.agent_id.clone(),
                        resource_provider_id: asked.resource_provider_id.clone(),
                        ..OperationStatus::default()
                    }
                }
            });
        }
        for status in statuses {
            self.sessions
                .send(cx, framework, event::operation_status(status));
        }
    }

    /// Returns the status of an operation that is not in the log, based on the state of its agent.
    fn judge_operation(
        &self,
        cx: &StepContext<'_>,
        agent: Option<&AgentId>,
    ) -> (OperationState, &'static str) {
        use OperationState as State;

        let Some(agent) = agent else {
            let text = "Reconciliation: Operation is unknown and no 'agent_id' was provided";
            return (State::OperationUnknown, text);
        };
        let Some(known) = cx.registry.agent(agent) else {
            let removed = cx.registry.removed_agent(agent);
            if removed.is_some_and(|removed| removed.removal == Removal::Gone) {
                let text = "Reconciliation: Agent marked gone by operator";
                return (State::OperationGoneByOperator, text);
            }
            let text = "Reconciliation: Both operation and agent are unknown";
            return (State::OperationUnknown, text);
        };
        if !known.is_reachable() {
            return (State::OperationUnreachable, UNREACHABLE);
        }
        let presence = self.agents.peer(agent).map(|peer| peer.presence);
        if presence.is_none_or(|presence| presence == Presence::Recovered) {
            let text = "Reconciliation: Agent is recovered but has not re-registered";
            return (State::OperationRecovering, text);
        }
        (
            State::OperationUnknown,
            "Reconciliation: Operation is unknown",
        )
    }

    /// Handles a framework's acknowledgement of an operation's status. Invalid ones are dropped.
    pub(crate) fn acknowledge_operation(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        acknowledge: &AcknowledgeOperationStatus,
    ) {
        let framework = &admitted.framework.id;
        let agent = acknowledge.agent_id.as_ref().map(AgentId::from);
        let id = acknowledge.operation_id.value.as_str();
        let known = find(cx.registry, framework, agent.as_ref(), id);
        let reported = known.and_then(|operation| Some((operation, operation.status.as_ref()?)));
        let reported =
            reported.filter(|(_, status)| status_uuid(status) == Some(&acknowledge.uuid));
        let Some((operation, status)) = reported else {
            cx.metrics.count(metrics::DROPPED_MESSAGES);
            return cx.accepted(admitted.request);
        };
        let status_update = PendingOperationStatus {
            request: Some(admitted.request),
            agent: operation.agent_id.clone(),
            framework: Some(framework.clone()),
            uuid: operation.uuid,
            status: status.clone(),
            ended: None,
        };
        self.forget_operation(cx, status_update);
    }
}

const UNREACHABLE: &str = "Reconciliation: Agent is unreachable";

/// Returns the framework's newest operation with this ID.
fn find<'a>(
    registry: &'a Registry,
    framework: &FrameworkId,
    agent: Option<&AgentId>,
    id: &str,
) -> Option<&'a Arc<Operation>> {
    let agents: Vec<_> = match agent {
        Some(agent) => registry.agent(agent).into_iter().collect(),
        None => registry.agents().collect(),
    };
    agents
        .into_iter()
        .flat_map(|agent| agent.operations.values())
        .filter(|operation| operation.id() == Some(id))
        .filter(|operation| operation.framework_id.as_ref() == Some(framework))
        .max_by_key(|operation| operation.uuid)
}

/// Returns the operation's status from the log, in a form that needs no acknowledgement.
fn latest_status(registry: &Registry, operation: &Operation) -> OperationStatus {
    let mut latest = OperationStatus {
        uuid: None,
        ..operation.status.clone().unwrap_or_default()
    };
    latest.operation_id.clone_from(&operation.info.id);
    latest.agent_id = Some(operation.agent_id.to_proto());
    latest.state = operation.state() as i32;
    let agent = registry.agent(&operation.agent_id);
    if agent.is_some_and(|agent| !agent.is_reachable()) {
        latest.state = OperationState::OperationUnreachable as i32;
        latest.message = Some(UNREACHABLE.to_owned());
    }
    latest
}
