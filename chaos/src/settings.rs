//! The settings of a run.

use std::path::PathBuf;

use clap::ValueEnum;
use serde::Serialize;

use crate::nemesis::Kind;

/// Everything that decides a run; written as the first line of its history.
#[derive(Debug, Clone, Serialize)]
pub struct Settings {
    pub dir: PathBuf,
    pub seed: u64,
    pub seconds: u64,
    pub profile: Profile,
    /// The size to which the wide-area profile grows the state.
    pub state_megabytes: u64,
    pub masters: usize,
    pub agents: usize,
    /// Launches per second of each scheduler.
    pub rate: f64,
    /// The total number of register operations per second of all operators.
    pub register_rate: f64,
    pub nemeses: Vec<Kind>,
    /// The length of the long faults.
    pub outage_seconds: u64,
    pub tls: TlsMode,
    /// The workload includes batch jobs and services.
    pub jobs: bool,
    /// The binary under test.
    pub caprock: PathBuf,
    /// The binary that replaces it, if the run is an upgrade.
    pub upgrade_to: Option<PathBuf>,
    /// The log revision of the old binary, if the first upgrade is pinned.
    pub pin_revision: Option<u32>,
    /// A directory with the manual and the examples of the old binary.
    pub old_manual: Option<PathBuf>,
    /// A Python interpreter that has pymesos installed.
    pub python: Option<PathBuf>,
    /// Each master has a file system of its own, where root allows it.
    pub own_disks: bool,
    /// Network namespaces instead of proxies.
    pub netns: bool,
    /// The longest allowed stall while a majority is intact, in seconds.
    pub stall_limit: f64,
    pub master_flags: Vec<String>,
}

/// The layout of the cluster, and what happens to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Profile {
    /// All processes are on one fast network
    Local,
    /// Five masters in three zones, with 40 ms round trips and 20 Mbit/s between zones
    WideArea,
    /// An operator performs the manual's procedures and makes mistakes, instead of faults
    Operator,
}

/// The `--tls` flag of the processes under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// Clients connect in plaintext and do not authenticate
    Allow,
    /// Every connection uses TLS, and clients authenticate
    Require,
}

impl Settings {
    /// Returns the number of additional agents for which jobs compete.
    pub fn shared_agents(&self) -> usize {
        if self.jobs { 2 } else { 0 }
    }

    pub fn requires_tls(&self) -> bool {
        self.tls == TlsMode::Require
    }
}
