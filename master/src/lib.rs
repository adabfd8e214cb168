//! The master's I/O shell: everything between the sockets and the deterministic core.
//!
//! It makes no scheduling decisions and holds no cluster state. Decisions are made in
//! `caprock-leader`, the state is in `caprock-registry`, and the log is in `caprock-raft-store`.
//!
//! ```text
//!   schedulers, operators ──► http ──────┐            ┌──► raft-store ──► machine ─┐
//!                               │        ├──► driver ─┤                            │
//!   agents, CLI ────────────► grpc ──────┘            └──► streams, orders         │
//!                               │                                                  │
//!        not the leader? ──► gateway ──► the leading master      published ◄───────┘
//!        reads, metrics ◄─────────────────────────────────────── (registry, view)
//! ```
//!
//! Each part declares a struct with what it uses, such as `pki::Pki`. Only `node` sees all of them,
//! and `node/parts.rs` lists what each one is given.
//!
//! Reading order: [`config`]; `node` (assembly) with `raft_threads`; `driver` (the event loop);
//! `machine` and `published` (the state, and what readers see of it); `leader_health` (a slow
//! leader transfers leadership) and [`watchdog`] (reports a dead one); `http` (all endpoints);
//! `grpc`; `jobs` (behind `caprock job`); [`pki`] (the cluster's certificates); [`audit`] and
//! [`events`]; `reads` and `metrics` (what clients see); [`offline`] (snapshot files and stopped
//! members). The routes are declared in `http/routes` with the types of `api`, and those of Mesos
//! in `caprock-master-api`. Followers forward requests with `caprock-gateway`. `mesos_agents` holds
//! the sessions of Apache Mesos agents. `admission` decides whose request runs next, and
//! `idempotency` recognises retries.

// The comments of flags are also their help text, where markup would be printed.
#![allow(rustdoc::bare_urls)]

mod access;
mod admission;
pub mod agent_problems;
mod agent_proxy;
mod agent_versions;
mod alarm_checks;
pub mod allocation;
mod api;
pub mod audit;
mod backups;
mod bearer;
mod change;
mod chores;
pub mod config;
mod consistency;
mod console;
mod discovery;
mod driver;
pub mod epochs;
pub mod events;
mod faults;
mod framework_metrics;
mod freshness;
mod grpc;
mod health_facts;
mod http;
mod idempotency;
pub mod job_file;
mod jobs;
mod key_chores;
mod keys;
mod leader_health;
mod listen;
mod machine;
pub mod member;
mod mesos_agents;
mod metrics;
mod monitoring_chores;
pub mod node;
pub mod offline;
mod own_log;
pub mod peer_identity;
pub mod pki;
mod published;
mod raft_threads;
mod reads;
pub mod rehearsal;
mod requests;
pub mod revoked_users;
mod secret_names;
pub mod secrets;
mod snapshot_file;
mod state_size;
mod subscribers;
mod takeover;
pub mod teams;
mod timer;
pub mod watchdog;

pub use crate::http::routes::{api_reference, openapi};
pub use admission::{ClientLoad, OwnerLoad};
pub use caprock_process::version::{CAPROCK_VERSION, MESOS_VERSION};
pub use config::{FollowerMode, MasterConfig, MemberId};
pub use node::{is_permanent, run};
