//! An executor on this agent: one run in one container, and the tasks that belong to it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use caprock_model::{
    Confinement, ContainerId, DurationMs, ExecutorId, FrameworkId, Millis, TaskId,
};
use caprock_proto::caprock::checkpoint;
use caprock_proto::mesos::v1::{
    ExecutorInfo, NetworkInfo, Resource, TaskState, task_status::Reason,
};

use crate::container_resources::ContainerResources;
use crate::input::{ConnectionId, Limitation};
use crate::task::Task;
use crate::view::{ExecutorKind, ExecutorState, TaskView};

/// The message of a task that a reboot has ended.
pub(crate) const REBOOTED: &str = "The agent's machine rebooted";

#[derive(Debug, Clone)]
pub(crate) struct Executor {
    pub id: ExecutorId,
    pub framework_id: FrameworkId,
    pub info: Arc<ExecutorInfo>,
    pub kind: ExecutorKind,
    pub state: ExecutorState,
    pub container: ContainerId,
    /// The agent ID in the sandbox path.
    pub agent_id: String,
    pub launched_at: Millis,
    /// The protections of all its containers, as decided for its first launch.
    pub confinement: Confinement,
    /// The number of containers whose images are being pulled.
    pub pulls: usize,
    pub pulled_at: Option<Millis>,
    pub pid: Option<u32>,
    /// The container's networks and addresses. It is empty if the container uses the host network.
    pub networks: Vec<NetworkInfo>,
    /// Whether any task has been delivered in this run.
    pub ever_delivered: bool,
    /// Why its container is being destroyed.
    pub termination: Option<Termination>,
    /// The sidecar for which the main task of an ordered pod is being killed, and how it failed. It
    /// is not checkpointed, so after an agent restart the task is reported as killed.
    pub sidecar_failure: Option<(TaskId, String)>,
    /// When a drain or an eviction no longer waits for the tasks of an ordered pod.
    pub stop_by: Option<Millis>,
    pub connection: Option<ConnectionId>,
    /// Whether the executor survived an agent restart and has not resubscribed yet.
    pub awaited: bool,
    /// When the container will be destroyed, if a shutdown was requested.
    pub destroy_at: Option<Millis>,
    /// Active tasks and unacknowledged terminal tasks.
    pub tasks: BTreeMap<TaskId, Task>,
    /// Tasks that wait for the executor to subscribe, in order of their launch.
    pub queue: Vec<TaskId>,
    pub completed: VecDeque<TaskView>,
    /// The container's resources, unless they must be summed again because `tasks` has changed.
    pub summed: Option<ContainerResources>,
}

/// The status for the tasks of a destroyed executor. Without one, they are FAILED with the reason
/// that the executor terminated.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Termination {
    /// The state before translation for frameworks that are not partition-aware.
    pub state: TaskState,
    pub reason: Reason,
    pub message: String,
    /// The container's usage of the resources whose limits it exceeded. The tasks are notified
    /// immediately, so this is not checkpointed.
    pub exceeded: Vec<Resource>,
}

impl Termination {
    pub fn limited(limitation: Limitation) -> Self {
        Self {
            state: TaskState::TaskFailed,
            reason: limitation.reason,
            message: limitation.message,
            exceeded: limitation.resources,
        }
    }

    /// The task has not failed, so its framework may run it again without counting an attempt.
    pub fn rebooted() -> Self {
        Self {
            state: TaskState::TaskGone,
            reason: Reason::AgentRestarted,
            message: REBOOTED.to_string(),
            exceeded: Vec::new(),
        }
    }

    /// The task was still waiting for its image, its files or evicted containers.
    pub fn restarted_before_start() -> Self {
        Self {
            message: "The agent restarted before the task had started".to_string(),
            ..Self::rebooted()
        }
    }

    /// The launcher of a list's task was killed too, before it had reported anything.
    pub fn restarted_without_launcher() -> Self {
        Self {
            message: "The agent restarted and found no result of the task, which may have run"
                .to_string(),
            ..Self::rebooted()
        }
    }

    pub fn launcher_killed() -> Self {
        let message = "The launcher process that supervised the command was killed, so the exit \
                       status is unknown";
        Self {
            message: message.to_string(),
            ..Self::executor_terminated()
        }
    }

    pub fn executor_terminated() -> Self {
        Self {
            state: TaskState::TaskFailed,
            reason: Reason::ExecutorTerminated,
            message: "Executor terminated".to_string(),
            exceeded: Vec::new(),
        }
    }
}

impl Executor {
    pub fn new(info: ExecutorInfo, framework_id: FrameworkId, kind: ExecutorKind) -> Self {
        Self {
            id: ExecutorId::from(&info.executor_id),
            framework_id,
            info: Arc::new(info),
            kind,
            state: ExecutorState::Registering,
            container: ContainerId::default(),
            agent_id: String::new(),
            launched_at: Millis::default(),
            confinement: Confinement::NONE,
            pulls: 0,
            pulled_at: None,
            pid: None,
            networks: Vec::new(),
            ever_delivered: false,
            termination: None,
            sidecar_failure: None,
            stop_by: None,
            connection: None,
            awaited: false,
            destroy_at: None,
            tasks: BTreeMap::new(),
            queue: Vec::new(),
            completed: VecDeque::new(),
            summed: None,
        }
    }

    pub fn is_custom(&self) -> bool {
        self.kind == ExecutorKind::Custom
    }

    /// Returns the executor's own time from SHUTDOWN until it is killed, if it specifies one.
    pub fn shutdown_grace(&self) -> Option<DurationMs> {
        let period = self.info.shutdown_grace_period.as_ref();
        period.map(DurationMs::from)
    }

    /// Returns whether the executor can still receive tasks.
    pub fn is_live(&self) -> bool {
        matches!(
            self.state,
            ExecutorState::Registering | ExecutorState::Running
        )
    }

    /// Returns the non-terminal tasks.
    pub fn live_tasks(&self) -> Vec<TaskId> {
        let live = self.tasks.iter().filter(|(_, task)| !task.is_terminal());
        live.map(|(id, _)| id.clone()).collect()
    }

    pub fn to_record(&self, paused: DurationMs) -> checkpoint::Run {
        checkpoint::Run {
            framework_id: self.framework_id.to_string(),
            info: Some(self.info.as_ref().clone()),
            kind: kind_to_record(self.kind) as i32,
            container_id: self.container.to_string(),
            launched_at_ms: (self.launched_at + paused).0,
            pid: self.pid.unwrap_or_default(),
            state: state_to_record(self.state) as i32,
            ever_delivered: self.ever_delivered,
            termination: self
                .termination
                .as_ref()
                .map(|termination| checkpoint::Termination {
                    state: termination.state as i32,
                    reason: termination.reason as i32,
                    message: termination.message.clone(),
                }),
            agent_id: self.agent_id.clone(),
            confinement: self.confinement.bits(),
        }
    }

    pub fn from_record(record: checkpoint::Run) -> Option<Self> {
        let kind = kind_from_record(record.kind());
        let state = state_from_record(record.state());
        let mut executor = Self::new(record.info?, record.framework_id.into(), kind);
        executor.state = state;
        executor.container = record.container_id.into();
        executor.agent_id = record.agent_id;
        executor.confinement = Confinement::from_bits(record.confinement);
        executor.launched_at = Millis(record.launched_at_ms);
        executor.pid = Some(record.pid).filter(|pid| *pid != 0);
        executor.ever_delivered = record.ever_delivered;
        executor.termination = record.termination.and_then(|termination| {
            Some(Termination {
                state: TaskState::try_from(termination.state).ok()?,
                reason: Reason::try_from(termination.reason).ok()?,
                message: termination.message,
                exceeded: Vec::new(),
            })
        });
        Some(executor)
    }
}

fn kind_to_record(kind: ExecutorKind) -> checkpoint::run::Kind {
    match kind {
        ExecutorKind::Command => checkpoint::run::Kind::Command,
        ExecutorKind::Custom => checkpoint::run::Kind::Custom,
        ExecutorKind::Pods => checkpoint::run::Kind::Pods,
    }
}

fn kind_from_record(kind: checkpoint::run::Kind) -> ExecutorKind {
    match kind {
        checkpoint::run::Kind::Command => ExecutorKind::Command,
        checkpoint::run::Kind::Custom => ExecutorKind::Custom,
        checkpoint::run::Kind::Pods => ExecutorKind::Pods,
    }
}

fn state_to_record(state: ExecutorState) -> checkpoint::run::State {
    match state {
        ExecutorState::Registering => checkpoint::run::State::Registering,
        ExecutorState::Running => checkpoint::run::State::Running,
        ExecutorState::Terminating => checkpoint::run::State::Terminating,
        ExecutorState::Terminated => checkpoint::run::State::Terminated,
    }
}

fn state_from_record(state: checkpoint::run::State) -> ExecutorState {
    match state {
        checkpoint::run::State::Registering => ExecutorState::Registering,
        checkpoint::run::State::Running => ExecutorState::Running,
        checkpoint::run::State::Terminating => ExecutorState::Terminating,
        checkpoint::run::State::Terminated => ExecutorState::Terminated,
    }
}
