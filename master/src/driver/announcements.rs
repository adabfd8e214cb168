//! Schedules when a follower tells its agents who the leader is.

use caprock_leader::AgentSessionId;
use caprock_model::{DurationMs, Millis};

/// The delay per agent before a follower announces a new leader. The leader announces itself, and
/// thousands of extra messages would slow down its election.
const DELAY_MS: i64 = 2;
/// The number of agents notified in one batch before a pause, so that forwarded calls do not queue
/// behind thousands of messages.
const SLICE: usize = 100;
const PAUSE: DurationMs = DurationMs(10);

/// Rounds over all agent streams, in slices.
#[derive(Debug)]
pub struct Announcements {
    /// The interval between rounds.
    interval: DurationMs,
    /// When the next slice is due.
    pub at: Millis,
    /// The first stream of the next slice.
    pub from: AgentSessionId,
}

impl Announcements {
    pub fn new(interval: DurationMs) -> Self {
        Self {
            interval,
            at: Millis::default(),
            from: AgentSessionId(0),
        }
    }

    /// Restarts the round to announce a new leader to all agents.
    pub fn restart(&mut self, now: Millis, agents: usize) {
        let agents = i64::try_from(agents).unwrap_or_default();
        self.at = now + DurationMs(agents * DELAY_MS).min(self.interval);
        self.from = AgentSessionId(0);
    }

    /// Returns the streams, starting at `from`, to notify now.
    pub fn slice(
        &mut self,
        now: Millis,
        mut sessions: impl Iterator<Item = AgentSessionId>,
    ) -> Vec<AgentSessionId> {
        let slice = sessions.by_ref().take(SLICE).collect();
        (self.at, self.from) = match sessions.next() {
            Some(next) => (now + PAUSE, next),
            None => (now + self.interval, AgentSessionId(0)),
        };
        slice
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(announcements: &mut Announcements) -> (i64, u64, usize) {
        let now = announcements.at;
        let sessions = (announcements.from.0..250).map(AgentSessionId);
        let slice = announcements.slice(now, sessions);
        (now.0, slice[0].0, slice.len())
    }

    #[test]
    fn each_agent_is_notified_once_per_round_and_again_for_a_new_leader() {
        let mut announcements = Announcements::new(DurationMs(15_000));
        announcements.restart(Millis(0), 250);
        let told = [(); 4].map(|()| next(&mut announcements));
        let expected = [
            (500, 0, 100),
            (510, 100, 100),
            (520, 200, 50),
            (15_520, 0, 100),
        ];
        assert_eq!(told, expected);
        announcements.restart(Millis(15_525), 250);
        assert_eq!(next(&mut announcements), (16_025, 0, 100));
    }
}
