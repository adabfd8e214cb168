//! The data that the shell supplies at startup: the checkpoint records and the state of their
//! containers. [`containers_in`] tells the shell which containers to probe.

mod load;
mod reconfigure;
mod start;
mod stops;

use bytes::Bytes;
use caprock_model::exit::Consumption;
use caprock_model::{ContainerId, ExecutorId, FrameworkId, TaskId};
use caprock_proto::caprock::checkpoint::record::Record;
use caprock_proto::mesos::v1::{AgentInfo, NetworkInfo};

use crate::checkpoint::{DecodeError, decode};
use crate::input::Limitation;

pub(crate) use load::Loaded;
pub use stops::{Stop, stops_in};

/// The argument of [`crate::Input::Start`].
#[derive(Debug, Clone, Default)]
pub struct Recovered {
    /// Everything in the checkpoint store, in order of the keys.
    pub records: Vec<(Bytes, Bytes)>,
    /// The state of each container that [`containers_in`] returns for these records.
    pub containers: Vec<ContainerProbe>,
    /// Whether the machine has rebooted since the last checkpoint.
    pub rebooted: bool,
}

/// The result of probing a container from before the restart. If it is alive, the shell later
/// reports [`crate::Input::ContainerExited`] as for any other container.
#[derive(Debug, Clone, PartialEq)]
pub struct ContainerProbe {
    pub container: ContainerId,
    pub alive: bool,
    pub pid: Option<u32>,
    /// The raw wait(2) status of an exited container, if its launcher recorded one.
    pub wait_status: Option<i32>,
    /// Whether the launcher received SIGTERM before the container exited.
    pub was_signalled: bool,
    /// The resource limit for which an exited container was killed, if known.
    pub limitation: Option<Limitation>,
    /// What an exited container has used.
    pub used: Consumption,
    /// As in [`crate::Input::ContainerExited`].
    pub prologue_failed: bool,
    /// The networks of a running container, as in [`crate::Input::ContainerStarted`].
    pub networks: Vec<NetworkInfo>,
}

/// A container that the records mention and that may have a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredContainer {
    pub container: ContainerId,
    /// The container of the pod's executor, for a task of a pod.
    pub parent: Option<ContainerId>,
    pub agent_id: String,
    pub framework_id: FrameworkId,
    pub executor_id: ExecutorId,
    /// The task that the container runs, unless it is a custom executor's container.
    pub task_id: Option<TaskId>,
    /// The process ID, or `None` if the agent had not yet learned that the process started.
    pub pid: Option<u32>,
}

/// Returns the ID under which the agent was admitted, if the records have one.
pub fn agent_id_in(records: &[(Bytes, Bytes)]) -> Result<Option<String>, DecodeError> {
    for (_, value) in records {
        if let Record::Identity(identity) = decode(value)? {
            return Ok(Some(identity.agent_id).filter(|id| !id.is_empty()));
        }
    }
    Ok(None)
}

/// Returns the agent's description at its last start, if the records have one.
pub fn info_in(records: &[(Bytes, Bytes)]) -> Option<AgentInfo> {
    records.iter().find_map(|(_, value)| match decode(value) {
        Ok(Record::Identity(identity)) => identity.info,
        _ => None,
    })
}

/// Returns the member addresses that the leader most recently sent.
pub fn masters_in(records: &[(Bytes, Bytes)]) -> Result<Vec<String>, DecodeError> {
    for (_, value) in records {
        if let Record::Identity(identity) = decode(value)? {
            return Ok(identity.masters);
        }
    }
    Ok(Vec::new())
}

/// Returns the containers to probe before [`crate::Input::Start`].
pub fn containers_in(records: &[(Bytes, Bytes)]) -> Result<Vec<StoredContainer>, DecodeError> {
    let loaded = Loaded::from_records(records)?;
    Ok(loaded.containers())
}
