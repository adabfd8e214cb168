//! Rate-limits allocation runs. An isolated event triggers a run immediately. During a burst, runs
//! are spaced so that they use only a small fraction of the leader's time.

use caprock_model::{DurationMs, Millis};

/// The approximate cost of visiting an agent, checking whether a framework may be offered it, and
/// making an offer. `cargo bench -p caprock-leader` measures these in its cases for an interval
/// with nothing free, filters, and a cycle from idle. They need not be exact, because they only
/// determine what fraction of the leader's time allocation may use.
const AGENT_NS: i64 = 1_000;
const QUESTION_NS: i64 = 300;
const OFFER_NS: i64 = 15_000;

/// The pause after a run, as a multiple of its duration. Full runs pause longer so that
/// single-agent events can be handled in between.
const PAUSE: i64 = 4;
const PAUSE_OF_FULL_RUNS: i64 = 10;

/// The amount of work done by a run.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Work {
    pub agents: usize,
    pub questions: usize,
    pub offers: usize,
}

impl Work {
    fn length_ns(self) -> i64 {
        let parts = [
            (self.agents, AGENT_NS),
            (self.questions, QUESTION_NS),
            (self.offers, OFFER_NS),
        ];
        let part = |(count, cost): (usize, i64)| {
            let count = i64::try_from(count).unwrap_or(i64::MAX);
            count.saturating_mul(cost)
        };
        parts.into_iter().map(part).fold(0, i64::saturating_add)
    }
}

/// The earliest times of the next runs.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Pace {
    any: Millis,
    full: Millis,
}

impl Pace {
    /// Returns the earliest time for a run requested at `wanted`.
    pub fn any(&self, wanted: Millis) -> Millis {
        wanted.max(self.any)
    }

    /// Returns the earliest time for a run over all agents.
    pub fn full(&self, wanted: Millis) -> Millis {
        wanted.max(self.any).max(self.full)
    }

    /// Records a run and schedules the pause after it. The pause is at least `least` and at most
    /// `most`, when the periodic allocation runs anyway.
    pub fn ran(
        &mut self,
        now: Millis,
        work: Work,
        is_full: bool,
        limits: (DurationMs, DurationMs),
    ) {
        let (least, most) = limits;
        let length_ns = work.length_ns();
        let pause = |times: i64| {
            let pause = DurationMs(length_ns.saturating_mul(times) / 1_000_000);
            now + pause.max(least).min(most.max(least))
        };
        self.any = pause(PAUSE);
        if is_full {
            self.full = pause(PAUSE_OF_FULL_RUNS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: (DurationMs, DurationMs) = (DurationMs(2), DurationMs(1_000));

    fn after(work: Work, is_full: bool) -> (i64, i64) {
        let mut pace = Pace::default();
        pace.ran(Millis(100), work, is_full, LIMITS);
        (pace.any(Millis(0)).0 - 100, pace.full(Millis(0)).0 - 100)
    }

    #[test]
    fn isolated_event_is_not_delayed() {
        assert_eq!(Pace::default().any(Millis(7)), Millis(7));
        assert_eq!(Pace::default().full(Millis(7)), Millis(7));
    }

    #[test]
    fn pauses_grow_with_the_work() {
        let work = |agents, questions, offers| Work {
            agents,
            questions,
            offers,
        };
        assert_eq!(after(work(1, 50, 1), false), (2, 2));
        assert_eq!(after(work(2_000, 10_000, 0), false), (20, 20));
        assert_eq!(after(work(2_000, 10_000, 0), true), (20, 50));
        assert_eq!(after(work(1_000, 0, 1_000), true), (64, 160));
        assert_eq!(after(work(50_000, 10_000_000, 0), true), (1_000, 1_000));
        assert_eq!(after(work(usize::MAX, 1, 1), true), (1_000, 1_000));
    }
}
