//! The agent's state as readers see it: a copy that the shell takes between steps, for
//! `/state`, the GET_* calls and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_model::owner::RunOwner;
use caprock_model::secrets::redacted;
use caprock_model::{AgentId, ContainerId, ExecutorId, FrameworkId, Millis, Resources, TaskId};
use caprock_proto::mesos::v1::agent::response::get_containers::Container;
use caprock_proto::mesos::v1::agent::response::{
    GetContainers, GetExecutors, GetFrameworks, GetTasks, get_executors, get_frameworks,
};
use caprock_proto::mesos::v1::{
    AgentInfo, ContainerStatus, ExecutorInfo, FrameworkInfo, NetworkInfo, Operation, Task,
    TaskInfo, TaskState, TaskStatus,
};

use crate::drain::Drain;
use crate::input::LinkId;
use crate::volumes::{Volume, mounts_of};

/// A copy of the agent's state.
#[derive(Debug, Clone)]
pub struct AgentView {
    /// The agent's ID, or `None` until a leader has admitted it.
    pub agent_id: Option<AgentId>,
    /// The agent's info, including its ID once it has one.
    pub info: AgentInfo,
    pub cluster_id: String,
    pub phase: Phase,
    /// The highest term that the agent has accepted in the highest epoch.
    pub highest_term: u64,
    pub highest_epoch: u64,
    /// The leader that the agent is attached to.
    pub attached: Option<AttachedView>,
    pub started_at: Millis,
    pub recovered_at: Option<Millis>,
    /// Live frameworks, by id.
    pub frameworks: Vec<FrameworkView>,
    /// Completed frameworks, oldest first.
    pub completed_frameworks: Vec<FrameworkView>,
    pub operations: Vec<Operation>,
    /// The drain in progress, if any.
    pub drain: Option<Drain>,
    /// Total resources with the changes that operations made.
    pub total: Resources,
    /// The resources used by active tasks and executors, in allocated form.
    pub used: Resources,
    /// Counters and gauges by metric name, such as `slave/tasks_running`.
    pub metrics: BTreeMap<&'static str, f64>,
}

/// The phase of the agent's life cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Before [`crate::Input::Start`].
    Starting,
    /// Waiting for executors to resubscribe after a restart.
    Recovering,
    Ready,
    /// Killing all tasks before exiting.
    Retiring,
    Ended,
}

/// The leader that the agent is attached to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachedView {
    pub link: LinkId,
    pub term: u64,
    pub master_id: String,
    pub since: Millis,
}

/// A framework on this agent.
#[derive(Debug, Clone)]
pub struct FrameworkView {
    pub id: FrameworkId,
    pub info: Arc<FrameworkInfo>,
    pub executors: Vec<ExecutorView>,
    /// Completed executors, oldest first.
    pub completed_executors: Vec<ExecutorView>,
}

/// A running or completed executor.
#[derive(Debug, Clone)]
pub struct ExecutorView {
    pub id: ExecutorId,
    pub framework_id: FrameworkId,
    pub info: Arc<ExecutorInfo>,
    /// `None` for the executor of a job of which no task is known.
    pub owner: Option<RunOwner>,
    pub kind: ExecutorKind,
    pub state: ExecutorState,
    /// Whether the agent has evicted it.
    pub is_evicted: bool,
    pub container: ContainerId,
    pub pid: Option<u32>,
    /// The container's networks and addresses. It is empty if the container uses the host network.
    pub networks: Vec<NetworkInfo>,
    /// The resources of the executor and its active tasks.
    pub resources: Resources,
    /// Tasks that are waiting for the executor to subscribe.
    pub queued_tasks: Vec<TaskView>,
    /// Active tasks that have been delivered.
    pub launched_tasks: Vec<TaskView>,
    /// Terminal tasks with unacknowledged updates.
    pub terminated_tasks: Vec<TaskView>,
    /// Completed tasks, oldest first.
    pub completed_tasks: Vec<TaskView>,
}

/// The way in which an executor's tasks are run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExecutorKind {
    /// The agent runs a single task itself. The executor has the task's ID.
    Command,
    /// A process supplied by the framework runs the tasks.
    Custom,
    /// The agent runs task groups itself, with each task in a container nested in the executor's.
    Pods,
}

/// The life cycle state of an executor (Mesos: Executor::State in src/slave/slave.hpp).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExecutorState {
    /// The container is being launched, and its tasks are queued.
    Registering,
    Running,
    /// The executor was told to shut down, or its container is being destroyed.
    Terminating,
    /// The container has exited, but some updates are not acknowledged yet.
    Terminated,
}

/// A snapshot of one task's state.
#[derive(Debug, Clone)]
pub struct TaskView {
    pub id: TaskId,
    pub framework_id: FrameworkId,
    pub executor_id: ExecutorId,
    pub info: Arc<TaskInfo>,
    pub state: TaskState,
    /// The latest status for each state so far, without its data.
    pub statuses: Vec<TaskStatus>,
    /// The update that waits for its acknowledgement.
    pub in_flight: Option<(TaskState, bytes::Bytes)>,
    /// The task's own container, if it is not the executor's.
    pub container: Option<ContainerId>,
    pub pid: Option<u32>,
    /// The task's networks, in the same form as its executor's.
    pub networks: Vec<NetworkInfo>,
    pub user: Option<String>,
    /// Whether this is a command task, whose executor is hidden from some readers.
    pub is_command_task: bool,
}

impl TaskView {
    /// Converts the task to its operator API form.
    pub fn to_proto(&self) -> Task {
        let info = &self.info;
        Task {
            name: info.name.clone(),
            task_id: info.task_id.clone(),
            framework_id: self.framework_id.to_proto(),
            executor_id: (!self.is_command_task).then(|| self.executor_id.to_proto()),
            agent_id: info.agent_id.clone(),
            state: self.state as i32,
            resources: info.resources.clone(),
            statuses: self.statuses.clone(),
            status_update_state: self.in_flight.as_ref().map(|(state, _)| *state as i32),
            status_update_uuid: self.in_flight.as_ref().map(|(_, uuid)| uuid.clone()),
            labels: info.labels.clone(),
            discovery: info.discovery.clone(),
            container: redacted(&info.container),
            health_check: redacted(&info.health_check),
            kill_policy: info.kill_policy,
            user: self.user.clone(),
            limits: info.limits.clone(),
        }
    }
}

impl ExecutorView {
    /// Iterates over the executor's tasks in all states.
    pub fn tasks(&self) -> impl Iterator<Item = &TaskView> {
        let live = self.queued_tasks.iter().chain(&self.launched_tasks);
        live.chain(&self.terminated_tasks)
            .chain(&self.completed_tasks)
    }

    /// Returns the persistent volumes of the executor and its tasks.
    pub fn volumes(&self) -> Vec<Volume> {
        let of_tasks = self.tasks().map(|task| &task.info.resources);
        let all = of_tasks.chain([&self.info.resources]);
        let mounts = all.flat_map(|resources| mounts_of(resources));
        mounts.map(|mount| mount.volume).collect()
    }
}

impl ExecutorView {
    /// Returns the containers that have processes: its own, or those of a pod's tasks.
    pub fn parts(&self) -> Vec<ContainerId> {
        let tasks = self.launched_tasks.iter();
        match self.kind {
            ExecutorKind::Pods => tasks.filter_map(|task| task.container.clone()).collect(),
            ExecutorKind::Command | ExecutorKind::Custom => vec![self.container.clone()],
        }
    }
}

impl AgentView {
    fn all_frameworks(&self) -> impl Iterator<Item = &FrameworkView> {
        self.completed_frameworks.iter().chain(&self.frameworks)
    }

    fn live_executors(&self) -> impl Iterator<Item = &ExecutorView> {
        self.frameworks
            .iter()
            .flat_map(|framework| &framework.executors)
    }

    fn completed_executors(&self) -> impl Iterator<Item = &ExecutorView> {
        let of_live = self
            .frameworks
            .iter()
            .flat_map(|framework| &framework.completed_executors);
        let of_completed = self.completed_frameworks.iter().flat_map(|framework| {
            framework
                .completed_executors
                .iter()
                .chain(&framework.executors)
        });
        of_completed.chain(of_live)
    }

    /// Builds the response to GET_TASKS.
    pub fn get_tasks(&self) -> GetTasks {
        let mut tasks = GetTasks::default();
        for executor in self.live_executors().chain(self.completed_executors()) {
            let add = |to: &mut Vec<Task>, from: &[TaskView]| {
                to.extend(from.iter().map(TaskView::to_proto));
            };
            add(&mut tasks.queued_tasks, &executor.queued_tasks);
            add(&mut tasks.launched_tasks, &executor.launched_tasks);
            add(&mut tasks.terminated_tasks, &executor.terminated_tasks);
            add(&mut tasks.completed_tasks, &executor.completed_tasks);
        }
        tasks
    }

    /// Builds the response to GET_EXECUTORS.
    pub fn get_executors(&self) -> GetExecutors {
        let wire = |executor: &ExecutorView| get_executors::Executor {
            executor_info: redacted(&*executor.info),
        };
        GetExecutors {
            executors: self.live_executors().map(wire).collect(),
            completed_executors: self.completed_executors().map(wire).collect(),
        }
    }

    /// Builds the response to GET_FRAMEWORKS.
    pub fn get_frameworks(&self) -> GetFrameworks {
        let wire = |framework: &FrameworkView| get_frameworks::Framework {
            framework_info: framework.info.as_ref().clone(),
        };
        GetFrameworks {
            frameworks: self.frameworks.iter().map(wire).collect(),
            completed_frameworks: self.completed_frameworks.iter().map(wire).collect(),
        }
    }

    /// Builds the response to GET_CONTAINERS without resource statistics, which the shell measures.
    pub fn get_containers(&self, show_nested: bool) -> GetContainers {
        let mut containers = Vec::new();
        for executor in self.live_executors() {
            if executor.state == ExecutorState::Terminated {
                continue;
            }
            containers.push(executor_container(executor));
            if show_nested {
                containers.extend(nested_containers(executor));
            }
        }
        GetContainers { containers }
    }

    /// Iterates over all known executor runs, with later runs after earlier ones.
    pub fn runs(&self) -> impl Iterator<Item = &ExecutorView> {
        self.all_frameworks().flat_map(|framework| {
            let completed = framework.completed_executors.iter();
            completed.chain(&framework.executors)
        })
    }

    /// Returns the executor that runs in this container, or that ran in it.
    pub fn executor_of(&self, container: &ContainerId) -> Option<&ExecutorView> {
        self.runs().find(|run| run.container == *container)
    }
}

fn executor_container(executor: &ExecutorView) -> Container {
    let container_id = executor.container.to_proto();
    Container {
        framework_id: Some(executor.framework_id.to_proto()),
        executor_id: Some(executor.id.to_proto()),
        executor_name: executor.info.name.clone(),
        container_status: Some(ContainerStatus {
            container_id: Some(container_id.clone()),
            executor_pid: executor.pid,
            network_infos: executor.networks.clone(),
            ..ContainerStatus::default()
        }),
        container_id,
        resource_statistics: None,
    }
}

fn nested_containers(executor: &ExecutorView) -> impl Iterator<Item = Container> {
    executor.launched_tasks.iter().filter_map(|task| {
        let container_id = caprock_proto::mesos::v1::ContainerId {
            value: task.container.as_ref()?.to_string(),
            parent: Some(Box::new(executor.container.to_proto())),
        };
        Some(Container {
            framework_id: None,
            executor_id: None,
            executor_name: None,
            container_status: Some(ContainerStatus {
                container_id: Some(container_id.clone()),
                executor_pid: task.pid,
                network_infos: task.networks.clone(),
                ..ContainerStatus::default()
            }),
            container_id,
            resource_statistics: None,
        })
    })
}
