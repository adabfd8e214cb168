//! Converts a Mesos agent's registration into the `Attach` message of a Caprock agent.

use std::collections::BTreeSet;

use caprock_model::operation::strip_volume;
use caprock_model::task::is_terminal;
use caprock_model::{AgentCapabilities, Resources};
use caprock_proto::caprock::session::{Attach, ReportedFramework, ReportedTask};
use caprock_proto::mesos::v1::resource::reservation_info;
use caprock_proto::mesos::v1::{
    AgentInfo, CommandInfo, ExecutorInfo, FrameworkInfo, Resource, Task, TaskInfo, TaskState,
    TaskStatus, agent_info,
};
use caprock_registry::MESOS_REGISTRATION;

/// A validated registration or reregistration.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    pub(crate) attach: Attach,
    /// The agent's resources with its reservations and volumes.
    pub(crate) total: Resources,
}

/// Why an agent's registration cannot be accepted.
#[derive(Debug, thiserror::Error)]
pub enum BadReport {
    #[error(
        "Mesos agent {version} lacks the capability {capability}; upgrade it to Mesos 1.8 or \
         newer, with the default --agent_features"
    )]
    Unsupported {
        version: String,
        capability: &'static str,
    },
    #[error("the agent reregisters without a valid ID")]
    NoId,
    #[error("invalid resources: {0}")]
    Resources(String),
}

/// The data that an agent reports, in Mesos' types.
#[derive(Debug, Default)]
pub(crate) struct Registration {
    pub info: AgentInfo,
    pub version: String,
    pub address: String,
    pub capabilities: Vec<agent_info::Capability>,
    /// Dynamic reservations and persistent volumes.
    pub checkpointed: Vec<Resource>,
    pub frameworks: Vec<FrameworkInfo>,
    pub executors: Vec<ExecutorInfo>,
    pub tasks: Vec<Task>,
}

impl Registration {
    /// Checks that the agent reports which operations it has applied, without which the leader
    /// could apply one twice, and that it understands the current format of resources.
    pub fn check_capabilities(&self) -> Result<(), BadReport> {
        let has = AgentCapabilities::from(&self.capabilities[..]);
        let required = [
            (has.multi_role, "MULTI_ROLE"),
            (has.reservation_refinement, "RESERVATION_REFINEMENT"),
            (has.resource_provider, "RESOURCE_PROVIDER"),
            (has.agent_operation_feedback, "AGENT_OPERATION_FEEDBACK"),
        ];
        match required.into_iter().find(|(is_present, _)| !is_present) {
            Some((_, capability)) => Err(BadReport::Unsupported {
                version: self.version.clone(),
                capability,
            }),
            None => Ok(()),
        }
    }

    /// Builds the report of an agent without an ID. `process` is random, and the same in every
    /// retry.
    pub fn first(mut self, process: &[u8]) -> Result<Report, BadReport> {
        self.info.id = None;
        let process = hex::encode(process);
        self.report(format!("{MESOS_REGISTRATION}new:{process}"))
    }

    /// Builds the report of an agent that has an ID.
    pub fn repeated(self) -> Result<Report, BadReport> {
        let id = self.id().ok_or(BadReport::NoId)?;
        let registration_id = format!("{MESOS_REGISTRATION}agent:{id}");
        self.report(registration_id)
    }

    pub fn id(&self) -> Option<&str> {
        let id = self.info.id.as_ref().map(|id| id.value.as_str());
        id.filter(|id| caprock_model::validate::id(id).is_ok())
    }

    pub fn report(mut self, registration_id: String) -> Result<Report, BadReport> {
        let described = parse(&self.info.resources)?;
        let total = with_checkpointed(&described, &self.checkpointed)?;
        self.info.resources = described.to_protos();
        for executor in &mut self.executors {
            executor.resources = parse(&executor.resources)?.to_protos();
        }
        let custom: BTreeSet<(&str, &str)> = self.executors.iter().filter_map(key_of).collect();
        let tasks = std::mem::take(&mut self.tasks).into_iter();
        let tasks = tasks.map(|task| reported(task, &custom));
        let tasks = tasks.collect::<Result<_, _>>()?;
        let frameworks = self.frameworks.into_iter();
        let attach = Attach {
            agent_id: self.info.id.clone().unwrap_or_default().value,
            info: Some(self.info),
            version: self.version,
            registration_id,
            address: self.address,
            frameworks: frameworks
                .map(|info| ReportedFramework { info: Some(info) })
                .collect(),
            tasks,
            executors: self.executors,
            capabilities: self.capabilities,
            checkpointed_resources: total.to_protos(),
            ..Attach::default()
        };
        Ok(Report { attach, total })
    }
}

impl Report {
    pub(super) fn is_first(&self) -> bool {
        self.attach.agent_id.is_empty()
    }
}

fn key_of(executor: &ExecutorInfo) -> Option<(&str, &str)> {
    let framework = executor.framework_id.as_ref()?;
    Some((&framework.value, &executor.executor_id.value))
}

fn parse(resources: &[Resource]) -> Result<Resources, BadReport> {
    Resources::from_protos(resources).map_err(|error| BadReport::Resources(error.to_string()))
}

/// Applies checkpointed reservations and volumes to an agent's resources, replacing the resources
/// that they were created from (Mesos: applyCheckpointedResources in
/// src/common/resources_utils.cpp).
fn with_checkpointed(
    described: &Resources,
    checkpointed: &[Resource],
) -> Result<Resources, BadReport> {
    let converted = parse(checkpointed)?.unallocated();
    let mut origins = converted.to_protos();
    for origin in &mut origins {
        strip_volume(origin);
        let reservations = &mut origin.reservations;
        reservations.retain(|it| it.r#type() == reservation_info::Type::Static);
    }
    let rest = described.unallocated().checked_sub(&parse(&origins)?);
    let rest = rest
        .ok_or_else(|| BadReport::Resources(format!("{converted} is not part of {described}")))?;
    Ok(rest + &converted)
}

/// Converts a task. A Mesos agent reports neither its command nor its data.
fn reported(task: Task, custom: &BTreeSet<(&str, &str)>) -> Result<ReportedTask, BadReport> {
    let (latest_status, sent_status) = statuses(&task);
    let command = CommandInfo {
        user: task.user,
        ..CommandInfo::default()
    };
    // The executor of a command task has the task's ID, and is not reported.
    let executor_id = task.executor_id.filter(|id| {
        id.value != task.task_id.value || custom.contains(&(&task.framework_id.value, &id.value))
    });
    let executor = executor_id.map(|executor_id| ExecutorInfo {
        executor_id,
        framework_id: Some(task.framework_id.clone()),
        command: Some(command.clone()),
        ..ExecutorInfo::default()
    });
    let info = TaskInfo {
        name: task.name,
        task_id: task.task_id,
        agent_id: task.agent_id,
        resources: parse(&task.resources)?.to_protos(),
        command: executor.is_none().then_some(command),
        executor,
        container: task.container,
        health_check: task.health_check,
        kill_policy: task.kill_policy,
        labels: task.labels,
        discovery: task.discovery,
        limits: task.limits,
        ..TaskInfo::default()
    };
    Ok(ReportedTask {
        info: Some(info),
        framework_id: task.framework_id.value,
        latest_status: Some(latest_status),
        sent_status,
        launch_index: 0,
    })
}

/// Returns a task's latest status, and the status that was last sent to its scheduler.
fn statuses(task: &Task) -> (TaskStatus, Option<TaskStatus>) {
    let status_in = |state: i32| {
        let known = task.statuses.iter().rfind(|status| status.state == state);
        let status = known.cloned().unwrap_or_else(|| TaskStatus {
            task_id: task.task_id.clone(),
            agent_id: Some(task.agent_id.clone()),
            state,
            ..TaskStatus::default()
        });
        TaskStatus {
            data: None,
            uuid: None,
            ..status
        }
    };
    let sent = match task.status_update_state {
        Some(state) => Some(TaskStatus {
            uuid: task.status_update_uuid.clone(),
            ..status_in(state)
        }),
        None if task.state() == TaskState::TaskStaging || is_terminal(task.state()) => None,
        // A restarted agent has forgotten what it sent before.
        None => Some(status_in(task.state)),
    };
    (status_in(task.state), sent)
}
