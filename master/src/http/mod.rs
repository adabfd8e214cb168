//! The HTTP endpoints of a master.
//!
//! Reading order: [`route`] (paths and rules), [`server`] (one request from end to end),
//! [`scheduler`], [`operator`], [`legacy`], [`explain`].

mod answer;
mod event_body;
mod explain;
mod leadership;
mod legacy;
mod operator;
pub(crate) mod route;
mod scheduler;
mod server;
mod state_read;

pub use operator::subscribers::Subscribers;
pub use scheduler::STREAM_ID;
pub use server::Server;
pub(crate) use server::mark_state;
