//! `caprock bench`: benchmarks that start a cluster on this machine. [`cli`] declares the commands,
//! [`Runner`] runs them, and `output` formats their results.
//!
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
//! [`elections`] replaces the faults with stress.
//!
//! [`real`] measures launches on real agents instead, and `queue` and `placement` measure the job
//! runner. Their results are [`figures`].

mod agent;
pub mod cli;
mod cluster;
pub mod elections;
mod fault;
pub mod figures;
mod framework;
pub mod jobs;
mod ledger;
pub mod options;
mod output;
mod placement;
pub mod plot;
mod port;
mod program;
mod queue;
pub mod real;
pub mod report;
mod run;
mod runner;
pub mod scale;
pub mod start;
mod steps;
mod task;
mod threads;
mod watch;
mod world;
mod writes;

pub use cluster::Cluster;
pub use fault::Fault;
pub use options::Options;
pub use report::Report;
pub use run::run;
pub use runner::{Outcome, Runner, block_on};
