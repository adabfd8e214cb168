//! When a member that does not lead tells which of its agents so, and who does.

use caprock_leader::AgentSessionId;
use caprock_model::{DurationMs, Millis};

/// For each of its agents, a follower waits so long before it tells them of a change of leader. The
/// new leader tells them itself, and thousands of messages would slow its election down.
const DELAY_MS: i64 = 2;
/// So many agents are told at once, and the next ones after a pause: the calls that a follower
/// forwards must not queue behind thousands of messages.
const SLICE: usize = 100;
const PAUSE: DurationMs = DurationMs(10);

/// Rounds over all agent streams, in slices.
#[derive(Debug)]
pub struct Announcements {
    /// Between two rounds.
    interval: DurationMs,
    /// When the next slice is due.
    pub at: Millis,
    /// Its first stream.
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

    /// All of so many agents are to be told of another leader.
    pub fn begin_anew(&mut self, now: Millis, agents: usize) {
        let agents = i64::try_from(agents).unwrap_or_default();
        self.at = now + DurationMs(agents * DELAY_MS).min(self.interval);
        self.from = AgentSessionId(0);
    }

    /// Those of the streams from `from` on that are told now.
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
    fn each_agent_is_told_once_a_round_and_again_of_another_leader() {
        let mut announcements = Announcements::new(DurationMs(15_000));
        announcements.begin_anew(Millis(0), 250);
        let told = [(); 4].map(|()| next(&mut announcements));
        let expected = [
            (500, 0, 100),
            (510, 100, 100),
            (520, 200, 50),
            (15_520, 0, 100),
        ];
        assert_eq!(told, expected);
        announcements.begin_anew(Millis(15_525), 250);
        assert_eq!(next(&mut announcements), (16_025, 0, 100));
    }
}
