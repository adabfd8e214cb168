//! The harness for the end-to-end tests: real processes on this machine, and a framework that
//! drives them from outside.
//!
//! ```text
//!   Cluster ── starts, kills, stops ──► caprock master ×N, caprock agent ×M  (Process)
//!   Framework ── v1 scheduler API ────► any master
//!   eventually ── waits for a condition with a deadline, never for a time
//! ```
//!
//! Reading order: [`process`], [`cluster`], [`scheduler`], [`framework`], [`operations`],
//! [`steady`], [`wire`], [`misbehave`], [`slow_disk`], [`disk_image`], [`wait`]; [`fixtures`] is
//! what older versions have stored. `evidence` keeps the logs and directories of a failed test.

pub mod cluster;
pub mod disk_image;
mod evidence;
pub mod fixtures;
pub mod misbehave;
pub mod operations;
pub mod process;
pub mod slow_disk;
pub mod steady;
pub mod wait;

pub use caprock_local_cluster::{framework, scheduler, wire};
pub use cluster::Cluster;
pub use framework::Framework;
pub use process::Process;
pub use steady::Steady;
pub use wait::eventually;
