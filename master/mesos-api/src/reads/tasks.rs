//! Tasks as GET_TASKS shows them.

use std::sync::Arc;

use caprock_master_access::reads::{
    Snapshot, completed_tasks, live_tasks, shown_state, unreachable_tasks,
};
use caprock_model::secrets::redacted;
use caprock_proto::mesos::v1;
use caprock_registry::{PackedStatus, Task};

use super::fields::Fields;

/// Writes the tasks of all frameworks, including removed ones.
pub(super) fn write(out: &mut Fields<'_, '_>, snapshot: &Snapshot) {
    let shown = |it: &Arc<Task>| task(it);
    out.list(("tasks", 2), live_tasks(snapshot).map(shown));
    out.list(
        ("unreachable_tasks", 5),
        unreachable_tasks(snapshot).map(shown),
    );
    out.list(("completed_tasks", 3), completed_tasks(snapshot).map(shown));
}

/// Converts one task to its GET_TASKS form.
pub fn task(task: &Task) -> v1::Task {
    let info = task.info.without_resources();
    let command = info.command.as_ref();
    let executor_command = info
        .executor
        .as_ref()
        .and_then(|executor| executor.command.as_ref());
    v1::Task {
        name: info.name,
        task_id: task.id.to_proto(),
        framework_id: task.framework_id.to_proto(),
        executor_id: (!task.is_command).then(|| task.executor_id.to_proto()),
        agent_id: task.agent_id.to_proto(),
        state: shown_state(task) as i32,
        resources: task.resources.to_protos_for_endpoints(),
        statuses: task.statuses.iter().map(PackedStatus::whole).collect(),
        status_update_state: (!task.statuses.is_empty()).then_some(task.state as i32),
        status_update_uuid: (!task.status_uuid.is_empty()).then(|| task.status_uuid.clone()),
        labels: info.labels,
        discovery: info.discovery,
        container: redacted(&info.container),
        health_check: redacted(&info.health_check),
        kill_policy: info.kill_policy,
        user: command
            .or(executor_command)
            .and_then(|command| command.user.clone()),
        limits: info.limits,
    }
}
