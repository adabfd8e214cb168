//! A simulator of the whole control plane: the real state machines of leaders and agents and the
//! real registry, in one thread, on virtual time, with every choice made by one seed.
//!
//! ```text
//!  Case (seed) ─► plan of faults and operations ─┐
//!                                                ▼
//!   schedulers ◄─ network: pipes, calls ─► members: leader + registry ◄─ quorum: agreed log
//!        ▲         delay, loss, cuts             ▲
//!        └──────── queue of events ──────────────┴─► agents: state + disk + containers
//!                                                │
//!                                     oracles: is every promise kept?
//! ```
//!
//! Reading order: `case` and `fault` define the scenario of a seed; `world` is the event loop;
//! `event` lists its events; `quorum`, `member`, `agent`, `framework`, `jobs` and `operator` are
//! the participants, `certificates` models the agents' certificates, and `store` the masters'
//! stores; `network` and `node` connect them; `oracle` checks the properties; `run` and `shrink`
//! handle many runs; `mutants` tests the oracles. `store_alone` is a small simulator of its own.

#![allow(
    clippy::needless_pass_by_value,
    reason = "messages are handed over as by a network"
)]

pub mod agent;
pub mod case;
pub mod certificates;
pub mod event;
pub mod fault;
mod faults;
pub mod framework;
pub mod jobs;
pub mod lending;
pub mod lost_machines;
pub mod member;
pub mod mutants;
pub mod network;
pub mod node;
pub mod operator;
pub mod oracle;
pub mod outages;
pub mod pace;
pub mod queue;
pub mod quorum;
pub mod request;
pub mod resumptions;
pub mod rng;
pub mod run;
pub mod shrink;
pub mod sizes;
mod snapshot;
mod stop_faults;
pub mod store;
pub mod store_alone;
pub mod trace;
pub mod world;

pub use case::{Case, Cut};
pub use oracle::Violation;
pub use run::{Failure, run_case};
pub use trace::Trace;
pub use world::{Stats, World};
