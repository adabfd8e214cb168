//! The gRPC services other than Raft: agent sessions, forwarded calls, administration and
//! certificates.

mod admin;
mod agent;
mod agent_versions;
mod forwarding;
mod identity;

pub use admin::AdminService;
pub use agent::AgentService;
pub use agent_versions::AgentVersions;
pub use forwarding::{ForwardingService, QueueNotice};
pub use identity::IdentityService;
