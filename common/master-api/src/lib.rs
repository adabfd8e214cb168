//! The part of a master's API that gateways must know: the routes and calls of Mesos, their access
//! rules, and the headers of forwarded requests.
//!
//! Reading order: [`table`], [`route`], [`headers`]. [`responses`] has the types that the CLI
//! shares with the master.

pub mod batch;
pub mod headers;
mod reference;
pub mod responses;
pub mod route;
pub mod table;
pub mod uploads;

use caprock_http::problem::{self, ErrorCode};
use caprock_http::{Reply, reply};
use http::StatusCode;

pub use reference::api_reference;

/// The text of the 503 response when there is no leader (Mesos: src/master/http.cpp `redirect`).
pub const NO_LEADER: &str = "No leader elected";

/// Builds the response of a master or a gateway that knows no leader.
pub fn no_leader() -> Reply {
    let reply = reply::text(StatusCode::SERVICE_UNAVAILABLE, NO_LEADER);
    problem::mark(ErrorCode::NoLeader, reply)
}
