//! The effects that the agent asks the I/O shell to perform. They are performed in order, and those
//! after an [`Effect::Checkpoint`] only once it is on disk. [`take_early`] is the exception.

use caprock_model::job_task::Transfers;
use caprock_model::log_line::LogLine;
use caprock_model::owner::RunOwner;
use caprock_model::secrets::HasSecrets;
use caprock_model::task::is_terminal;
use caprock_model::{Confinement, ContainerId, DurationMs, Millis};
use caprock_proto::caprock::session::from_agent;
use caprock_proto::mesos::v1::{
    CheckInfo, CommandInfo, ContainerInfo, HealthCheck, Secret, executor,
};

use crate::checkpoint::Write;
use crate::container_resources::ContainerResources;
use crate::input::{ConnectionId, Input, LinkId, RequestId, TimerKey};
use crate::results::SaveSpec;
use crate::volumes::{Outcome, Step, VolumeMount, Work as VolumeWork};

/// The effects of one step.
pub type Effects = Vec<Effect>;

/// One effect. Messages are several kilobytes in size, so they are boxed to keep this enum small.
#[derive(Debug, Clone)]
pub enum Effect {
    /// Atomically and durably write these changes to the checkpoint store.
    Checkpoint(Vec<Write>),
    /// Send a message to one master.
    ToMaster {
        link: LinkId,
        message: Box<from_agent::Message>,
    },
    /// Also keep connections to these masters, given as `host:port`.
    FollowMasters(Vec<String>),
    /// Answer an executor's call. Each call is answered exactly once.
    Reply { request: RequestId, reply: Reply },
    /// Send an event on an executor's stream.
    Event {
        connection: ConnectionId,
        event: Box<executor::Event>,
    },
    /// Close an executor's stream after sending its queued events.
    Close(ConnectionId),
    /// Create the sandbox, fetch the URIs and start the process.
    Launch(Box<LaunchSpec>),
    /// Send a signal to every process in the container. After SIGTERM, the container exits only
    /// when all of them have exited.
    Signal {
        container: ContainerId,
        signal: Signal,
    },
    /// The container's executor was told to shut down. Once its own process exits, send SIGTERM to
    /// the others and let them run until [`Signal::Kill`].
    GiveGrace(ContainerId),
    /// Start the checks of a command task; results come back as CheckResult.
    StartChecks {
        container: ContainerId,
        check: Option<Box<CheckInfo>>,
        health: Option<Box<HealthCheck>>,
        style: crate::job_check::Style,
    },
    /// Stop a container's checks.
    StopChecks(ContainerId),
    /// Perform a step for a persistent volume, and answer with [`crate::Input::VolumeTended`].
    TendVolume(VolumeWork),
    /// Launch a container of the agent's own that needs this part of the machine, and answer with a
    /// reading of [`crate::conditions::Kind::LaunchesFailing`].
    ProbeLaunch(crate::launch_subject::Subject),
    /// A disk is so full that the agent is not offered. Delete what can be downloaded again and
    /// old sandboxes, and answer with [`crate::Input::DiskSurveyed`].
    FreeDiskSpace {
        /// The containers that were stopped to free their space. Their sandboxes go first.
        stopped: Vec<ContainerId>,
        /// The containers whose logs go last, as far as the disk still needs it.
        logs: Vec<ContainerId>,
    },
    /// Delete remaining sandboxes of terminated containers, if that ends the shortage.
    DeleteYoungSandboxes,
    /// Add these volumes to a running container.
    LinkVolumes {
        container: ContainerId,
        volumes: Vec<VolumeMount>,
    },
    /// Update a container's resources because the tasks of its executor or pod have changed.
    UpdateContainer {
        container: ContainerId,
        resources: ContainerResources,
    },
    /// Store the results and the logs of a task that has exited. Answer each attempt that has to be
    /// repeated with [`crate::Input::SavingDelayed`], and the last with [`crate::Input::Saved`].
    SaveResults(Box<SaveSpec>),
    /// Stop saving the results of the task in this container.
    StopSaving(ContainerId),
    /// Schedule the sandbox for garbage collection after the configured delay.
    CollectSandbox(ContainerId),
    /// Step again with [`crate::Input::Timer`] at this time. This replaces any pending timer with
    /// the same key.
    Wake { at: Millis, key: TimerKey },
    /// Write a message to the process log.
    Log(Box<LogLine>),
    /// Exit the process, either with an error message or after a graceful shutdown.
    Exit { error: Option<String> },
}

/// Removes the messages that may be sent once the checkpoint is written, while it is being synced:
/// the leading updates of tasks that have not ended. A power loss ends these tasks anyway, so it
/// cannot contradict them.
pub fn take_early(effects: &mut Effects) -> Effects {
    let mut is_leading = true;
    let is_early = |effect: &mut Effect| {
        let Effect::ToMaster { message, .. } = effect else {
            return false;
        };
        is_leading &= matches!(&**message, from_agent::Message::Update(update)
            if !is_terminal(update.latest_state())
                && update.status.as_ref().is_some_and(|it| !is_terminal(it.state())));
        is_leading
    };
    effects.extract_if(.., is_early).collect()
}

/// Removes the effects that must not be performed while checkpoints cannot be written, and returns
/// the inputs that answer them. Nothing may start that a restart would start again, and no change
/// of resources may be confirmed. Everything else continues, so that tasks can still be killed.
pub fn refuse_unrecorded(effects: &mut Effects, cause: &str) -> Vec<Input> {
    let mut answers = Vec::new();
    effects.retain(|effect| {
        match effect {
            Effect::Launch(spec) => {
                answers.extend(spec.is_job.then(|| Input::LaunchDelayed {
                    container: spec.container.clone(),
                    cause: cause.to_owned(),
                }));
                answers.push(Input::ContainerFailed {
                    container: spec.container.clone(),
                    message: cause.to_owned(),
                });
            }
            Effect::TendVolume(work) if work.step != Step::Check => {
                let outcome = Outcome::Failed(cause.to_owned());
                answers.push(Input::VolumeTended(work.clone(), outcome));
            }
            // The status is sent again until it is acknowledged.
            Effect::ToMaster { message, .. }
                if matches!(**message, from_agent::Message::OperationUpdate(_)) => {}
            _ => return true,
        }
        false
    });
    answers
}

/// A signal for a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// The signal with which a job wants its time limit announced. Only its main program gets it.
    Warn,
    Terminate,
    Kill,
}

/// Everything that the shell needs to start a container.
#[derive(Debug, Clone)]
pub struct LaunchSpec {
    pub container: ContainerId,
    pub framework_id: String,
    /// Whether the framework is the job runner.
    pub is_job: bool,
    /// Identifies the job, unless it is a service or the framework is not the job runner.
    pub batch_job: Option<String>,
    /// Whether the task is one of a list of short ones. Its launcher may then be reused, and its
    /// start is reported with its exit, or when it has run for 50 ms.
    pub is_short: bool,
    /// The workspace, the inputs and the results of a job's task. `command` does not repeat them.
    pub transfers: Option<Box<Transfers>>,
    pub executor_id: String,
    pub agent_id: String,
    /// Command of the executor, or of the task itself for a command task.
    pub command: CommandInfo,
    pub container_info: Option<ContainerInfo>,
    pub resources: ContainerResources,
    /// The user to run as. The I/O shell applies it only with `--switch-user`.
    pub user: Option<String>,
    /// The owner of the executor, which is stored with its sandbox.
    pub owner: Option<RunOwner>,
    pub confinement: Confinement,
    /// Whether the framework checkpoints, so that the container survives an agent restart.
    pub checkpoint: bool,
    pub allocation_role: Option<String>,
    pub is_command_task: bool,
    /// The time from SHUTDOWN until the container is killed, if it overrides the agent's default.
    pub shutdown_grace: Option<DurationMs>,
    /// How long the shell waits before it begins the launch. A signal cancels it meanwhile.
    pub pause: Option<DurationMs>,
    /// The task that the container runs, unless it is a custom executor's container.
    pub task_id: Option<String>,
    /// For a task in a pod, the container of the pod's executor, which has no process. Its sandbox
    /// is also created, and contains the task's sandbox as `containers/<container>` with the
    /// symlink `tasks/<task id>`.
    pub parent: Option<ContainerId>,
    /// The container's volumes.
    pub volumes: Vec<VolumeMount>,
    /// The volumes of the whole pod.
    pub pod_volumes: Vec<VolumeMount>,
    /// The container settings of the pod's executor.
    pub pod_container_info: Option<ContainerInfo>,
    /// The combined resources of all containers in the pod.
    pub pod_resources: ContainerResources,
}

impl HasSecrets for LaunchSpec {
    fn visit_secrets(&mut self, visit: &mut dyn FnMut(&mut Secret)) {
        self.command.visit_secrets(visit);
        self.container_info.visit_secrets(visit);
        self.pod_container_info.visit_secrets(visit);
    }
}

/// The answer to an executor's call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// Respond with 202 and no body.
    Accepted,
    /// Respond to SUBSCRIBE with 200 and the event stream of this connection.
    Stream(ConnectionId),
    /// Respond with 400 and this text.
    BadRequest(String),
    /// Respond with 403 and this text.
    Forbidden(String),
    /// Respond with 503 and this text.
    Unavailable(String),
}
