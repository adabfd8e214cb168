//! Dispatches the operator API calls that modify state. Each group of calls has its own module.

pub(crate) mod caller;
pub(crate) mod drain;
mod gone;
mod maintenance;
pub(crate) mod quota;
pub(crate) mod resources;
pub(crate) mod weights;

use caprock_model::AgentId;
use caprock_proto::call::OperatorChange;
use caprock_proto::mesos::v1::offer::{Operation, operation};

use crate::context::StepContext;
use crate::metrics;
use crate::state::LeaderState;
use caller::OperatorCaller;

impl LeaderState {
    /// Handles an operator call. The reply is sent once the change is durable.
    pub(crate) fn operator(
        &mut self,
        cx: &mut StepContext<'_>,
        mut caller: OperatorCaller,
        change: Box<OperatorChange>,
    ) {
        use OperatorChange as C;

        caller.bind_to(&change);
        if let Some(reply) = self.answer_repeated(cx, &caller, &change) {
            cx.metrics.count(metrics::REPEATED_CALLS);
            return cx.reply(caller.request, reply);
        }
        if let Err(refusal) = self.proposals.admit_operator_call(cx, &change) {
            let reply = refusal.reply(cx);
            return cx.reply(caller.request, reply);
        }
        let mut operation = Operation::default();
        let (agent, kind) = match *change {
            C::Teardown(call) => {
                return self.operator_teardown(cx, caller, &call.framework_id.value);
            }
            C::UpdateQuota(call) => return self.update_quota(cx, caller, call),
            C::SetQuota(call) => return self.set_quota(cx, caller, &call.quota_request),
            C::RemoveQuota(call) => return self.remove_quota(cx, caller, call.role),
            C::UpdateWeights(call) => return self.update_weights(cx, caller, call.weight_infos),
            C::DrainAgent(call) => return self.drain_agent(cx, caller, &call),
            C::DeactivateAgent(call) => return self.deactivate_agent(cx, caller, &call.agent_id),
            C::ReactivateAgent(call) => return self.reactivate_agent(cx, caller, &call.agent_id),
            C::MarkAgentGone(call) => {
                return self.mark_agent_gone(cx, caller, &AgentId::from(&call.agent_id));
            }
            C::UpdateMaintenanceSchedule(call) => {
                return self.update_schedule(cx, caller, call);
            }
            C::StartMaintenance(call) => return self.start_maintenance(cx, caller, call.machines),
            C::StopMaintenance(call) => return self.stop_maintenance(cx, caller, call.machines),
            C::ReserveResources(call) => {
                let (source, resources) = (call.source, call.resources);
                operation.reserve = Some(operation::Reserve { source, resources });
                (call.agent_id, operation::Type::Reserve)
            }
            C::UnreserveResources(call) => {
                let resources = call.resources;
                operation.unreserve = Some(operation::Unreserve { resources });
                (call.agent_id, operation::Type::Unreserve)
            }
            C::CreateVolumes(call) => {
                let volumes = call.volumes;
                operation.create = Some(operation::Create { volumes });
                (call.agent_id, operation::Type::Create)
            }
            C::DestroyVolumes(call) => {
                let volumes = call.volumes;
                operation.destroy = Some(operation::Destroy { volumes });
                (call.agent_id, operation::Type::Destroy)
            }
            C::GrowVolume(call) => {
                let (volume, addition) = (call.volume, call.addition);
                operation.grow_volume = Some(operation::GrowVolume { volume, addition });
                (
                    call.agent_id.unwrap_or_default(),
                    operation::Type::GrowVolume,
                )
            }
            C::ShrinkVolume(call) => {
                let (volume, subtract) = (call.volume, call.subtract);
                operation.shrink_volume = Some(operation::ShrinkVolume { volume, subtract });
                (
                    call.agent_id.unwrap_or_default(),
                    operation::Type::ShrinkVolume,
                )
            }
        };
        operation.set_type(kind);
        self.operate(cx, caller, &agent, operation);
    }
}
