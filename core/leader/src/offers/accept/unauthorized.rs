//! Removes the tasks whose user the ACLs forbid from an ACCEPT, before any other validation (Mesos:
//! Master::accept authorizes before Master::_accept).

use std::collections::BTreeMap;

use caprock_model::{Millis, TaskId};
use caprock_proto::mesos::v1::offer::{Operation, operation::Type};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{TaskInfo, TaskState, TaskStatus};

use super::launch::rejection;
use super::tasks_of;

/// Removes the unauthorized tasks from the operations and returns their statuses. A task group is
/// removed as a whole.
pub(super) fn take_out(
    now: Millis,
    operations: &mut Vec<Operation>,
    denied: &BTreeMap<TaskId, String>,
) -> Vec<TaskStatus> {
    let mut statuses = Vec::new();
    let why = |task: &TaskInfo| denied.get(task.task_id.value.as_str());
    let state = TaskState::TaskError;
    operations.retain_mut(|operation| match operation.r#type() {
        Type::Launch => {
            let tasks = operation
                .launch
                .iter_mut()
                .map(|launch| &mut launch.task_infos);
            for tasks in tasks {
                tasks.retain(|task| {
                    let reason = Reason::TaskUnauthorized;
                    let status = why(task).map(|text| rejection(now, task, state, reason, text));
                    let allowed = status.is_none();
                    statuses.extend(status);
                    allowed
                });
            }
            true
        }
        Type::LaunchGroup => {
            let tasks = tasks_of(operation);
            let Some(text) = tasks.iter().find_map(why) else {
                return true;
            };
            let reason = Reason::TaskGroupUnauthorized;
            let all = tasks.iter();
            statuses.extend(all.map(|task| rejection(now, task, state, reason, text)));
            false
        }
        _ => true,
    });
    statuses
}
