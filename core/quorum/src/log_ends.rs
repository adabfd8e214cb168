//! Remembers where a leader's log ended a short time ago. A busy member always lacks the newest
//! entries, so it is compared with an earlier end. The number of missing entries would say little,
//! because one entry can take a minute to arrive.

use std::collections::VecDeque;

use caprock_model::{DurationMs, Millis};

/// The recent ends of the log during one leadership.
#[derive(Clone, Debug)]
pub struct LogEnds {
    /// How long a member may take to store an entry.
    allowed: DurationMs,
    /// Each end with the time at which it was first seen, oldest first.
    ends: VecDeque<(Millis, u64)>,
}

impl LogEnds {
    /// Creates an empty record for members that may take `allowed` to store an entry.
    pub fn new(allowed: DurationMs) -> Self {
        let ends = VecDeque::new();
        Self { allowed, ends }
    }

    /// Records the index of the log's last entry.
    pub fn note(&mut self, now: Millis, end: u64) {
        if self.ends.back().is_none_or(|(_, last)| *last != end) {
            self.ends.push_back((now, end));
        }
        let is_old = |(at, _): &(Millis, u64)| now.since(*at) >= self.allowed;
        while self.ends.get(1).is_some_and(is_old) {
            self.ends.pop_front();
        }
    }

    /// Returns the end of the log at this time, or `None` if nothing was recorded until then.
    pub fn at(&self, time: Millis) -> Option<u64> {
        let mut newest_first = self.ends.iter().rev();
        newest_first.find_map(|(at, end)| (*at <= time).then_some(*end))
    }

    /// Returns the last entry that every member has had enough time to store, if there is one.
    pub fn overdue(&self, now: Millis) -> Option<u64> {
        self.at(now - self.allowed)
    }

    /// Returns the entry that a usable member has stored. At the start of a leadership it is the
    /// first recorded end, so that no member counts before it has stored something.
    pub fn due(&self, now: Millis) -> Option<u64> {
        let first = self.ends.front().map(|(_, end)| *end);
        self.overdue(now).or(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_is_due_after_the_allowed_time() {
        let mut ends = LogEnds::new(DurationMs(2_000));
        assert_eq!(ends.due(Millis(0)), None);
        ends.note(Millis(0), 10);
        ends.note(Millis(500), 20);
        assert_eq!(ends.due(Millis(600)), Some(10));
        assert_eq!(ends.overdue(Millis(600)), None);
        assert_eq!(ends.overdue(Millis(2_499)), Some(10));
        assert_eq!(ends.due(Millis(2_500)), Some(20));
    }

    #[test]
    fn record_of_a_busy_log_is_bounded() {
        let mut ends = LogEnds::new(DurationMs(2_000));
        for step in 0..1_000 {
            ends.note(Millis(step * 20), step.unsigned_abs());
        }
        assert_eq!(ends.ends.len(), 101);
        assert_eq!(ends.due(Millis(999 * 20)), Some(899));
    }
}
