//! `--reattach-rate`: how many agents a second are asked to attach. After an election all of
//! them are there at once, over streams that were open before. Each hears of its leader only when
//! its turn has come: even one message to each would hold up the first offers for long.

use std::collections::VecDeque;

use caprock_model::{DurationMs, Millis};

use crate::context::StepContext;
use crate::input::{AgentSessionId, TimerKey};
use crate::orders;
use crate::state::LeaderState;

const MICROS_PER_SECOND: i64 = 1_000_000;
/// The turns of so long a time are given together.
const SLICE: DurationMs = DurationMs(10);
/// Turns that were not used are kept for so long. A leader that is behind does not make up for
/// more: it would fall behind further.
const KEPT: DurationMs = DurationMs(2 * SLICE.0);

/// Spreads agents over time.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// A timer is set as long as one waits.
    waiting: VecDeque<AgentSessionId>,
    /// When the next turn is, in microseconds: a rate may be above one per millisecond.
    next_us: i64,
}

impl Pace {
    /// The stream whose turn it is; at a rate of 0 none waits.
    fn next_due(&mut self, now: Millis, per_second: u32) -> Option<AgentSessionId> {
        let micros = |time: Millis| time.0.saturating_mul(1_000);
        if self.next_us > micros(now) {
            return None;
        }
        let session = self.waiting.pop_front()?;
        let gap = MICROS_PER_SECOND.checked_div(i64::from(per_second));
        let earliest = micros(now - KEPT);
        self.next_us = self.next_us.max(earliest).saturating_add(gap.unwrap_or(0));
        Some(session)
    }

    fn wake_at(&self, now: Millis) -> Option<Millis> {
        let next = Millis(self.next_us.saturating_add(999) / 1_000);
        (!self.waiting.is_empty()).then(|| next.max(now + SLICE))
    }
}

impl LeaderState {
    pub(super) fn wait_for_turn(&mut self, cx: &mut StepContext<'_>, session: AgentSessionId) {
        self.pace.waiting.push_back(session);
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
            next_us: 0,
        }
    }

    fn turns(pace: &mut Pace, now: i64, per_second: u32) -> usize {
        std::iter::from_fn(|| pace.next_due(Millis(now), per_second)).count()
    }

    #[test]
    fn a_crowd_is_spread_at_the_rate() {
        let mut pace = crowd(1_000);
        assert_eq!(turns(&mut pace, 5_000, 2_000), 41);
        assert_eq!(pace.wake_at(Millis(5_000)), Some(Millis(5_010)));
        assert_eq!(turns(&mut pace, 5_010, 2_000), 20);
        assert_eq!(turns(&mut pace, 5_025, 2_000), 30);
    }

    #[test]
    fn a_leader_that_is_behind_does_not_make_up_for_it() {
        let mut pace = crowd(1_000);
        turns(&mut pace, 5_000, 2_000);
        assert_eq!(turns(&mut pace, 5_300, 2_000), 41);
    }

    #[test]
    fn a_slow_rate_wakes_nobody_in_between() {
        let mut pace = crowd(2);
        assert_eq!(turns(&mut pace, 5_000, 1), 1);
        assert_eq!(pace.wake_at(Millis(5_000)), Some(Millis(5_980)));
        assert_eq!(turns(&mut pace, 5_980, 1), 1);
        assert_eq!(pace.wake_at(Millis(5_980)), None);
    }

    #[test]
    fn without_a_rate_nobody_waits() {
        assert_eq!(turns(&mut crowd(1_000), 1, 0), 1_000);
    }
}
