//! `caprock bench failover`: how long a cluster is without its leader, as frameworks, agents
//! and tasks see it, and whether anything is lost on the way.
//!
//! ```text
//!   run ─ faults ──► master ×3 ◄──────── gateway ×G        (child processes)
//!    │                  ▲ gRPC sessions      ▲ HTTP streams
//!    │               agent ×N            framework ×F      (in this process)
//!    │                  │ starts, attaches   │ offers, states, answers
//!    └─ rounds ◄─── watch, ledger ◄──────────┘
//!                       └──► report ──► table, JSON, plot
//! ```
//!
//! The agents are the state machine of the real ones (`caprock-agent-core`) on the real session
//! with every master, with tasks that only pretend to run. Everything else is the program itself.
//!
//! Reading order: [`options`], `run`, `cluster`, `fault`, `agent`,
//! `framework` with `task`, what they tell `watch` and `ledger`, `steps`, and what comes of it:
//! [`report`], [`plot`]. [`scale`] does it all for clusters of several sizes.

mod agent;
mod cluster;
mod fault;
mod framework;
mod ledger;
pub mod options;
pub mod plot;
mod port;
pub mod report;
mod run;
pub mod scale;
pub mod start;
mod steps;
mod task;
mod threads;
mod watch;
mod world;

pub use fault::Fault;
pub use options::Options;
pub use report::Report;
pub use run::run;
