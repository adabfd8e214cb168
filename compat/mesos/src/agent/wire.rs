//! The messages between Mesos masters and agents, as far as Caprock uses them. Their v0 types
//! equal the v1 types on the wire. Those that executors also use are in `caprock-proto`.
//!
//! Incoming messages keep their parts as bytes, so that `decode` can check each part's required
//! fields and its decoded size.

use bytes::Bytes;
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::{
    AgentId, DrainConfig, ExecutorId, ExecutorInfo, FrameworkId, FrameworkInfo, TaskGroupInfo,
    TaskInfo, TaskStatus, Uuid,
};
use prost::Message;

/// A message for an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outgoing {
    /// The name of its type in the package `mesos.internal`.
    pub name: &'static str,
    pub body: Bytes,
}

impl Outgoing {
    pub(super) fn new(name: &'static str, body: &impl Message) -> Self {
        let body = body.encode_to_vec().into();
        Self { name, body }
    }
}

// ---- From agents ----

/// Mesos' `RegisterSlaveMessage`, with which a new agent registers.
#[derive(Clone, PartialEq, Message)]
pub struct Register {
    #[prost(bytes = "bytes", tag = "1")]
    pub info: Bytes,
    #[prost(string, tag = "2")]
    pub version: String,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub checkpointed_resources: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub capabilities: Vec<Bytes>,
    #[prost(bytes = "bytes", tag = "5")]
    pub resource_version: Bytes,
}

/// Mesos' `ReregisterSlaveMessage`, with which a known agent reregisters.
#[derive(Clone, PartialEq, Message)]
pub struct Reregister {
    #[prost(bytes = "bytes", tag = "2")]
    pub info: Bytes,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub tasks: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub executors: Vec<Bytes>,
    #[prost(string, tag = "6")]
    pub version: String,
    #[prost(bytes = "bytes", repeated, tag = "7")]
    pub checkpointed_resources: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "8")]
    pub frameworks: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "9")]
    pub capabilities: Vec<Bytes>,
}

/// Mesos' `UpdateSlaveMessage`, which an agent sends after each registration.
#[derive(Clone, PartialEq, Message)]
pub struct UpdateAgent {
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub oversubscribed_resources: Vec<Bytes>,
    #[prost(message, optional, tag = "6")]
    pub operations: Option<List>,
    #[prost(message, optional, tag = "8")]
    pub resource_providers: Option<List>,
}

/// A message whose only field is a list of messages.
#[derive(Clone, PartialEq, Message)]
pub struct List {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub items: Vec<Bytes>,
}

/// Mesos' `StatusUpdateMessage`, which reports the status of a task.
#[derive(Clone, PartialEq, Message)]
pub struct TaskUpdateMessage {
    #[prost(bytes = "bytes", tag = "1")]
    pub update: Bytes,
}

/// The field of `StatusUpdate` that only agents set.
#[derive(Clone, PartialEq, Message)]
pub struct LatestState {
    #[prost(int32, optional, tag = "7")]
    pub state: Option<i32>,
}

/// Mesos' `UpdateOperationStatusMessage`, which reports the status of an operation.
#[derive(Clone, PartialEq, Message)]
pub struct OperationUpdate {
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub framework_id: Option<Bytes>,
    #[prost(bytes = "bytes", tag = "3")]
    pub status: Bytes,
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub latest_status: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub operation_uuid: Option<Bytes>,
}

// ---- To agents ----

/// Mesos' `MasterSlaveConnection`, which holds the ping timeout.
#[derive(Clone, PartialEq, Message)]
pub struct Connection {
    #[prost(double, required, tag = "1")]
    pub total_ping_timeout_seconds: f64,
}

/// Mesos' `SlaveRegisteredMessage`, which accepts a registration.
#[derive(Clone, PartialEq, Message)]
pub struct Registered {
    #[prost(message, required, tag = "1")]
    pub agent_id: AgentId,
    #[prost(message, required, tag = "2")]
    pub connection: Connection,
}

/// Mesos' `SlaveReregisteredMessage`, which accepts a reregistration.
#[derive(Clone, PartialEq, Message)]
pub struct Reregistered {
    #[prost(message, required, tag = "1")]
    pub agent_id: AgentId,
    #[prost(message, repeated, tag = "2")]
    pub reconciliations: Vec<ReconcileTasks>,
    #[prost(message, required, tag = "3")]
    pub connection: Connection,
}

/// Mesos' `ReconcileTasksMessage`, which asks for the status of tasks.
#[derive(Clone, PartialEq, Message)]
pub struct ReconcileTasks {
    #[prost(message, required, tag = "1")]
    pub framework_id: FrameworkId,
    #[prost(message, repeated, tag = "2")]
    pub statuses: Vec<TaskStatus>,
    #[prost(message, optional, tag = "3")]
    pub framework: Option<FrameworkInfo>,
}

/// Mesos' `PingSlaveMessage`, which checks that the agent is alive.
#[derive(Clone, PartialEq, Message)]
pub struct Ping {
    #[prost(bool, required, tag = "1")]
    pub connected: bool,
}

/// Mesos' `ShutdownMessage`, which shuts the agent down.
#[derive(Clone, PartialEq, Message)]
pub struct Shutdown {
    #[prost(string, tag = "1")]
    pub message: String,
}

/// `RunTaskMessage`. Without a scheduler PID, executor messages go through the master.
#[derive(Clone, PartialEq, Message)]
pub struct RunTask {
    #[prost(message, required, tag = "2")]
    pub framework: FrameworkInfo,
    #[prost(message, required, tag = "4")]
    pub task: TaskInfo,
    #[prost(bool, required, tag = "6")]
    pub launch_executor: bool,
}

/// Mesos' `RunTaskGroupMessage`, which launches a task group.
#[derive(Clone, PartialEq, Message)]
pub struct RunTaskGroup {
    #[prost(message, required, tag = "1")]
    pub framework: FrameworkInfo,
    #[prost(message, required, tag = "2")]
    pub executor: ExecutorInfo,
    #[prost(message, required, tag = "3")]
    pub group: TaskGroupInfo,
    #[prost(bool, required, tag = "5")]
    pub launch_executor: bool,
}

/// Mesos' `ShutdownExecutorMessage`, which shuts an executor down.
#[derive(Clone, PartialEq, Message)]
pub struct ShutdownExecutor {
    #[prost(message, required, tag = "1")]
    pub executor_id: ExecutorId,
    #[prost(message, required, tag = "2")]
    pub framework_id: FrameworkId,
}

/// Mesos' `ShutdownFrameworkMessage`, which shuts down a framework's executors.
#[derive(Clone, PartialEq, Message)]
pub struct ShutdownFramework {
    #[prost(message, required, tag = "1")]
    pub framework_id: FrameworkId,
}

/// `UpdateFrameworkMessage`. It clears the scheduler PID that a Mesos master may have set.
#[derive(Clone, PartialEq, Message)]
pub struct UpdateFramework {
    #[prost(message, required, tag = "1")]
    pub framework_id: FrameworkId,
    #[prost(message, required, tag = "3")]
    pub framework: FrameworkInfo,
}

/// Mesos' `ApplyOperationMessage`, which applies an operation to the agent's resources.
#[derive(Clone, PartialEq, Message)]
pub struct ApplyOperation {
    #[prost(message, optional, tag = "1")]
    pub framework_id: Option<FrameworkId>,
    #[prost(message, required, tag = "2")]
    pub operation: Operation,
    #[prost(message, required, tag = "3")]
    pub operation_uuid: Uuid,
    #[prost(message, required, tag = "4")]
    pub resource_version: ResourceVersion,
}

/// Mesos' `ResourceVersionUUID`, which identifies a version of the agent's resources.
#[derive(Clone, PartialEq, Message)]
pub struct ResourceVersion {
    #[prost(message, required, tag = "2")]
    pub uuid: Uuid,
}

/// Mesos' `AcknowledgeOperationStatusMessage`, which acknowledges an operation's status.
#[derive(Clone, PartialEq, Message)]
pub struct AcknowledgeOperation {
    #[prost(message, required, tag = "1")]
    pub status_uuid: Uuid,
    #[prost(message, required, tag = "2")]
    pub operation_uuid: Uuid,
}

/// Mesos' `DrainSlaveMessage`, which starts a drain.
#[derive(Clone, PartialEq, Message)]
pub struct Drain {
    #[prost(message, required, tag = "1")]
    pub config: DrainConfig,
}
