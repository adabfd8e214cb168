//! Schedules when a follower announces the leader to its agents.

use caprock_leader::AgentSessionId;
use caprock_model::{DurationMs, Millis};

/// The delay per agent before a follower announces a new leader. The leader announces itself, and
/// thousands of extra messages would slow down its election.
const DELAY_MS: i64 = 2;
/// The number of agents notified in one batch before a pause, so that forwarded calls do not queue
/// behind thousands of messages.
const SLICE: usize = 100;
const PAUSE: DurationMs = DurationMs(10);

/// After each change of leader, all agent streams are notified once, in batches called slices. A
/// new stream is notified when it opens, so an unchanged leader is not announced again.
#[derive(Debug)]
pub struct Announcements {
    /// The longest delay before a round.
    interval: DurationMs,
    /// When the next slice is due, or `None` if the round has finished.
    pub at: Option<Millis>,
    /// The first stream of the next slice.
    pub from: AgentSessionId,
}

impl Announcements {
    pub fn new(interval: DurationMs) -> Self {
        Self {
            interval,
            at: Some(Millis::default()),
            from: AgentSessionId(0),
        }
    }

    /// Restarts the round to announce a new leader to all agents.
    pub fn restart(&mut self, now: Millis, agents: usize) {
        let agents = i64::try_from(agents).unwrap_or_default();
        self.at = Some(now + DurationMs(agents * DELAY_MS).min(self.interval));
        self.from = AgentSessionId(0);
    }

    /// Delays the next slice.
    pub fn postpone(&mut self, now: Millis) {
        self.at = Some(now + self.interval);
    }

    /// Returns the streams, starting at `from`, to notify now.
    pub fn slice(
        &mut self,
        now: Millis,
        mut sessions: impl Iterator<Item = AgentSessionId>,
    ) -> Vec<AgentSessionId> {
        let slice = sessions.by_ref().take(SLICE).collect();
        (self.at, self.from) = match sessions.next() {
            Some(next) => (Some(now + PAUSE), next),
            None => (None, AgentSessionId(0)),
        };
        slice
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(announcements: &mut Announcements) -> (i64, u64, usize) {
        let now = announcements.at.unwrap();
        let sessions = (announcements.from.0..250).map(AgentSessionId);
        let slice = announcements.slice(now, sessions);
        (now.0, slice[0].0, slice.len())
    }

    #[test]
    fn each_agent_is_notified_once_for_each_leader() {
        let mut announcements = Announcements::new(DurationMs(15_000));
        announcements.restart(Millis(0), 250);
        let reported = [(); 3].map(|()| next(&mut announcements));
        assert_eq!(reported, [(500, 0, 100), (510, 100, 100), (520, 200, 50)]);
        assert_eq!(announcements.at, None);
        announcements.restart(Millis(15_525), 250);
        assert_eq!(next(&mut announcements), (16_025, 0, 100));
    }
}
