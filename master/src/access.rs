//! Decides who a caller is, and what it may see and do.

mod acls;
mod agents;
mod audience;
mod authenticator;
mod changes;
pub mod frameworks;
mod jobs;
mod operations;
pub mod owners;
mod secrets;
pub mod selection;
mod service;
mod table;
mod users;
mod viewer;

pub use acls::Acls;
pub use audience::Audience;
pub use authenticator::Authenticator;
pub use jobs::JobAccess;
pub use selection::Selection;
pub(crate) use service::AccessService;
pub(crate) use table::Access;
pub use table::{
    check_agent, check_call, check_grpc, check_mesos_agent, check_peer, check_registration,
};
pub use users::may_reach_host;
pub use viewer::Viewer;
