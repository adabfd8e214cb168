//! Builds the messages for a Mesos agent that need no state.

use std::collections::BTreeMap;

use caprock_proto::caprock::session::{
    Acknowledge, Drain, FrameworkMessage, Kill, Launch, LaunchGroup, ShutdownExecutor,
    TaskReference,
};
use caprock_proto::mesos::internal as v0;
use caprock_proto::mesos::v1::framework_info::{Capability, capability};
use caprock_proto::mesos::v1::{FrameworkInfo, TaskState, TaskStatus};

use super::operations::is_mesos_uuid;
use super::wire::{self, Outgoing};

/// Builds a ping. With `connected` unset, a registered agent looks up its master again and
/// reregisters. Agents accept pings from any sender.
pub fn ping(connected: bool) -> Outgoing {
    Outgoing::new("PingSlaveMessage", &wire::Ping { connected })
}

fn connection(ping_timeout_ms: u32) -> wire::Connection {
    // The agent truncates the timeout to whole seconds.
    wire::Connection {
        total_ping_timeout_seconds: f64::from(ping_timeout_ms.div_ceil(1_000).max(1)),
    }
}

pub(super) fn registered(agent: &str, ping_timeout_ms: u32) -> Outgoing {
    let message = wire::Registered {
        agent_id: agent.into(),
        connection: connection(ping_timeout_ms),
    };
    Outgoing::new("SlaveRegisteredMessage", &message)
}

/// Accepts a reregistration. The agent sends a terminal update for each of `missing` that it does
/// not have, and it does so even if it is already registered.
pub(super) fn reregistered(
    agent: &str,
    ping_timeout_ms: u32,
    missing: &[TaskReference],
) -> Outgoing {
    let mut by_framework = BTreeMap::new();
    for task in missing {
        let reconcile = by_framework.entry(&task.framework_id);
        let reconcile = reconcile.or_insert_with(|| wire::ReconcileTasks {
            framework_id: task.framework_id.as_str().into(),
            statuses: Vec::new(),
            framework: task.partition_aware.then(partition_aware),
        });
        reconcile.statuses.push(TaskStatus {
            task_id: task.task_id.as_str().into(),
            state: TaskState::TaskStaging.into(),
            ..TaskStatus::default()
        });
    }
    let message = wire::Reregistered {
        agent_id: agent.into(),
        reconciliations: by_framework.into_values().collect(),
        connection: connection(ping_timeout_ms),
    };
    Outgoing::new("SlaveReregisteredMessage", &message)
}

fn partition_aware() -> FrameworkInfo {
    FrameworkInfo {
        capabilities: vec![Capability {
            r#type: Some(capability::Type::PartitionAware.into()),
        }],
        ..FrameworkInfo::default()
    }
}

pub(super) fn shutdown(message: String) -> Outgoing {
    Outgoing::new("ShutdownMessage", &wire::Shutdown { message })
}

pub(super) fn launch(launch: Launch) -> Option<Outgoing> {
    let (framework, mut task) = (launch.framework?, launch.task?);
    if let Some(executor) = &mut task.executor {
        executor.framework_id.clone_from(&framework.id);
    }
    let message = wire::RunTask {
        framework,
        task,
        launch_executor: launch.new_executor,
    };
    Some(Outgoing::new("RunTaskMessage", &message))
}

pub(super) fn launch_group(launch: LaunchGroup) -> Option<Outgoing> {
    let (framework, mut executor) = (launch.framework?, launch.executor?);
    executor.framework_id.clone_from(&framework.id);
    let message = wire::RunTaskGroup {
        framework,
        executor,
        group: launch.group?,
        launch_executor: launch.new_executor,
    };
    Some(Outgoing::new("RunTaskGroupMessage", &message))
}

pub(super) fn kill(kill: &Kill) -> Outgoing {
    let message = v0::KillTaskMessage {
        framework_id: kill.framework_id.as_str().into(),
        task_id: kill.task_id.as_str().into(),
        kill_policy: kill.kill_policy,
    };
    Outgoing::new("KillTaskMessage", &message)
}

pub(super) fn acknowledge(agent: &str, order: Acknowledge) -> Option<Outgoing> {
    let message = v0::StatusUpdateAcknowledgementMessage {
        agent_id: agent.into(),
        framework_id: order.framework_id.as_str().into(),
        task_id: order.task_id.as_str().into(),
        uuid: Some(order.uuid).filter(|uuid| is_mesos_uuid(uuid))?,
    };
    Some(Outgoing::new(
        "StatusUpdateAcknowledgementMessage",
        &message,
    ))
}

pub(super) fn shut_down_executor(order: &ShutdownExecutor) -> Outgoing {
    let message = wire::ShutdownExecutor {
        executor_id: order.executor_id.as_str().into(),
        framework_id: order.framework_id.as_str().into(),
    };
    Outgoing::new("ShutdownExecutorMessage", &message)
}

pub(super) fn shut_down_framework(framework: &str) -> Outgoing {
    let framework_id = framework.into();
    let message = wire::ShutdownFramework { framework_id };
    Outgoing::new("ShutdownFrameworkMessage", &message)
}

pub(super) fn message(agent: &str, order: FrameworkMessage) -> Outgoing {
    let message = v0::ExecutorToFrameworkMessage {
        agent_id: agent.into(),
        framework_id: order.framework_id.as_str().into(),
        executor_id: order.executor_id.as_str().into(),
        data: order.data,
    };
    Outgoing::new("FrameworkToExecutorMessage", &message)
}

/// Builds a framework update, which also makes the agent resend its unacknowledged status updates.
pub(super) fn update_framework(framework: FrameworkInfo) -> Option<Outgoing> {
    let message = wire::UpdateFramework {
        framework_id: framework.id.clone()?,
        framework,
    };
    Some(Outgoing::new("UpdateFrameworkMessage", &message))
}

pub(super) fn drain(drain: &Drain) -> Outgoing {
    let config = drain.config.unwrap_or_default();
    Outgoing::new("DrainSlaveMessage", &wire::Drain { config })
}
