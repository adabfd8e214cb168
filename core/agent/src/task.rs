//! A task on this agent, from its launch until its terminal update is acknowledged.

use std::sync::Arc;

use caprock_model::exit::Consumption;
use caprock_model::job_task::{JobTask, Transfers};
use caprock_model::task::is_terminal;
use caprock_model::{ContainerId, DurationMs, Millis};
use caprock_proto::caprock::checkpoint;
use caprock_proto::mesos::v1::{KillPolicy, NetworkInfo, TaskInfo, TaskState, TaskStatus};

use crate::results::Results;
use crate::sent_kills::SentKills;
use crate::sidecar_restarts::Restarts;

/// The maximum number of statuses kept per task, so that a flapping task cannot exhaust memory.
const MAX_STATUSES: usize = 50;

#[derive(Debug, Clone)]
pub(crate) struct Task {
    pub info: Arc<TaskInfo>,
    /// What the job runner states about the task, if it belongs to a job.
    pub job: Option<Box<JobTask>>,
    /// What it exchanges with the store, if it belongs to a job.
    pub transfers: Option<Box<Transfers>>,
    pub results: Results,
    pub launch_index: u64,
    /// The launch index of the task's group, or 0 for a task that was launched alone.
    pub group_index: u64,
    /// Whether the task has been sent to the executor.
    pub delivered: bool,
    /// The latest state, which may be ahead of the forwarded updates.
    pub state: TaskState,
    /// One status per state so far, without data.
    pub statuses: Vec<TaskStatus>,
    /// Set if the agent runs the task itself.
    pub process: Option<Process>,
    /// A KILL that arrived while the custom executor had no stream.
    pub held_kill: Option<Option<KillPolicy>>,
    pub sent_kills: SentKills,
    /// The longer time limit that it was given after its launch, or zero.
    pub extended_limit: DurationMs,
    /// Set if it is a sidecar that has failed.
    pub restarts: Option<Restarts>,
}

/// The process of a task that the agent runs itself.
#[derive(Debug, Clone)]
pub(crate) struct Process {
    pub container: ContainerId,
    /// The container of the pod's executor, for a task of a pod.
    pub parent: Option<ContainerId>,
    pub pid: Option<u32>,
    /// The container's networks and addresses. It is empty if the container uses the host network.
    pub networks: Vec<NetworkInfo>,
    pub started_at: Option<Millis>,
    pub kill: Option<Kill>,
    /// Whether it has been sent the signal that announces its time limit.
    pub is_warned: bool,
    /// The number of consecutive failed health checks.
    pub unhealthy: u32,
    /// What the process has used, once it has exited. Its terminal status stores this.
    pub used: Consumption,
    /// Whether it has exited before starting its job's command.
    pub prologue_failed: bool,
    /// Whether its machine went down under it, without having been shut down.
    pub machine_crashed: bool,
    /// The last signal from the operator API, with the principal who sent it.
    pub signalled: Option<(u8, String)>,
}

/// A kill in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Kill {
    pub at: Millis,
    pub grace: DurationMs,
    pub cause: KillCause,
}

/// The reason for killing a process, which determines the task's terminal state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KillCause {
    /// KILL, a shutdown, or the failure of another task of the group.
    Requested,
    /// `max_completion_time` has expired.
    CompletionTime,
    /// Too many failed health checks.
    Unhealthy,
}

impl Task {
    pub fn new(info: Arc<TaskInfo>, launch_index: u64, group_index: u64) -> Self {
        Self {
            info,
            job: None,
            transfers: None,
            results: Results::default(),
            launch_index,
            group_index,
            delivered: false,
            state: TaskState::TaskStaging,
            statuses: Vec::new(),
            process: None,
            held_kill: None,
            sent_kills: SentKills::default(),
            extended_limit: DurationMs::ZERO,
            restarts: None,
        }
    }

    pub fn is_terminal(&self) -> bool {
        is_terminal(self.state)
    }

    /// Returns whether its command may be running although no start was reported. The shell reports
    /// the start of a list's task only with its exit, or after 50 ms.
    pub fn may_run_unreported(&self) -> bool {
        self.job.as_ref().is_some_and(|it| it.list.is_some())
            && (self.process.as_ref()).is_some_and(|it| it.started_at.is_none())
    }

    pub fn time_limit(&self) -> Option<DurationMs> {
        let launched = DurationMs::from(self.info.max_completion_time.as_ref()?);
        Some(launched.max(self.extended_limit))
    }

    /// Returns the priority by which evictions are ordered, if the task of a job is preemptible.
    pub fn eviction_priority(&self) -> Option<i32> {
        self.job.as_ref()?.eviction_priority
    }

    /// Returns whether a drain stops this task after the agent's other tasks.
    pub fn drains_last(&self) -> bool {
        self.job.as_ref().is_some_and(|it| it.drains_last)
    }

    /// Returns why the health check fails, if it does.
    pub fn failed_check(&self) -> Option<&str> {
        let mut statuses = self.statuses.iter();
        let running = statuses.rfind(|it| it.state() == TaskState::TaskRunning)?;
        running
            .message
            .as_deref()
            .filter(|_| running.healthy != Some(true))
    }

    /// Records a new status (Mesos: Executor::updateTaskState in src/slave/slave.cpp).
    pub fn record(&mut self, status: &TaskStatus) {
        self.state = status.state();
        let mut kept = status.clone();
        kept.data = None;
        match self.statuses.last_mut() {
            Some(last) if last.state == kept.state => *last = kept,
            _ => self.statuses.push(kept),
        }
        if self.statuses.len() > MAX_STATUSES {
            self.statuses.remove(0);
        }
    }

    pub fn to_record(
        &self,
        framework_id: &str,
        executor_id: &str,
        paused: DurationMs,
    ) -> checkpoint::Task {
        checkpoint::Task {
            framework_id: framework_id.to_owned(),
            executor_id: executor_id.to_owned(),
            info: Some(self.info.as_ref().clone()),
            launch_index: self.launch_index,
            group_index: self.group_index,
            delivered: self.delivered,
            state: self.state as i32,
            statuses: self.statuses.clone(),
            process: self.process.as_ref().map(|it| it.to_record(paused)),
            extended_limit_ms: self.extended_limit.0,
            sent_kills: self.sent_kills.to_records(),
            restarts: self.restarts.as_ref().map(|it| it.to_record(paused)),
            results: self.has_results().then(|| self.results.to_record()),
        }
    }

    pub fn from_record(record: checkpoint::Task) -> Option<Self> {
        Some(Self {
            info: Arc::new(record.info?),
            job: None,
            transfers: None,
            results: record.results.map(Results::from_record).unwrap_or_default(),
            launch_index: record.launch_index,
            group_index: record.group_index,
            delivered: record.delivered,
            state: TaskState::try_from(record.state).ok()?,
            statuses: record.statuses,
            process: record.process.map(Process::from_record),
            held_kill: None,
            sent_kills: SentKills::from_records(record.sent_kills),
            extended_limit: DurationMs(record.extended_limit_ms),
            restarts: record.restarts.map(Restarts::from_record),
        })
    }
}

impl Process {
    pub fn new(container: ContainerId, parent: Option<ContainerId>) -> Self {
        Self {
            container,
            parent,
            pid: None,
            networks: Vec::new(),
            started_at: None,
            kill: None,
            is_warned: false,
            unhealthy: 0,
            used: Consumption::default(),
            prologue_failed: false,
            machine_crashed: false,
            signalled: None,
        }
    }

    fn to_record(&self, paused: DurationMs) -> checkpoint::Process {
        checkpoint::Process {
            container_id: self.container.to_string(),
            parent_container_id: self
                .parent
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
            pid: self.pid.unwrap_or_default(),
            started_at_ms: self.started_at.map_or(0, |at| (at + paused).0),
            is_warned: self.is_warned,
            kill: self.kill.map(|kill| checkpoint::Kill {
                at_ms: (kill.at + paused).0,
                grace_ms: kill.grace.0,
                cause: kill.cause.to_record() as i32,
            }),
        }
    }

    fn from_record(record: checkpoint::Process) -> Self {
        let kill = record.kill.map(|kill| Kill {
            at: Millis(kill.at_ms),
            grace: DurationMs(kill.grace_ms),
            cause: KillCause::from_record(kill.cause()),
        });
        let parent = record.parent_container_id;
        Self {
            container: record.container_id.into(),
            parent: (!parent.is_empty()).then(|| parent.into()),
            pid: Some(record.pid).filter(|pid| *pid != 0),
            networks: Vec::new(),
            started_at: Some(Millis(record.started_at_ms)).filter(|at| at.0 != 0),
            kill,
            is_warned: record.is_warned,
            unhealthy: 0,
            used: Consumption::default(),
            prologue_failed: false,
            machine_crashed: false,
            signalled: None,
        }
    }
}

impl KillCause {
    fn to_record(self) -> checkpoint::kill::Cause {
        match self {
            Self::Requested => checkpoint::kill::Cause::Requested,
            Self::CompletionTime => checkpoint::kill::Cause::CompletionTime,
            Self::Unhealthy => checkpoint::kill::Cause::Unhealthy,
        }
    }

    fn from_record(record: checkpoint::kill::Cause) -> Self {
        match record {
            checkpoint::kill::Cause::Requested => Self::Requested,
            checkpoint::kill::Cause::CompletionTime => Self::CompletionTime,
            checkpoint::kill::Cause::Unhealthy => Self::Unhealthy,
        }
    }
}
