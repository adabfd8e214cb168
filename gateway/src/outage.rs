//! What a gateway may conclude after it was frozen or cut off. Its schedulers have given up in the
//! meantime and subscribed elsewhere, but it reads their old requests and disconnects only now.

use caprock_model::outage::AFTERMATH;
use caprock_model::{DurationMs, Millis};
use caprock_process::{clock, pauses};
use http::HeaderValue;

/// The time that a process needs after a pause to read the requests in its sockets.
const BACKLOG_TIME: DurationMs = DurationMs::from_secs(1);
/// A longer gap between two heartbeats of the leader, which sends one every 15 s, is an outage.
const HEARTBEAT_GAP_MAX: DurationMs = DurationMs::from_secs(19);

/// A request extension: the request may have waited in its socket since this time.
#[derive(Debug, Clone, Copy)]
pub struct Delayed(Millis);

impl Delayed {
    /// Returns the mark for a request that is read now, if this process has just been thawed.
    pub fn now() -> Option<Self> {
        pauses::recent_long_pause(BACKLOG_TIME).map(Self)
    }

    /// Returns the value of the header that reports the delay to the leader.
    pub fn header(self) -> HeaderValue {
        HeaderValue::from(clock::now().since(self.0).0)
    }
}

/// Tracks whether a stream has received its leader's heartbeats in time.
#[derive(Debug)]
pub struct Silence {
    heartbeat_at: Millis,
    ended_at: Option<Millis>,
}

impl Silence {
    pub fn new(now: Millis) -> Self {
        Self {
            heartbeat_at: now,
            ended_at: None,
        }
    }

    pub fn note_heartbeat(&mut self, now: Millis) {
        if self.lasts(now) {
            self.ended_at = Some(now);
        }
        self.heartbeat_at = now;
    }

    /// Returns whether an outage may be the reason for a disconnect that is noticed now.
    pub fn explains_disconnect(&self, now: Millis) -> bool {
        self.lasts(now)
            || self.ended_at.is_some_and(|at| now <= at + AFTERMATH)
            || pauses::recent_long_pause(AFTERMATH).is_some()
    }

    fn lasts(&self, now: Millis) -> bool {
        now.since(self.heartbeat_at) > HEARTBEAT_GAP_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disconnect_during_or_just_after_a_silence_is_explained() {
        let mut silence = Silence::new(Millis(0));
        silence.note_heartbeat(Millis(15_000));
        assert!(!silence.explains_disconnect(Millis(15_001)));
        assert!(!silence.explains_disconnect(Millis(31_000)));
        assert!(silence.explains_disconnect(Millis(90_000)));
        // The heartbeats that were queued arrive together, ahead of the disconnect.
        silence.note_heartbeat(Millis(180_000));
        silence.note_heartbeat(Millis(180_001));
        assert!(silence.explains_disconnect(Millis(180_002)));
        assert!(!silence.explains_disconnect(Millis(190_000)));
    }
}
