//! Spaces out costly rounds, so that a long queue leaves the runner time for requests.
//!
//! A round counts its steps, because this crate has no clock. After a costly one, the next waits
//! for a multiple of that cost. New jobs need not wait for it: see `round::express`.
//!
//! Without the pauses, a submission and the start of a small job cost eight times the CPU time.
//! `round` describes the measurement.

use std::collections::BTreeSet;

use caprock_jobs::JobId;
use caprock_model::{DurationMs, Millis};

use super::round::Uncontested;

/// Bounds the pause, unless only time has passed.
const PAUSE_MAX: DurationMs = DurationMs::from_secs(2);
/// The number of agents for which a first round is assumed to take a millisecond.
const AGENTS_PER_MS: i64 = 20;
/// With more new jobs than this, all of them wait for the next round.
const ARRIVALS_MAX: usize = 64;

/// Why a round is due, the least urgent cause first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    #[default]
    Time,
    Change,
    /// A task has ended, or a run has begun to wait.
    Work,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Pace {
    pub is_enabled: bool,
    /// The time and the cost of the last round.
    last: Option<(Millis, DurationMs)>,
    /// The most urgent cause of the next round, and when it arose.
    due: Option<(Millis, Cause)>,
    /// The number of tasks after the last launch.
    pub tasks: usize,
    /// The jobs that no round has seen.
    arrivals: BTreeSet<JobId>,
    /// Whether the submissions of those jobs have been answered.
    are_answered: bool,
    /// For how long a new leader puts off its first round, unless there is work.
    head_start: DurationMs,
    pub uncontested: Option<Uncontested>,
}

impl Pace {
    pub fn note_arrival(&mut self, id: JobId) {
        if self.is_enabled && self.arrivals.len() <= ARRIVALS_MAX {
            self.arrivals.insert(id);
        }
    }

    /// Returns whether the new jobs are left to the next step, so that this one answers quickly.
    pub fn answers_first(&mut self, now: Millis) -> bool {
        // A stream of new jobs must not put off the round for ever.
        let is_overdue = self.next_round().is_some_and(|at| at < now);
        let waits = !self.are_answered && !self.arrivals.is_empty() && !is_overdue;
        self.are_answered |= waits;
        waits
    }

    /// Returns the new jobs, or `None` if they are left to the round.
    pub fn take_arrivals(&mut self) -> Option<BTreeSet<JobId>> {
        let is_ready = self.are_answered || self.arrivals.is_empty();
        (is_ready && self.arrivals.len() <= ARRIVALS_MAX).then(|| {
            self.are_answered = false;
            std::mem::take(&mut self.arrivals)
        })
    }

    /// Lets the requests that have waited for an election go before a first round that is costly.
    pub fn estimate_first_round(&mut self, waiting: usize, agents: usize) {
        self.head_start = DurationMs(waiting.min(agents) as i64 / AGENTS_PER_MS);
    }

    pub fn note_round(&mut self, now: Millis, cost: DurationMs) {
        *self = Self {
            is_enabled: self.is_enabled,
            last: Some((now, cost)),
            ..Self::default()
        };
    }

    pub fn request(&mut self, now: Millis, cause: Cause) {
        if self.due.is_none_or(|(_, before)| before < cause) {
            self.due = Some((now, cause));
        }
    }

    /// Returns when the requested round may run.
    pub fn next_round(&self) -> Option<Millis> {
        let (since, cause) = self.due?;
        let Some((last, cost)) = self.last.filter(|(_, cost)| cost.0 > 0) else {
            let is_first = self.last.is_none() && cause < Cause::Work;
            return Some(if is_first {
                since + self.head_start
            } else {
                since
            });
        };
        let pause = match cause {
            Cause::Time => DurationMs(50 * cost.0),
            Cause::Change => DurationMs(15 * cost.0).min(PAUSE_MAX),
            Cause::Work => DurationMs(4 * cost.0).min(PAUSE_MAX),
        };
        // The request that has caused the round is answered first.
        Some((last + pause).max(since + cost.min(PAUSE_MAX)))
    }
}
