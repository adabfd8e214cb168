//! How a gateway leaves its schedulers when its process stops.
//!
//! A stream is of no use once the port is closed, because its calls no longer arrive. The gateway
//! therefore ends it then, and the scheduler continues at another master without a timeout.

use super::Gateway;

/// How far the shutdown has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    #[default]
    Running,
    Stopping,
    Closed,
}

impl Gateway {
    /// Refuses new streams, and lets the open ones end with the current leadership. Resuming them
    /// at the next leader would only delay the schedulers' move to another master. From now on, a
    /// stream that closes is not taken for a scheduler that has left.
    pub fn prepare_to_stop(&self) {
        self.phase.send_replace(Phase::Stopping);
    }

    /// Ends the remaining streams, because the port is about to close.
    pub fn close(&self) {
        self.phase.send_replace(Phase::Closed);
    }

    /// Returns whether this process is about to stop.
    pub fn is_stopping(&self) -> bool {
        *self.phase.borrow() >= Phase::Stopping
    }

    /// Waits for [`Self::close`].
    pub async fn closed(&self) {
        let mut phase = self.phase.subscribe();
        // The sender lives as long as `self`.
        drop(phase.wait_for(|now| *now == Phase::Closed).await);
    }
}
