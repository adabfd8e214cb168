//! The gRPC services other than Raft: agent sessions, access, administration and certificates.

mod access;
mod admin;
mod agent;
mod certificates;

pub(crate) use access::AccessService;
pub(crate) use admin::AdminService;
pub(crate) use agent::AgentService;
pub use certificates::CertificateService;
