//! Task states, and the executor that a `TaskInfo` implies.

use caprock_proto::mesos::v1::container_info::{self, MesosInfo};
use caprock_proto::mesos::v1::{ContainerInfo, ExecutorInfo, Image, TaskInfo, TaskState, image};

use crate::capabilities::Capabilities;
use crate::ids::ExecutorId;
use crate::resources::{ResourceError, Resources};

/// Longer stop delays are shortened to this, so that a drain can finish in time.
pub const STOP_DELAY_MAX: crate::DurationMs = crate::DurationMs::from_secs(2 * 60);

/// Returns whether a task state is final (Mesos: isTerminalState in src/common/protobuf_utils.cpp).
/// UNREACHABLE and UNKNOWN are not terminal.
pub fn is_terminal(state: TaskState) -> bool {
    match state {
        TaskState::TaskFinished
        | TaskState::TaskFailed
        | TaskState::TaskKilled
        | TaskState::TaskError
        | TaskState::TaskLost
        | TaskState::TaskDropped
        | TaskState::TaskGone
        | TaskState::TaskGoneByOperator => true,
        TaskState::TaskStaging
        | TaskState::TaskStarting
        | TaskState::TaskRunning
        | TaskState::TaskKilling
        | TaskState::TaskUnreachable
        | TaskState::TaskUnknown => false,
    }
}

/// Returns whether a task may move from one state to another. No order is enforced among the states
/// that executors report. Terminal states are final, except that a task that was LOST or
/// UNREACHABLE with its agent may take any state that the returning agent reports.
pub fn may_follow(from: TaskState, to: TaskState) -> bool {
    let reportable = !matches!(to, TaskState::TaskUnknown);
    match from {
        TaskState::TaskLost => reportable,
        _ if is_terminal(from) => {
            // Agent loss is also reported for unacknowledged terminal tasks.
            from == to || matches!(to, TaskState::TaskGoneByOperator)
        }
        _ => reportable && (to != TaskState::TaskStaging || from == to),
    }
}

/// Returns the state to report to a framework. Without PARTITION_AWARE, every state that means the
/// task is absent becomes LOST.
pub fn state_for(capabilities: Capabilities, state: TaskState) -> TaskState {
    if capabilities.partition_aware {
        return state;
    }
    match state {
        TaskState::TaskDropped
        | TaskState::TaskUnreachable
        | TaskState::TaskGone
        | TaskState::TaskGoneByOperator
        | TaskState::TaskUnknown => TaskState::TaskLost,
        other => other,
    }
}

/// Returns the executor that a task runs under: its own, or for a command task the built-in one,
/// which carries the ID of the task.
pub fn executor_id_of(task: &TaskInfo) -> ExecutorId {
    match &task.executor {
        Some(executor) => ExecutorId::from(&executor.executor_id),
        None => ExecutorId::from(task.task_id.value.as_str()),
    }
}

/// Returns whether the built-in command executor runs the task.
pub fn is_command_task(task: &TaskInfo) -> bool {
    task.executor.is_none()
}

/// Returns the resources that a launch needs: the task's, plus the executor's if it is new on the
/// agent.
pub fn resources_of_launch(
    task: &TaskInfo,
    new_executor: Option<&ExecutorInfo>,
) -> Result<Resources, ResourceError> {
    let mut resources = Resources::from_protos(&task.resources)?;
    if let Some(executor) = new_executor {
        resources += &Resources::from_protos(&executor.resources)?;
    }
    Ok(resources)
}

/// Builds a `ContainerInfo` that specifies only an image.
pub fn container_of(image: &str) -> ContainerInfo {
    let docker = image::Docker {
        name: image.to_owned(),
        ..image::Docker::default()
    };
    let image = Image {
        r#type: image::Type::Docker as i32,
        docker: Some(docker),
        ..Image::default()
    };
    ContainerInfo {
        r#type: container_info::Type::Mesos as i32,
        mesos: Some(MesosInfo { image: Some(image) }),
        ..ContainerInfo::default()
    }
}

/// Returns the value of a task's label.
pub fn label_of<'a>(info: &'a TaskInfo, key: &str) -> Option<&'a str> {
    let mut labels = info.labels.iter().flat_map(|labels| &labels.labels);
    Some(labels.find(|label| label.key == key)?.value())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [TaskState; 14] = [
        TaskState::TaskStaging,
        TaskState::TaskStarting,
        TaskState::TaskRunning,
        TaskState::TaskKilling,
        TaskState::TaskFinished,
        TaskState::TaskFailed,
        TaskState::TaskKilled,
        TaskState::TaskError,
        TaskState::TaskLost,
        TaskState::TaskDropped,
        TaskState::TaskUnreachable,
        TaskState::TaskGone,
        TaskState::TaskGoneByOperator,
        TaskState::TaskUnknown,
    ];

    #[test]
    fn eight_states_are_terminal() {
        assert_eq!(ALL.iter().filter(|state| is_terminal(**state)).count(), 8);
        assert!(!is_terminal(TaskState::TaskUnreachable));
        assert!(is_terminal(TaskState::TaskLost));
    }

    #[test]
    fn terminal_states_are_final() {
        use TaskState::*;

        assert!(may_follow(TaskStaging, TaskRunning));
        assert!(
            may_follow(TaskRunning, TaskStarting),
            "executors may report in any order"
        );
        assert!(may_follow(TaskRunning, TaskUnreachable));
        assert!(may_follow(TaskUnreachable, TaskRunning));
        assert!(may_follow(TaskLost, TaskRunning), "the agent came back");
        assert!(may_follow(TaskFinished, TaskGoneByOperator));
        assert!(!may_follow(TaskFinished, TaskRunning));
        assert!(!may_follow(TaskFailed, TaskKilled));
        assert!(!may_follow(TaskRunning, TaskStaging));
        for state in ALL {
            assert!(!may_follow(state, TaskUnknown), "{state:?}");
        }
    }

    #[test]
    fn absent_tasks_are_reported_as_lost_without_partition_awareness() {
        let aware = Capabilities {
            partition_aware: true,
            ..Default::default()
        };
        for state in ALL {
            assert_eq!(state_for(aware, state), state);
        }
        let lost: Vec<_> = ALL
            .into_iter()
            .filter(|state| state_for(Capabilities::default(), *state) != *state)
            .collect();
        assert_eq!(
            lost,
            [
                TaskState::TaskDropped,
                TaskState::TaskUnreachable,
                TaskState::TaskGone,
                TaskState::TaskGoneByOperator,
                TaskState::TaskUnknown,
            ]
        );
    }

    #[test]
    fn launch_includes_the_resources_of_a_new_executor() {
        let protos = |text: &str| Resources::parse(text, "*").unwrap().to_protos();
        let executor = ExecutorInfo {
            executor_id: ExecutorId::from("e").to_proto(),
            resources: protos("cpus:0.1;mem:32"),
            ..Default::default()
        };
        let mut task = TaskInfo {
            task_id: crate::TaskId::from("t").to_proto(),
            resources: protos("cpus:1"),
            ..Default::default()
        };
        assert_eq!(executor_id_of(&task), "t");
        assert!(is_command_task(&task));
        task.executor = Some(executor);
        assert_eq!(executor_id_of(&task), "e");
        assert!(!is_command_task(&task));
        let of = |executor| resources_of_launch(&task, executor).unwrap();
        assert_eq!(of(None), Resources::parse("cpus:1", "*").unwrap());
        assert_eq!(
            of(task.executor.as_ref()),
            Resources::parse("cpus:1.1;mem:32", "*").unwrap()
        );
    }
}
