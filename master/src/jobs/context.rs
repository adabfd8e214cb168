//! The parts of the master that the routes of jobs and teams use.

use std::sync::Arc;

use super::JobsHandle;
use crate::access::Access;
use crate::agent_proxy::AgentProxy;
use crate::agent_versions::AgentVersions;
use crate::config::MasterConfig;
use crate::driver::DriverHandle;
use crate::machine::RegistryStore;
use crate::published::Published;

/// The parts of the master that the routes of jobs and teams use.
#[derive(Debug)]
pub(crate) struct JobContext {
    pub access: Arc<Access>,
    pub config: Arc<MasterConfig>,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub driver: DriverHandle,
    pub jobs: JobsHandle,
    pub agent_proxy: Arc<AgentProxy>,
    pub agent_versions: Arc<AgentVersions>,
}
