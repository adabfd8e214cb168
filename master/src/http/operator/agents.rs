//! Authorizes calls about agents, machines and the maintenance schedule. The leader then checks
//! whether the call can be carried out.

use caprock_http::{Reply, reply};
use caprock_proto::mesos::v1::master::{Call, call, response};
use http::StatusCode;

use super::asker::Asker;
use super::{Context, answer as respond, of_type};
use crate::context::Master;
use crate::driver::Answer;
use crate::http::answer;
use crate::reads;

/// Handles a call that changes agents or machines.
pub(super) async fn handle(context: &Context<'_>, call: Box<Call>) -> Reply {
    submit(context.master, context.asker(), call).await
}

/// Authorizes a call and submits it to the leader.
pub async fn submit(master: &Master, asker: Asker<'_>, call: Box<Call>) -> Reply {
    if !master.acls.may_manage_agents(asker.principal, &call) {
        return reply::empty(StatusCode::FORBIDDEN);
    }
    match asker.ask(master, call).await {
        Answer::Reply(verdict) => answer::reply(verdict),
        Answer::Stream(_) => reply::status_line(StatusCode::INTERNAL_SERVER_ERROR),
    }
}

/// Returns whether the principal may read the schedule, or the status.
pub fn may_read(master: &Master, principal: Option<&str>, kind: call::Type) -> bool {
    let call = Call {
        r#type: Some(kind as i32),
        ..Call::default()
    };
    master.acls.may_manage_agents(principal, &call)
}

/// Handles GET_MAINTENANCE_SCHEDULE. A principal that may see no machines gets an empty schedule.
pub(super) fn schedule(context: &Context<'_>) -> Reply {
    let (master, principal) = (context.master, context.principal.as_deref());
    let shown = may_read(master, principal, call::Type::GetMaintenanceSchedule);
    let schedule = reads::maintenance_schedule(&master.published, shown);
    let mut found = of_type(response::Type::GetMaintenanceSchedule);
    found.get_maintenance_schedule = Some(response::GetMaintenanceSchedule { schedule });
    respond(context, &found)
}

/// Handles GET_MAINTENANCE_STATUS.
pub(super) fn status(context: &Context<'_>) -> Reply {
    let (master, principal) = (context.master, context.principal.as_deref());
    let shown = may_read(master, principal, call::Type::GetMaintenanceStatus);
    let status = reads::maintenance_status(&master.published, shown);
    let mut found = of_type(response::Type::GetMaintenanceStatus);
    found.get_maintenance_status = Some(response::GetMaintenanceStatus { status });
    respond(context, &found)
}
