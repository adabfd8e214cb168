//! Observes this member and the others, and stops this member if it cannot continue safely.

pub(crate) mod divergence;
pub(crate) mod latencies;
pub(crate) mod monitor;
pub(crate) mod readiness;
pub(crate) mod replication;
pub(crate) mod supervision;
pub(crate) mod usable_members;
