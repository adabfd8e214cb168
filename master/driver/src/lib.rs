//! Runs the leader's state machines: `caprock-leader` in the driver, and `caprock-jobs` in the job
//! runner. The APIs reach them only through [`DriverHandle`] and [`jobs::JobsHandle`].
//!
//! ```text
//!   http ──► DriverHandle ──┐                        ┌──► proposer ──► raft-store
//!   grpc ──► (commands) ────┼──► event_loop ─ step ──┼──► scheduler_streams ──► schedulers
//!   timers, applied ────────┘        │               └──► agents ────► agent streams
//!                                    └──► published view (before the effects)
//! ```
//!
//! Reading order: `handle` and `event_loop` (the leader's state); [`answer`] (its replies
//! as HTTP responses); [`agent_sessions`] and [`agent_versions`]; [`jobs`] (the job runner);
//! [`discovery`] (DNS, and the catalog of services); [`framework_metrics`]; [`takeover`] (the state
//! of a migration from Mesos).

mod agent_queues;
pub mod agent_sessions;
pub mod agent_versions;
mod agents;
mod announcements;
pub mod answer;
pub mod discovery;
mod event_loop;
pub mod framework_metrics;
mod handle;
pub mod jobs;
mod proposer;
mod scheduler_streams;
mod spool;
pub mod takeover;
mod timers;

pub use agent_queues::{Expander, Queued};
pub use event_loop::{Driver, DriverSettings};
pub use handle::{Commands, DriverHandle};
pub use scheduler_streams::{Answer, EventStream};
