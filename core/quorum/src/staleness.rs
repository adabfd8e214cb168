//! Whether a master may answer from its own state. A stale answer is better than none, but only
//! while no other master has a current one. A master that is cut off cannot ask the others, so it
//! asks its agents, which have sessions with all masters.
//!
//! All times are those of the steady clock, which includes the pauses of the process.

use caprock_model::{DurationMs, Millis};

/// A state up to this age counts as current.
pub const CURRENT_AGE_MAX_MS: u64 = 1_000;
/// A leader may still reach agents for this long after it has lost its followers, so agents are
/// asked only about an older state.
pub const WITNESS_AGE_MIN_MS: u64 = 2_000;
/// A longer time between two samples is a pause, and between two messages a loss of contact.
const GAP: DurationMs = DurationMs::from_secs(1);
/// How long a master may take to catch up after a pause, before its readers are sent elsewhere.
const CATCH_UP: DurationMs = DurationMs::from_secs(1);
/// For how long after a loss of contact the leader's messages may be ones that waited in a socket.
const BACKLOG: DurationMs = DurationMs::from_secs(2);
const ANSWER_TIMEOUT: DurationMs = DurationMs::from_secs(2);
/// For how long the report of one agent counts.
const REPORT_LIFETIME: DurationMs = DurationMs::from_secs(5);
/// A leader that is silent for longer has missed the default interval of its pings.
const LEADER_SILENCE_MAX_MS: u32 = 15_000;

/// How the state of a master compares with those of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    Current,
    /// The process has just resumed, and will know more in a moment.
    Resuming,
    /// The state is stale, and no master is known to have a newer one.
    LastKnown,
    /// The other masters continue without this one.
    Superseded,
    /// Neither a leader nor any agent answers, so probably this master's own network has failed.
    Isolated,
}

impl Standing {
    /// Returns whether a caller should look up services at another master.
    pub fn defers_to_others(self) -> bool {
        !matches!(self, Self::Current | Self::LastKnown)
    }
}

/// What a master has observed of its own pauses, and has heard from its agents.
#[derive(Debug, Default)]
pub struct Evidence {
    ticked_at: Option<Millis>,
    resumed_at: Option<Millis>,
    unanswered_since: Option<Millis>,
    other_leader_at: Option<Millis>,
}

impl Evidence {
    /// Records that the process runs. It must be called several times a second.
    pub fn tick(&mut self, now: Millis, age_ms: u64) {
        if self.was_paused(now) {
            // What the agents have said before the pause proves nothing.
            (self.resumed_at, self.unanswered_since) = (Some(now), self.ticked_at);
        }
        if age_ms <= CURRENT_AGE_MAX_MS {
            (self.unanswered_since, self.other_leader_at) = (None, None);
        }
        self.ticked_at = Some(now);
    }

    /// Records a question to the agents. `has_agents` is whether the cluster has any to answer it.
    pub fn note_question(&mut self, now: Millis, has_agents: bool) {
        self.unanswered_since = self.unanswered_since.or(Some(now)).filter(|_| has_agents);
    }

    /// Records that an agent has heard from another leader `silence_ms` ago, or has none. Agents
    /// keep waiting for a dead leader, so only a recent message newer than the state counts.
    pub fn note_answer(&mut self, now: Millis, silence_ms: Option<u32>, age_ms: u64) {
        self.unanswered_since = None;
        let recent = silence_ms.filter(|ms| *ms <= LEADER_SILENCE_MAX_MS);
        if recent.is_some_and(|ms| u64::from(ms) + WITNESS_AGE_MIN_MS < age_ms) {
            self.other_leader_at = Some(now);
        }
    }

    /// Judges a state of this age.
    pub fn standing(&self, now: Millis, age_ms: u64) -> Standing {
        if age_ms <= CURRENT_AGE_MAX_MS {
            Standing::Current
        } else if self.was_paused(now) || self.resumed_at.is_some_and(|at| now < at + CATCH_UP) {
            Standing::Resuming
        } else if self
            .other_leader_at
            .is_some_and(|at| now < at + REPORT_LIFETIME)
        {
            Standing::Superseded
        } else if self
            .unanswered_since
            .is_some_and(|at| now >= at + ANSWER_TIMEOUT)
        {
            Standing::Isolated
        } else {
            Standing::LastKnown
        }
    }

    fn was_paused(&self, now: Millis) -> bool {
        self.ticked_at.is_some_and(|at| now > at + GAP)
    }
}

/// Decides whether the leader's messages prove that a follower is current. After a pause or a
/// partition, the first ones that arrive are as old as its state.
#[derive(Debug, Default)]
pub struct Backlog {
    heard_at: Option<Millis>,
    doubted_since: Option<Millis>,
}

impl Backlog {
    /// Records a new message, and returns whether it can be trusted without asking the leader.
    pub fn trusts_message(&mut self, now: Millis, is_ready: bool) -> bool {
        if self.heard_at.replace(now).is_none_or(|at| now > at + GAP) {
            self.doubted_since = Some(now);
        }
        // Over a slow link, the leader's confirmation may never arrive in time.
        self.doubted_since
            .take_if(|since| is_ready && now >= *since + BACKLOG);
        self.doubted_since.is_none()
    }

    /// Records that the leader has confirmed the state.
    pub fn clear(&mut self) {
        self.doubted_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::Standing::{Current, Isolated, LastKnown, Resuming, Superseded};
    use super::*;

    #[test]
    fn only_a_live_leader_that_outlived_the_state_supersedes_it() {
        let (mut evidence, now) = (Evidence::default(), Millis(100_000));
        for (silence_ms, age_ms) in [(None, 8_000), (Some(7_000), 8_000), (Some(20_000), 60_000)] {
            evidence.note_answer(now, silence_ms, age_ms);
            assert_eq!(evidence.standing(now, age_ms), LastKnown);
        }
        evidence.note_answer(now, Some(500), 8_000);
        evidence.note_answer(now, None, 8_000);
        assert_eq!(evidence.standing(now, 8_000), Superseded);
        assert_eq!(evidence.standing(now + REPORT_LIFETIME, 13_000), LastKnown);
        evidence.tick(now, 100);
        assert_eq!(evidence.standing(now + GAP, 1_100), LastKnown);
    }

    #[test]
    fn master_is_isolated_while_existing_agents_do_not_answer() {
        let mut evidence = Evidence::default();
        for (now, has_agents, expected) in [
            (0, false, LastKnown),
            (3_000, true, LastKnown),
            (5_000, true, Isolated),
        ] {
            evidence.note_question(Millis(now), has_agents);
            assert_eq!(evidence.standing(Millis(now), 9_000), expected);
        }
        evidence.note_answer(Millis(5_000), None, 9_000);
        assert_eq!(evidence.standing(Millis(5_000), 9_000), LastKnown);
    }

    #[test]
    fn resumed_master_defers_until_it_has_news() {
        let mut evidence = Evidence::default();
        evidence.tick(Millis(0), 0);
        assert_eq!(evidence.standing(Millis(9_000), 9_000), Resuming);
        evidence.tick(Millis(9_000), 9_000);
        assert_eq!(evidence.standing(Millis(9_100), 9_100), Resuming);
        assert_eq!(evidence.standing(Millis(9_100), 0), Current);
        assert_eq!(evidence.standing(Millis(10_000), 10_000), Isolated);
    }

    #[test]
    fn messages_after_a_gap_count_once_confirmed_or_steady() {
        let mut backlog = Backlog::default();
        assert!(!backlog.trusts_message(Millis(0), true));
        backlog.clear();
        assert!(backlog.trusts_message(Millis(100), true));
        for (now, is_ready) in [(9_000, true), (10_000, true), (11_000, false)] {
            assert!(!backlog.trusts_message(Millis(now), is_ready));
        }
        assert!(backlog.trusts_message(Millis(11_100), true));
    }
}
