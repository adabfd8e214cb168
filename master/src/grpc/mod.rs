//! The gRPC services other than Raft: agent sessions, administration and certificates.

mod admin;
mod agent;
mod identity;

pub use admin::AdminService;
pub use agent::AgentService;
pub use identity::IdentityService;
