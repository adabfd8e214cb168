//! The routes that show or change the cluster as a whole, one subject to a file.

pub mod agent_problems;
pub(crate) mod explain;
pub(crate) mod kill_task;
pub mod migration;
pub(crate) mod monitoring;
pub(crate) mod own_log;
pub(crate) mod readiness;
pub(crate) mod settings;
