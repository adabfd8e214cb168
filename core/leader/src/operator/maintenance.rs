//! UPDATE_MAINTENANCE_SCHEDULE, START_MAINTENANCE and STOP_MAINTENANCE (Mesos:
//! src/master/http.cpp `_updateMaintenanceSchedule` and its neighbours).

use caprock_proto::caprock::registry::{
    StartMaintenance, StopMaintenance, UpdateMaintenanceSchedule, entry::Command,
};
use caprock_proto::mesos::v1::MachineId;
use caprock_proto::mesos::v1::maintenance::Schedule;
use caprock_proto::mesos::v1::master::call;
use caprock_registry::Rejection;

use crate::context::StepContext;
use crate::effect::Reply;
use crate::input::{ProposalId, RequestId};
use crate::operator::caller::OperatorCaller;
use crate::proposals::{Doubt, Pending, Verdict};
use crate::state::LeaderState;

impl LeaderState {
    pub(super) fn update_schedule(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        call: call::UpdateMaintenanceSchedule,
    ) {
        let call::UpdateMaintenanceSchedule { schedule, replaces } = call;
        if let Some(refusal) = replaces.and_then(|it| self.refuse_outdated_schedule(cx, &it)) {
            return cx.reply(caller.request, refusal);
        }
        let checked = cx.registry.maintenance().check_schedule(&schedule);
        let command = Command::UpdateMaintenanceSchedule(UpdateMaintenanceSchedule {
            schedule: Some(schedule),
        });
        self.propose_maintenance(cx, caller, checked, command);
    }

    /// Refuses a write that is based on another schedule than the one that it would replace. Only
    /// this leader writes, so the registry shows that schedule unless a change is still on its way.
    fn refuse_outdated_schedule(&self, cx: &StepContext<'_>, read: &Schedule) -> Option<Reply> {
        if self.proposals.doubts_maintenance() {
            // That change may be an earlier attempt of this call, which has to keep its key.
            let text = "The result of a change of the maintenance schedule is unknown; retry later";
            return Some(Reply::Unavailable(text.to_owned()));
        }
        let is_current =
            !self.proposals.changes_maintenance() && *cx.registry.maintenance().schedule == *read;
        let text = "The maintenance schedule has changed; read it again, and repeat the change";
        (!is_current).then(|| Reply::Conflict(text.to_owned()))
    }

    pub(super) fn start_maintenance(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        machines: Vec<MachineId>,
    ) {
        let checked = cx.registry.maintenance().check_start(&machines);
        let command = Command::StartMaintenance(StartMaintenance { machines });
        self.propose_maintenance(cx, caller, checked, command);
    }

    pub(super) fn stop_maintenance(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        machines: Vec<MachineId>,
    ) {
        let checked = cx.registry.maintenance().check_stop(&machines);
        let command = Command::StopMaintenance(StopMaintenance { machines });
        self.propose_maintenance(cx, caller, checked, command);
    }

    fn propose_maintenance(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        checked: Result<(), Rejection>,
        command: Command,
    ) {
        if let Err(rejection) = checked {
            return cx.reply(caller.request, Reply::BadRequest(rejection.to_string()));
        }
        let request = caller.request;
        self.proposals
            .propose_operator_call(cx, caller, command, Pending::Maintenance { request });
    }

    pub(crate) fn maintenance_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        request: RequestId,
        verdict: &Verdict,
    ) {
        match verdict {
            Verdict::Applied(_) => {
                cx.reply(request, Reply::Ok);
                self.windows.clear_machines();
                self.check_maintenance_schedule(cx);
                self.offer_handler().make_inverse_offers(cx);
            }
            Verdict::Rejected(rejection) => {
                cx.reply(request, Reply::BadRequest(rejection.to_string()));
            }
            Verdict::NotCommitted => cx.unavailable(request),
            Verdict::Unknown => {
                cx.unavailable(request);
                self.proposals.doubt(proposal, Doubt::Maintenance);
            }
        }
    }
}
