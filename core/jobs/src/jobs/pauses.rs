//! The runner's times are those of the steady clock, because most of them are stored and shown. The
//! timeouts by which it gives up a task or an update start at a *running time* instead, which
//! stands still while the leader is paused.

use caprock_model::{DurationMs, Millis};

use super::Jobs;

impl Jobs {
    /// Sets the sum of the leader's pauses up to the next `now`.
    pub fn set_leader_pauses(&mut self, paused: DurationMs) {
        self.paused = paused;
    }

    /// Converts the current time of the steady clock to the running time.
    pub(crate) fn running_time(&self, now: Millis) -> Millis {
        now - self.paused
    }
}
