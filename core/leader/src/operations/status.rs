//! Sends committed operations to agents, and handles their status updates (Mesos:
//! Master::updateOperationStatus).
//!
//! ```text
//!   log: pending ── ApplyOperation ──► agent
//!        recorded ◄─ OperationUpdate ─┘   ──► framework, if it gave the operation an id
//!        forgotten ◄─ acknowledgement ────────┘ (or at once, if nobody wants to know)
//!             └─────── AcknowledgeOperation ──► agent
//! ```
//!
//! The agent repeats its report until it is acknowledged, so the leader keeps no state for it.
//! Orders for pending operations are resent when the agent attaches.

use std::sync::Arc;

use caprock_model::log_line::LogLine;
use caprock_model::operation::conversion;
use caprock_model::{AgentId, FrameworkId, Resources};
use caprock_proto::caprock::registry::{AcknowledgeOperation, RecordOperation, entry::Command};
use caprock_proto::caprock::session::{Attach, OperationUpdate};
use caprock_proto::mesos::v1::offer::operation::Type;
use caprock_proto::mesos::v1::{OperationId, OperationState, OperationStatus};
use caprock_registry::{Agent, Operation, OperationUuid};
use prost::bytes::Bytes;

use crate::agents::Agents;
use crate::context::StepContext;
use crate::event;
use crate::faults::{self, Fault};
use crate::frameworks::event_streams::Sessions;
use crate::input::RequestId;
use crate::metrics::{self, Counters};
use crate::operations::OperationHandler;
use crate::orders;
use crate::proposals::{Pending, Verdict};

/// An agent's status or a framework's acknowledgement that is waiting to be committed.
#[derive(Debug)]
pub(crate) struct PendingOperationStatus {
    pub request: Option<RequestId>,
    pub agent: AgentId,
    pub framework: Option<FrameworkId>,
    pub uuid: OperationUuid,
    pub status: OperationStatus,
    /// The operation's type, if its terminal status is not in the log yet.
    pub ended: Option<Type>,
}

impl PendingOperationStatus {
    /// Counts the operation once its terminal status is in the log.
    fn count(&self, metrics: &mut Counters) {
        if let Some(kind) = self.ended {
            metrics.count_operation_end(kind, self.status.state());
        }
    }
}

/// Returns the UUID by which a status is acknowledged.
pub(crate) fn status_uuid(status: &OperationStatus) -> Option<&Bytes> {
    status.uuid.as_ref().map(|uuid| &uuid.value)
}

impl OperationHandler<'_> {
    /// Handles an agent's report that an operation has succeeded or failed.
    pub(crate) fn operation_update(
        &mut self,
        cx: &mut StepContext<'_>,
        agent: &AgentId,
        update: OperationUpdate,
    ) {
        cx.metrics.count(metrics::OPERATION_UPDATES);
        let uuid = OperationUuid::from_bytes(&update.operation_uuid);
        let status = update.latest_status.or(update.status);
        let (Some(uuid), Some(mut status)) = (uuid, status) else {
            return cx.metrics.count(metrics::DROPPED_MESSAGES);
        };
        status.agent_id.get_or_insert_with(|| agent.to_proto());
        let known = cx.registry.agent(agent);
        let Some(operation) = known.and_then(|known| known.operations.get(&uuid)) else {
            // The status was already acknowledged, but the agent has not received the
            // acknowledgement.
            return self.order_acknowledged(cx, agent, None, uuid, &status);
        };
        let listener = operation.framework_id.clone().filter(|framework| {
            operation.id().is_some() && cx.registry.framework(framework).is_some()
        });
        let status_update = PendingOperationStatus {
            request: None,
            agent: agent.clone(),
            framework: listener,
            uuid,
            status,
            ended: operation.is_pending().then(|| operation.info.r#type()),
        };
        let recorded = operation.status.as_ref().and_then(status_uuid);
        match &status_update.framework {
            None => self.forget_operation(cx, status_update),
            Some(framework) if recorded == status_uuid(&status_update.status) => {
                let event = event::operation_status(status_update.status);
                self.sessions.send(cx, framework, event);
            }
            Some(_) => {
                let command = RecordOperation {
                    agent_id: agent.to_string(),
                    operation_uuid: uuid.to_bytes(),
                    status: Some(status_update.status.clone()),
                };
                let pending = Pending::RecordOperation(Box::new(status_update));
                self.proposals
                    .propose(cx, Command::RecordOperation(command), pending);
            }
        }
    }

    /// Forwards a status to the framework once it is in the log.
    pub(crate) fn operation_recorded(
        &mut self,
        cx: &mut StepContext<'_>,
        status_update: &PendingOperationStatus,
        verdict: &Verdict,
    ) {
        // Otherwise the operation was removed in the meantime, or the agent will resend the status.
        if let (Verdict::Applied(_), Some(framework)) = (verdict, &status_update.framework) {
            status_update.count(cx.metrics);
            self.allocation.mark_dirty(cx, &status_update.agent);
            let event = event::operation_status(status_update.status.clone());
            self.sessions.send(cx, framework, event);
        }
    }

    /// Removes an operation whose status no longer needs to be delivered.
    pub(crate) fn forget_operation(
        &mut self,
        cx: &mut StepContext<'_>,
        status_update: PendingOperationStatus,
    ) {
        let command = AcknowledgeOperation {
            agent_id: status_update.agent.to_string(),
            operation_uuid: status_update.uuid.to_bytes(),
            status: Some(status_update.status.clone()),
        };
        let pending = Pending::AcknowledgeOperation(Box::new(status_update));
        self.proposals
            .propose(cx, Command::AcknowledgeOperation(command), pending);
    }

    pub(crate) fn operation_forgotten(
        &mut self,
        cx: &mut StepContext<'_>,
        status_update: &PendingOperationStatus,
        verdict: &Verdict,
    ) {
        let PendingOperationStatus {
            request,
            agent,
            framework,
            uuid,
            status,
            ..
        } = status_update;
        if let Verdict::NotCommitted | Verdict::Unknown = verdict {
            if let Some(request) = request {
                cx.unavailable(*request);
            }
            return;
        }
        // Otherwise it was already removed and counted.
        if let Verdict::Applied(_) = verdict {
            status_update.count(cx.metrics);
        }
        if let Some(request) = request {
            cx.accepted(*request);
        }
        self.allocation.mark_dirty(cx, agent);
        self.order_acknowledged(cx, agent, framework.as_ref(), *uuid, status);
    }

    /// Tells the agent that it may forget the operation.
    fn order_acknowledged(
        &self,
        cx: &mut StepContext<'_>,
        agent: &AgentId,
        framework: Option<&FrameworkId>,
        uuid: OperationUuid,
        status: &OperationStatus,
    ) {
        if let Some(status_uuid) = status_uuid(status) {
            let status_uuid = status_uuid.clone();
            orders::acknowledge_operation(cx, self.agents, agent, framework, uuid, status_uuid);
        }
    }
}

/// Resends, in log order, all operations that the agent has not reported on. The agent deduplicates
/// them by UUID.
pub(crate) fn apply_pending_operations(cx: &mut StepContext<'_>, agents: &Agents, agent: &AgentId) {
    let Some(known) = cx.registry.agent(agent) else {
        return;
    };
    if faults::is(Fault::ForgetOperations) {
        return;
    }
    for operation in known.operations.values().filter(|one| one.is_pending()) {
        orders::apply_operation(cx, agents, operation);
    }
}

/// Warns if an attached agent's resources differ from the log, other than by operations that it has
/// missed.
pub(crate) fn compare_resources(cx: &mut StepContext<'_>, agent: &AgentId, attach: &Attach) {
    let Some(known) = cx.registry.agent(agent) else {
        return;
    };
    if let Some(found) = expected_of(known, attach)
        && found != known.total
    {
        cx.log(
            LogLine::warn("agent resources differ from the log")
                .agent(agent)
                .detail(format!("agent: {found}; log: {}", known.total)),
        );
    }
}

/// Reports the operations of an agent that is unreachable or gone (Mesos:
/// Master::sendBulkOperationFeedback).
pub(crate) fn report_operations<'a>(
    cx: &mut StepContext<'_>,
    sessions: &Sessions,
    operations: impl Iterator<Item = &'a Arc<Operation>>,
    state: OperationState,
    message: &str,
) {
    for operation in operations {
        let (Some(framework), Some(id)) = (&operation.framework_id, operation.id()) else {
            continue;
        };
        let status = OperationStatus {
            operation_id: Some(OperationId {
                value: id.to_owned(),
            }),
            state: state as i32,
            message: Some(message.to_owned()),
            agent_id: Some(operation.agent_id.to_proto()),
            ..OperationStatus::default()
        };
        sessions.send(cx, framework, event::operation_status(status));
    }
}

/// Counts a committed operation.
pub(crate) fn count_operation(cx: &mut StepContext<'_>, kind: Type) {
    cx.metrics.count(match kind {
        Type::Reserve => "caprock/operations/reserve",
        Type::Unreserve => "caprock/operations/unreserve",
        Type::Create => "caprock/operations/create",
        Type::Destroy => "caprock/operations/destroy",
        Type::GrowVolume => "caprock/operations/grow_volume",
        Type::ShrinkVolume => "caprock/operations/shrink_volume",
        Type::Unknown | Type::Launch | Type::LaunchGroup | Type::CreateDisk | Type::DestroyDisk => {
            return;
        }
    });
}

/// Returns the resources that the agent will have after applying the operations that it missed, or
/// `None` if it does not report them.
pub(crate) fn expected_of(known: &Agent, attach: &Attach) -> Option<Resources> {
    let reported = match attach.checkpointed_resources.is_empty() {
        true => &attach.info.as_ref()?.resources,
        false => &attach.checkpointed_resources,
    };
    let mut expected = Resources::from_protos(reported).ok()?.unallocated();
    let missed = known.operations.values().filter(|operation| {
        let uuid = operation.uuid.to_bytes();
        operation.is_pending() && !attach.applied_operations.contains(&uuid)
    });
    for operation in missed {
        let conversion = conversion(&operation.info).ok()?.unallocated();
        expected = conversion.apply(&expected)?;
    }
    Some(expected)
}
