//! Decides who is served when clients ask for more than a process can give.
//!
//! ```text
//!   request ──► throttle (how often?) ──► queue (whose turn?) ──► handler ──► buffers (who reads?)
//!                  └───────────────────────────┴──► usage (who causes the load?)
//! ```
//!
//! The crate has no I/O and no clock. A time is the duration since any fixed moment.

pub mod buffers;
pub mod queue;
pub mod rate;
pub mod throttle;
pub mod usage;

use std::net::IpAddr;
use std::sync::Arc;

/// The unit of fairness: a framework, or all other requests of a principal from one machine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Client {
    pub principal: Option<Arc<str>>,
    pub source: Source,
}

/// What distinguishes the clients of one principal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// A registered framework, by its ID.
    Framework(Arc<str>),
    Address(IpAddr),
}

#[cfg(test)]
fn client(principal: Option<&str>, framework: &str) -> Client {
    Client {
        principal: principal.map(Arc::from),
        source: Source::Framework(framework.into()),
    }
}
