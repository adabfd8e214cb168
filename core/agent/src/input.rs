//! The inputs that the I/O shell passes to the agent. Nothing else can affect it.

use caprock_model::exit::Consumption;
use caprock_model::{ContainerId, ExecutorId, FrameworkId, Millis, TaskId};
use caprock_proto::caprock::session::FromMaster;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{NetworkInfo, Resource, TaskStatus, executor};

/// Identifies the connection to one master by its position in `--masters`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId(pub u32);

/// One event stream of an executor (one accepted SUBSCRIBE request).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// An executor call that waits for a [`crate::Effect::Reply`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// The purpose of a timer that the agent requested.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimerKey {
    /// Resend the oldest unacknowledged status update of a task.
    RetryUpdate {
        framework: FrameworkId,
        task: String,
    },
    /// The deadline for a new executor to subscribe or a command to start.
    Registration(ContainerId),
    /// The deadline for executors to resubscribe after an agent restart.
    Reregistration,
    /// Destroy a container whose shutdown grace period has expired.
    Destroy(ContainerId),
    /// Send SIGKILL to a command task whose grace period after SIGTERM has expired.
    EscalateKill(ContainerId),
    /// The `max_completion_time` of a command task has expired.
    MaxCompletion(ContainerId),
    /// Announce to the task of a job that its time limit is near.
    Warning(ContainerId),
    /// Check on the tasks that a drain stops last.
    DrainLast,
    /// Check on evicted containers, and on those that wait for them.
    Eviction,
    /// The deadline for the next message from the leader.
    MasterSilence,
    /// Send HEARTBEAT on an executor's stream.
    ExecutorHeartbeat(ConnectionId),
    /// Retry an Attach that the leader has not answered.
    Attach,
    /// The deadline for executors to exit while the agent is shutting down.
    Retirement,
    /// Resend the status of an operation that is not acknowledged.
    RetryOperation(Vec<u8>),
    /// Try again the volumes that are not usable.
    Volumes,
    /// Repeat the probes of launches that have failed.
    LaunchProbe,
    /// The list that begins with this task may start no further one.
    List(FrameworkId, TaskId),
    /// Send the statuses of lists that are held back.
    ListReport,
}

/// One input of [`crate::Agent::step`].
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "moved few times; most are the large ones"
)]
pub enum Input {
    /// The shell has read the checkpoints and probed the processes. This is the first input after
    /// every start.
    Start(crate::recovery::Recovered),
    /// A session stream to a master has opened. Its first message will be a `Standing`.
    LinkUp(LinkId),
    /// A session stream to a master has closed.
    LinkDown(LinkId),
    /// The shell has failed for some seconds to open a session at this address, or has succeeded
    /// after such a failure.
    MasterTried { address: String, is_reached: bool },
    /// A master has proved its role, and announced that it leads this cluster at this address.
    Invited { cluster_id: String, address: String },
    /// A message arrived from a master.
    Master { link: LinkId, message: FromMaster },
    /// An executor's SUBSCRIBE call, already authenticated. The shell responds with a stream only
    /// after [`crate::Reply::Stream`].
    Subscribe {
        request: RequestId,
        connection: ConnectionId,
        framework_id: FrameworkId,
        executor_id: ExecutorId,
        subscribe: executor::call::Subscribe,
    },
    /// Any other executor call, decoded and with its required fields present.
    Call {
        request: RequestId,
        call: executor::Call,
    },
    /// The executor's stream ended.
    ConnectionClosed(ConnectionId),
    /// The KILL event for this task is on its executor's stream.
    KillSent(ConnectionId, TaskId),
    /// A container's images, or the downloads of its job, are being pulled. Its registration
    /// timeout restarts when the pull finishes.
    PullBegan(ContainerId),
    /// The image pull has succeeded or failed.
    PullEnded(ContainerId),
    /// The shell gives up the launch of a job's task, because the agent lacks something. The
    /// command has not run, and `ContainerFailed` follows.
    LaunchDelayed {
        container: ContainerId,
        cause: String,
    },
    /// The shell has killed the command of a list's task, because it could not supervise it. The
    /// command may have run, and `ContainerFailed` follows.
    LaunchAborted {
        container: ContainerId,
        cause: String,
    },
    /// The URIs have been fetched and the process is running.
    ContainerStarted {
        container: ContainerId,
        pid: u32,
        /// The container's networks and addresses. It is empty if the container uses the host
        /// network.
        networks: Vec<NetworkInfo>,
    },
    /// The container failed to start or was killed first. The task's status prefixes the message
    /// with `Failed to launch container: `. No exit input follows.
    ContainerFailed {
        container: ContainerId,
        message: String,
    },
    /// A caller of the operator API is about to signal a container, or all containers of a pod.
    ContainerSignalled {
        container: ContainerId,
        signal: u8,
        /// It is empty without authentication.
        principal: String,
    },
    /// The process exited. `wait_status` is the raw wait(2) status, or `None` if it is unknown.
    ContainerExited {
        container: ContainerId,
        wait_status: Option<i32>,
        /// The resource limit for which the container was killed, if any.
        limitation: Option<Limitation>,
        used: Consumption,
        /// Whether the sandbox has the mark of a job's failed prologue.
        prologue_failed: bool,
    },
    /// An attempt to store the results of this container's task has met an obstacle, and will be
    /// repeated. Without an obstacle, the saving takes a while but makes progress.
    SavingDelayed {
        container: ContainerId,
        obstacle: Option<String>,
    },
    /// The shell has finished a [`crate::Effect::SaveResults`].
    Saved {
        container: ContainerId,
        outcome: crate::SaveOutcome,
    },
    /// A check of a task that the agent runs itself produced a result that needs a status update.
    /// Only `reason`, `message`, `healthy` and `check_status` are used. The agent fills in the
    /// rest, and kills a task after `consecutive_failures` unhealthy results.
    CheckResult {
        container: ContainerId,
        status: TaskStatus,
    },
    /// The shell has measured the machine, as it does every few seconds.
    Measured(Vec<crate::conditions::Reading>),
    /// The shell has measured the containers of the running executors.
    UsageMeasured(Vec<crate::ContainerUsage>),
    /// The shell has measured who uses the disk before it is short, as a baseline.
    DiskMeasured(Vec<crate::shortage::Shortage>),
    /// The shell has freed disk space, and has then measured that disk.
    DiskSurveyed(Vec<crate::shortage::Shortage>),
    /// Process IDs are short, and the shell has counted those of each container.
    ProcessesCounted(crate::shortage::Shortage),
    /// The shell has found that the agent is not set up for these features.
    FeaturesChecked(Vec<caprock_proto::caprock::session::MissingFeature>),
    /// The shell has read `--acls`.
    AclsRead {
        /// Whether the file has neither `role_bindings` nor `permissive`.
        is_undecided: bool,
    },
    /// The machine's GPUs have changed, for example because their driver has been loaded.
    GpusFound(crate::gpus::Offer),
    /// The shell has listed the directories of persistent volumes in the work directory.
    VolumesFound(Vec<crate::Volume>),
    /// The shell has performed a step for a persistent volume.
    VolumeTended(crate::VolumeWork, crate::VolumeOutcome),
    /// A launch has failed or hangs, possibly because of this part of the machine.
    LaunchSuspect(crate::launch_subject::Subject),
    /// A timer that was set with [`crate::Effect::Wake`] has fired.
    Timer(TimerKey),
    /// The agent received SIGUSR1, so it kills its executors, unregisters and exits.
    Retire,
}

/// Describes a container that was killed for exceeding a resource limit.
#[derive(Debug, Clone, PartialEq)]
pub struct Limitation {
    pub reason: Reason,
    pub message: String,
    /// The container's usage of that resource.
    pub resources: Vec<Resource>,
}

/// The running time and the entropy that the I/O shell supplies with each step.
#[derive(Debug, Clone, Copy)]
pub struct Moment {
    pub now: Millis,
    /// Random number of this step; ids are derived from it and a counter.
    pub entropy: u128,
}
