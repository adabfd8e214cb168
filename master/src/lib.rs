//! A master: assembles the other crates under `master/`, serves its one port, and shuts down.
//!
//! These crates are the I/O shell between the sockets and the deterministic core. Decisions are
//! made in `caprock-leader`, the state is in `caprock-registry`, and the log is in
//! `caprock-raft-store`.
//!
//! ```text
//!                ┌─► mesos-api ─┐                ┌─► driver ────────────┐
//!   this crate ──┤              ├─► monitoring ──┼─► backups ─┬─► keys ─┴─► access ──► state
//!                └─► own-api ───┘                └─► joining ─┘
//! ```
//!
//! Each part declares a struct with what it uses, such as `pki::Pki`. Only `node` sees all of them,
//! and `node/parts.rs` lists what each one is given.
//!
//! Reading order: [`node`] (assembly) with `raft_threads`; `listen` (the port); `http` (the path of
//! a request; followers forward it with `caprock-gateway`); [`watchdog`] (reports a dead leader).
//! The other exports are what the CLI needs from those crates.

mod faults;
mod http;
mod listen;
pub mod node;
mod raft_threads;
mod unknown_logins;
pub mod watchdog;

pub use caprock_master_backups::{offline, rehearsal, workspaces};
pub use caprock_master_joining as joining;
pub use caprock_master_keys::pki;
pub use caprock_master_own_api::routes::{api_reference, openapi};
pub use caprock_master_state::config::{FollowerMode, MasterConfig, MemberId};
pub use caprock_master_state::{config, epochs, events, settings};
pub use node::{is_permanent, run};
