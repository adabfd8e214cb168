//! Task statuses that the master generates itself. They have no UUID and are never acknowledged.

use caprock_model::{AgentId, ExecutorId, Millis, TaskId};
use caprock_proto::mesos::v1::task_status::{Reason, Source};
use caprock_proto::mesos::v1::{TaskState, TaskStatus};
use caprock_registry::Task;

/// The variable fields of a status that the master generates.
pub(crate) struct MasterStatus<'a> {
    pub task: &'a TaskId,
    /// Absent only in answers about a task that was named without its agent.
    pub agent: Option<&'a AgentId>,
    pub executor: Option<&'a ExecutorId>,
    pub state: TaskState,
    pub reason: Reason,
    pub message: String,
}

/// Returns the master's status for a known task. Schedulers replace their stored status with it, so
/// it repeats the health, the check and the addresses that the agent has reported.
pub(crate) fn status_of(
    task: &Task,
    state: TaskState,
    reason: Reason,
    message: &str,
    now: Millis,
) -> TaskStatus {
    let status = MasterStatus {
        task: &task.id,
        agent: Some(&task.agent_id),
        executor: Some(&task.executor_id),
        state,
        reason,
        message: message.to_owned(),
    }
    .at(now);
    // The last status of a task that has returned may be the one that marked it unreachable.
    let in_state = task.statuses.iter().find(|it| it.state == state as i32);
    let Some(reported) = in_state.or(task.statuses.last()) else {
        return status;
    };
    let reported = reported.whole();
    TaskStatus {
        healthy: reported.healthy,
        check_status: reported.check_status,
        container_status: reported.container_status,
        ..status
    }
}

impl MasterStatus<'_> {
    pub fn at(self, now: Millis) -> TaskStatus {
        TaskStatus {
            task_id: self.task.to_proto(),
            state: self.state as i32,
            message: Some(self.message),
            source: Some(Source::Master as i32),
            reason: Some(self.reason as i32),
            agent_id: self.agent.map(AgentId::to_proto),
            executor_id: self.executor.map(ExecutorId::to_proto),
            timestamp: Some(now.seconds_f64()),
            ..TaskStatus::default()
        }
    }
}
