//! Runs the leader's state machines: `caprock-leader` in the driver, and `caprock-jobs` in the job
//! runner. The APIs reach them only through [`DriverHandle`] and [`jobs::JobsHandle`].
//!
//! Reading order: `driver` (the event loop; its items are exported here); [`answer`] (its replies
//! as HTTP responses); [`agent_sessions`] and [`agent_versions`]; [`jobs`] (the job runner);
//! [`discovery`] (DNS, and the catalog of services); [`framework_metrics`]; [`takeover`] (the state
//! of a migration from Mesos).

pub mod agent_sessions;
pub mod agent_versions;
pub mod answer;
pub mod discovery;
mod driver;
pub mod framework_metrics;
pub mod jobs;
pub mod takeover;

pub use driver::*;
