//! Assesses and converts the state of a running Mesos master, for `caprock migrate`.
//!
//! Reading order: [`Source`], `check` with `flags` and `acls`, `import`.

mod acls;
mod check;
mod flags;
mod import;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use caprock_proto::mesos::v1::maintenance::Schedule;
use caprock_proto::mesos::v1::master::response::{
    GetAgents, GetExecutors, GetFrameworks, GetTasks,
};
use caprock_proto::mesos::v1::quota::QuotaStatus;
use caprock_proto::mesos::v1::{MachineId, MasterInfo, WeightInfo};
use serde::{Deserialize, Serialize};

pub use check::{Assessment, Finding, Level, check};
pub use import::{Plan, plan, quotas, weights};

/// What the leading Mesos master reports about its cluster.
#[derive(Debug, Clone, Default)]
pub struct Source {
    pub master: MasterInfo,
    pub flags: BTreeMap<String, String>,
    pub agents: GetAgents,
    pub frameworks: GetFrameworks,
    pub executors: GetExecutors,
    pub tasks: GetTasks,
    pub quotas: QuotaStatus,
    pub weights: Vec<WeightInfo>,
    pub schedule: Schedule,
    pub down_machines: Vec<MachineId>,
}

impl Source {
    /// Returns the `ip:port` at which agents reach the master.
    pub fn address(&self) -> &str {
        address_in(self.master.pid())
    }
}

fn address_in(pid: &str) -> &str {
    pid.split_once('@').map_or("", |(_, address)| address)
}

/// The response to `GET /migration`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The phase of the migration: `none`, `imported`, `switched` or `finished`.
    pub phase: String,
    /// The address of the Mesos master of the last import.
    pub source: String,
    /// The IDs of imported agents that have not attached yet.
    pub awaited_agents: Vec<String>,
    /// Frameworks whose schedulers have never subscribed to this cluster.
    pub awaited_frameworks: Vec<AwaitedFramework>,
}

/// A framework that is known only from an import or from agents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedFramework {
    pub id: String,
    pub name: String,
    pub tasks: usize,
}
