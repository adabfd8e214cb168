//! The gRPC services other than Raft: agent sessions, administration and certificates.

mod admin;
mod agent;
mod agent_versions;
mod identity;

pub use admin::AdminService;
pub use agent::AgentService;
pub use agent_versions::AgentVersions;
pub use identity::IdentityService;
