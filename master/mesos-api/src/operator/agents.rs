//! Reads the maintenance schedule and the status of machines.

use caprock_auth::acl::Action;
use caprock_http::Reply;
use caprock_proto::mesos::v1::master::response;

use super::{Context, answer as respond, of_type};
use crate::reads;

/// Handles GET_MAINTENANCE_SCHEDULE. A principal that may see no machines gets an empty schedule.
pub(super) fn schedule(context: &Context<'_>) -> Reply {
    let (api, caller) = (context.api, &context.caller);
    let shown = caller.allows(Action::GetMaintenanceSchedules, None);
    let schedule = reads::maintenance_schedule(&api.published, shown);
    let mut found = of_type(response::Type::GetMaintenanceSchedule);
    found.get_maintenance_schedule = Some(response::GetMaintenanceSchedule { schedule });
    respond(context, &found)
}

/// Handles GET_MAINTENANCE_STATUS.
pub(super) fn status(context: &Context<'_>) -> Reply {
    let (api, caller) = (context.api, &context.caller);
    let shown = caller.allows(Action::GetMaintenanceStatuses, None);
    let status = reads::maintenance_status(&api.published, shown);
    let mut found = of_type(response::Type::GetMaintenanceStatus);
    found.get_maintenance_status = Some(response::GetMaintenanceStatus { status });
    respond(context, &found)
}
