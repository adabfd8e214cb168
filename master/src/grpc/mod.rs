//! The gRPC services other than Raft: agent sessions, administration and certificates.

mod admin;
mod agent;
mod certificates;

pub(crate) use admin::AdminService;
pub(crate) use agent::{AgentService, PROOF};
pub use certificates::CertificateService;
