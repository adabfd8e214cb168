//! Remembers how the previous leader left, so that the next one can report why it was elected.

use std::time::Duration;

use parking_lot::Mutex;

/// How a leader left. Later variants take precedence because they explain the earlier ones: a
/// leader that shuts down transfers leadership, exits and closes its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Departure {
    /// The leader's connection was closed.
    Disconnected,
    /// The leader's watchdog reported that its process had exited.
    Exited,
    /// The leader transferred leadership to another member.
    Transferred,
}

/// The last contact with another leader.
#[derive(Clone, Copy, Debug)]
pub struct LastContact {
    /// The term of that leader.
    pub term: u64,
    /// The leader's member ID.
    pub leader: crate::MemberId,
    /// The time since its last message.
    pub silence: Duration,
    /// How it left, or `None` if it only stopped sending messages.
    pub departure: Option<Departure>,
}

/// The newest leader that has sent entries or heartbeats to this member.
#[derive(Debug, Default)]
pub(crate) struct Departures(Mutex<Option<LastContact>>);

impl Departures {
    /// Records that a leader has opened a stream. If the leader was recorded as disconnected, that
    /// record is cleared, because it has not left after all.
    pub(crate) fn arrived(&self, term: u64, leader: crate::MemberId) {
        let mut last = self.0.lock();
        if let Some(known) = last.as_mut().filter(|known| known.term >= term) {
            known.departure.take_if(|it| *it == Departure::Disconnected);
            return;
        }
        *last = Some(LastContact {
            term,
            leader,
            silence: Duration::ZERO,
            departure: None,
        });
    }

    pub(crate) fn left(&self, leader: crate::MemberId, departure: Departure) {
        let mut last = self.0.lock();
        if let Some(known) = last.as_mut().filter(|known| known.leader == leader) {
            known.departure = known.departure.max(Some(departure));
        }
    }

    pub(crate) fn last(&self, silence: Duration) -> Option<LastContact> {
        let last = *self.0.lock();
        last.map(|last| LastContact { silence, ..last })
    }
}
