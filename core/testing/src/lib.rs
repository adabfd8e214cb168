//! Test harnesses for the leader and the agent, with a manual clock and a simulated environment.
//! Tests, fuzzers and benchmarks use them; production code does not.
//!
//! ```text
//!   test ── Input ──► LeaderRig: leader ── proposals ──► registry ── Applied ──┐
//!     ▲                             ▲──────────────────────────────────────────┘
//!     └──── Effects ──────┐
//!   test ── Input ──► AgentRig: agent ── records ──► disk ── restart ──► agent
//!   test ── jobs ───► ClusterRig: the job runner, a LeaderRig and AgentRigs
//! ```

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

pub mod agent;
pub mod cluster;
pub mod leader;

pub use agent::AgentRig;
pub use cluster::ClusterRig;
pub use leader::LeaderRig;

/// The maximum number of timers fired in a row, which stops a timer that keeps rescheduling itself.
const MOST_TIMERS: usize = 10_000;
