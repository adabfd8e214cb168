//! Implements `--reattach-rate`, the number of agents per second that are asked to attach. After an
//! election, all agents are already connected. Each one is told about the new leader only when its
//! turn comes, because even one message per agent would significantly delay the first offers.
//! Agents with a status update, a launch or a kill in flight take the first turns.

use std::collections::BTreeSet;

use caprock_model::{DurationMs, Millis};
use caprock_proto::caprock::session::from_agent::Message;

use crate::context::StepContext;
use crate::input::{AgentSessionId, TimerKey};
use crate::orders;
use crate::state::LeaderState;

const MICROS_PER_SECOND: i64 = 1_000_000;
/// Agents whose turns to attach fall within this interval are asked in one batch.
const SLICE: DurationMs = DurationMs(10);
/// The first batch has the turns of this much time. It is small because it delays the first offers.
const FIRST: DurationMs = DurationMs(2 * SLICE.0);
/// How long unused turns accumulate after that. It is about as long as a busy leader takes between
/// two batches. A leader that is later skips older turns, since catching up would delay it further.
const KEPT: DurationMs = DurationMs(3 * SLICE.0);
/// A follower also receives the notices that are meant for another new leader. After this time
/// without a notice, it assumes that those updates were delivered.
const PREFERENCE: DurationMs = DurationMs::from_secs(60);

/// Returns whether a message from an agent that is not attached shows that it has updates. An agent
/// that has missed the end of this member's last leadership sends them instead of a notice.
pub(crate) fn shows_updates(message: &Message) -> bool {
    matches!(
        message,
        Message::HasUpdates(_) | Message::Update(_) | Message::OperationUpdate(_)
    )
}

/// Spreads agent attachments over time.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// The streams waiting for a turn. A leader has a timer set whenever this is not empty.
    waiting: BTreeSet<AgentSessionId>,
    /// The waiting streams whose agents have work in flight, and when the last one was added.
    preferred: BTreeSet<AgentSessionId>,
    preferred_at: Millis,
    /// The time of the next turn, in microseconds because the rate may exceed one per millisecond.
    next_us: i64,
    /// Whether other streams were waiting at the last turn.
    is_under_way: bool,
}

impl Pace {
    pub fn add(&mut self, session: AgentSessionId) {
        self.waiting.insert(session);
    }

    pub fn remove(&mut self, session: AgentSessionId) {
        self.waiting.remove(&session);
        self.preferred.remove(&session);
    }

    /// Moves a waiting stream ahead of those whose agents have nothing to report.
    pub fn prefer(&mut self, now: Millis, session: AgentSessionId) {
        if std::mem::replace(&mut self.preferred_at, now) + PREFERENCE < now {
            self.preferred.clear();
        }
        self.preferred.extend(self.waiting.get(&session));
    }

    /// Returns the next stream whose turn has come. A rate of 0 means no limit.
    fn next_due(&mut self, now: Millis, per_second: u32) -> Option<AgentSessionId> {
        let micros = |time: Millis| time.0.saturating_mul(1_000);
        if self.next_us > micros(now) {
            return None;
        }
        let session = *self.preferred.first().or(self.waiting.first())?;
        self.remove(session);
        let gap = MICROS_PER_SECOND.checked_div(i64::from(per_second));
        let earliest = micros(now - if self.is_under_way { KEPT } else { FIRST });
        self.is_under_way = !self.waiting.is_empty();
        self.next_us = self.next_us.max(earliest).saturating_add(gap.unwrap_or(0));
        Some(session)
    }

    /// Returns how long it takes, in whole seconds, to give each waiting stream its turn.
    pub fn duration(&self, per_second: u32) -> DurationMs {
        let waiting = i64::try_from(self.waiting.len()).unwrap_or(i64::MAX);
        DurationMs::from_secs(waiting.checked_div(per_second.into()).unwrap_or(0))
    }

    fn wake_at(&self, now: Millis) -> Option<Millis> {
        let next = Millis(self.next_us.saturating_add(999) / 1_000);
        (!self.waiting.is_empty()).then(|| next.max(now + SLICE))
    }
}

impl LeaderState {
    pub(super) fn wait_for_turn(&mut self, cx: &mut StepContext<'_>, session: AgentSessionId) {
        self.pace.add(session);
        if self.pace.waiting.len() == 1 {
            self.give_turns(cx);
        }
    }

    pub(crate) fn give_turns(&mut self, cx: &mut StepContext<'_>) {
        while let Some(session) = self.pace.next_due(cx.now, cx.config.reattach_rate) {
            if self.agents.end_wait(session) {
                orders::greet(cx, &self.agents, session);
            }
        }
        if let Some(at) = self.pace.wake_at(cx.now) {
            cx.wake(at, TimerKey::GiveTurns);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crowd(count: u64) -> Pace {
        Pace {
            waiting: (0..count).map(AgentSessionId).collect(),
            ..Pace::default()
        }
    }

    fn turns(pace: &mut Pace, now: i64, per_second: u32) -> usize {
        std::iter::from_fn(|| pace.next_due(Millis(now), per_second)).count()
    }

    #[test]
    fn burst_of_agents_is_spread_at_the_configured_rate() {
        let mut pace = crowd(1_000);
        assert_eq!(turns(&mut pace, 5_000, 2_000), 41);
        assert_eq!(pace.wake_at(Millis(5_000)), Some(Millis(5_010)));
        assert_eq!(turns(&mut pace, 5_010, 2_000), 20);
        assert_eq!(turns(&mut pace, 5_025, 2_000), 30);
    }

    #[test]
    fn late_leader_does_not_catch_up_on_missed_turns() {
        let mut pace = crowd(1_000);
        turns(&mut pace, 5_000, 2_000);
        assert_eq!(turns(&mut pace, 5_300, 2_000), 61);
    }

    #[test]
    fn busy_leader_keeps_the_rate() {
        let mut pace = crowd(3_000);
        turns(&mut pace, 5_000, 2_000);
        let batches = (1..=20).map(|batch| turns(&mut pace, 5_000 + 30 * batch, 2_000));
        assert_eq!(batches.sum::<usize>(), 1_200);
    }

    #[test]
    fn slow_rate_sets_no_timers_between_turns() {
        let mut pace = crowd(2);
        assert_eq!(turns(&mut pace, 5_000, 1), 1);
        assert_eq!(pace.wake_at(Millis(5_000)), Some(Millis(5_980)));
        assert_eq!(turns(&mut pace, 5_980, 1), 1);
        assert_eq!(pace.wake_at(Millis(5_980)), None);
    }

    #[test]
    fn rate_of_zero_disables_pacing() {
        assert_eq!(turns(&mut crowd(1_000), 1, 0), 1_000);
    }
}
