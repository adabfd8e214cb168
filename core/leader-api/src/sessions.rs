//! Identifies the leader's term and the streams that it serves.

use caprock_model::Millis;

/// A Raft term. Every election starts a new one.
pub type Term = u64;

/// One event stream of a scheduler (one accepted SUBSCRIBE request).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// One gRPC stream of an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AgentSessionId(pub u64);

/// The prefix of the subscription keys that [`driver_key`] creates.
pub const DRIVER: &str = "driver-";

/// Creates the key for a subscription of a libmesos driver. A driver switches to another member
/// without notifying the previous one, which keeps resuming the driver's stream. The leader
/// compares the keys to find out which stream is newer.
pub fn driver_key(driver: &str, now: Millis) -> String {
    format!("{DRIVER}{driver}~{:020}", now.0)
}
