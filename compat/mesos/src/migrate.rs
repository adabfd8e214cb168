//! Assesses and converts the state of a running Mesos master, for `caprock migrate`.
//!
//! Reading order: [`Source`], `lost`, `check` with `flags`, `acls` and `openings`, `import`.

mod acls;
mod check;
mod flags;
mod import;
mod lost;
mod openings;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;

use caprock_proto::mesos::v1::maintenance::Schedule;
use caprock_proto::mesos::v1::master::response::{
    GetAgents, GetExecutors, GetFrameworks, GetTasks,
};
use caprock_proto::mesos::v1::quota::QuotaStatus;
use caprock_proto::mesos::v1::{MachineId, MasterInfo, WeightInfo};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use check::{Assessment, Finding, Level, NO_REGISTRY, check};
pub use import::{Plan, plan, quotas, weights};
pub use lost::{LostAgents, UnreadableRegistry};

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
    /// The unreachable and gone agents, unless the master does not serve its registry.
    pub lost: Option<LostAgents>,
    /// The addresses of the schedulers by framework ID, as far as they are known.
    pub scheduler_addresses: BTreeMap<String, IpAddr>,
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
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "MigrationProgress")]
pub struct Progress {
    /// The phase of the migration: `none`, `imported`, `switched` or `finished`.
    pub phase: String,
    /// The address of the Mesos master of the last import.
    pub source: String,
    /// The IDs of imported agents that have not attached yet.
    pub awaited_agents: Vec<String>,
    /// Frameworks whose schedulers have never subscribed to this cluster.
    pub awaited_frameworks: Vec<AwaitedFramework>,
    /// The IDs of agents that were already unreachable at the import, and have not returned.
    #[serde(default)]
    pub unreachable_agents: Vec<String>,
    /// Whether the cluster accepts no Mesos agents until an import has completed.
    #[serde(default)]
    pub awaits_import: bool,
    /// The addresses of the Mesos masters that are registered at `--zk-announce`.
    #[serde(default)]
    pub mesos_masters: Vec<String>,
}

/// A framework that is known only from an import or from agents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AwaitedFramework {
    pub id: String,
    pub name: String,
    pub tasks: usize,
}
