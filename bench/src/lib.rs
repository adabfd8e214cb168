//! `caprock bench failover` measures how long a cluster is without a leader, as seen by frameworks,
//! agents and tasks, and checks that nothing is lost.
//!
//! ```text
//!   run ─ faults ──► master ×M ◄──────── gateway ×G        (child processes)
//!    │                  ▲ gRPC sessions      ▲ HTTP streams
//!    │               agent ×N            framework ×F      (in this process)
//!    │                  │ starts, attaches   │ offers, states, answers
//!    └─ rounds ◄─── watch, ledger ◄──────────┘
//!                       └──► report ──► table, JSON, plot
//! ```
//!
//! The agents use the real state machine (`caprock-agent-core`) and real sessions to every master,
//! but start no processes. Masters and gateways run the real binary.
//!
//! Reading order: [`options`], `run`, `cluster`, `fault`, `agent`, and `framework` with `task`.
//! They report to `watch` and `ledger`, which with `steps` feed [`report`] and [`plot`]. [`scale`]
//! repeats the run for several cluster sizes, [`jobs`] replaces the frameworks with jobs, and
//! [`elections`] replaces the faults with stress. `load/` is the binary `caprock-load`.

mod agent;
mod cluster;
pub mod elections;
mod fault;
mod framework;
pub mod jobs;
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
mod writes;

pub use cluster::log_in;
pub use fault::Fault;
pub use options::Options;
pub use report::Report;
pub use run::run;
