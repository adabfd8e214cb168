//! A deterministic simulation of the replicated log: several members with the real store, consensus
//! engine, database, gRPC and registry, in one thread on virtual time, driven by a seed.
//!
//! Real: raft-store as it is, openraft, RocksDB, tonic and HTTP/2, the registry with its
//! snapshots. Modelled: the network (turmoil) with its bandwidth, time, how long a sync takes,
//! which unsynced writes a crash loses. The leader and agents are simulated in `chaos/sim`.
//!
//! ```text
//!   seed ──► plan ──► run ──► nemesis: cuts, crashes, slow disks, lost disks ──┐
//!                      │      operator: add, join, remove, transfer ───────────┤
//!                      │      clients: launches, updates, weights, reads ──────┤
//!                      │                                                       ▼
//!                      │      member: Store<Registry> on turmoil ◄──► other members
//!                      │         │ disks: a directory per incarnation
//!                      ▼         ▼
//!                   oracles ◄── events ──► trace
//! ```
//!
//! Each run needs its own process, because some libraries keep random state between runs on one
//! thread. `batch` starts a process for each seed.
//!
//! Reading order: `run`, `plan`, `world`, `member`, `leading`, `machine`, `disks`, `nemesis` with
//! `network`, `uplink`, `narrow` and `aim`, `ailments`, `client`, `workload`, `operator`, `event`,
//! then `oracles`, one file for each promise. `recovery` is a scenario with a script of its own,
//! and `rolling` has the machines of a rolling update.

mod ailments;
mod aim;
mod batch;
mod call;
mod client;
mod disks;
mod event;
pub mod faults;
mod large_entries;
mod leading;
mod machine;
mod member;
mod narrow;
mod nemesis;
mod network;
mod operator;
mod oracles;
mod plan;
mod recovery;
mod rng;
mod rolling;
mod run;
mod timers;
mod uplink;
mod workload;
mod world;

pub use batch::{Batch, Summary, limit_processor_time};
pub use plan::{Choices, Scenario};
pub use run::{Report, run};
pub use timers::Timers;
