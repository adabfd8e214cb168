//! Measures each interval without a serving leader, and finds its cause.
//!
//! The leader that ends an interval records it in the log. It may have been down or paused itself,
//! so every member keeps an [`Account`] of when a leader last served (`watch`), and the new leader
//! combines the accounts (`judge`).
//!
//! A leader counts as serving only once its record is in the log. If it fails before that, the next
//! record covers the whole time, so no interval is lost or counted twice.

mod judge;
#[cfg(test)]
mod tests;
mod watch;

use caprock_model::{DurationMs, Millis};

pub use judge::{Cause, Facts, LastRecord, Outage};
pub use watch::{Sample, Spell, Watch};

use crate::Members;

/// An interval of this length is more than an ordinary election. A leader that keeps its
/// leadership records only interruptions that are this long.
pub const LONG: DurationMs = DurationMs::from_secs(2);

/// The last time at which a member knew that a leader served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Service {
    pub at: Millis,
    /// The index that the member had applied by then. A later record makes this knowledge obsolete.
    pub index: u64,
    /// Whether the member was that leader. A follower can be wrong, because a leader without a
    /// majority still sends heartbeats.
    pub is_own: bool,
}

/// What one member knows. Times are those of the steady clock of the member that reads them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Account {
    pub service: Option<Service>,
    /// When its process started, or resumed after a pause.
    pub present_since: Millis,
    /// The voters that had fallen silent when it lost its lease as the leader.
    pub unheard: Members,
}
