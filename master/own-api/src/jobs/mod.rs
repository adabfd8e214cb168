//! The routes behind `caprock job`, which reach the job runner through its handle.
//!
//! `http` submits, reads and changes jobs. `restore`, `drains` and `usage` serve one report each.

mod actions;
pub(crate) mod drains;
pub(crate) mod http;
pub(crate) mod limits;
mod networks;
pub(crate) mod restore;
pub(crate) mod routes;
pub(crate) mod usage;

use std::sync::Arc;

use caprock_master_access::Access;
use caprock_master_driver::DriverHandle;
use caprock_master_driver::agent_versions::AgentVersions;
use caprock_master_driver::jobs::JobsHandle;
use caprock_master_keys::secrets::SecretStore;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::published::Published;

use crate::agent_proxy::AgentProxy;

/// The parts of the master that the routes of jobs and teams use.
#[derive(Debug)]
pub struct JobContext {
    pub access: Arc<Access>,
    pub secrets: Arc<SecretStore>,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub driver: DriverHandle,
    pub jobs: JobsHandle,
    pub agent_proxy: Arc<AgentProxy>,
    pub agent_versions: Arc<AgentVersions>,
}
