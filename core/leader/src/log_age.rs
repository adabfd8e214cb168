//! Tracks the age of log entries. An entry's timestamp comes from the leader that wrote it, whose
//! clock may be off by hours. Ages are therefore measured locally, and entries from before the
//! election are treated as written at the election.

use std::collections::VecDeque;

use caprock_model::{DurationMs, Millis};
use caprock_registry::{LogIndex, Task};

/// The start of this leader's term.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Election {
    /// The timestamp of the election, which is comparable with those of this term's entries.
    pub at: Millis,
    /// The index of the last entry written by previous leaders.
    pub index: LogIndex,
}

impl Election {
    /// Returns when a task was launched, by this leader's clock.
    pub fn launched_at(self, task: &Task) -> Millis {
        match task.launch_index > self.index {
            true => task.launched_at,
            false => self.at,
        }
    }
}

/// Samples of the last log index over time during this term.
#[derive(Debug, Default)]
pub(crate) struct LogAge {
    election: Election,
    /// The samples, oldest first.
    ends: VecDeque<(Millis, LogIndex)>,
    expired_to: LogIndex,
}

impl LogAge {
    pub fn since(now: Millis, election: Election) -> Self {
        Self {
            election,
            ends: VecDeque::from([(now, election.index)]),
            expired_to: 0,
        }
    }

    pub fn election(&self) -> Election {
        self.election
    }

    /// Records the current end of the log. Ages greater than `most` are never queried.
    pub fn note(&mut self, now: Millis, end: LogIndex, most: DurationMs) {
        if self.ends.back().is_none_or(|(_, last)| *last < end) {
            self.ends.push_back((now, end));
        }
        while self.ends.get(1).is_some_and(|(at, _)| *at + most <= now) {
            self.ends.pop_front();
        }
        self.expired_to = self.older_than(now, most);
    }

    /// Returns the last index that had reached the greatest age at the last sample.
    pub fn expired_to(&self) -> LogIndex {
        self.expired_to
    }

    /// Returns the last index that is definitely at least `age` old, or 0 if there is none.
    pub fn older_than(&self, now: Millis, age: DurationMs) -> LogIndex {
        let old = self.ends.iter().take_while(|(at, _)| *at + age <= now);
        old.last().map_or(0, |(_, end)| *end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_never_older_than_the_term() {
        let most = DurationMs(1_000);
        let mut ages = LogAge::since(
            Millis(5_000),
            Election {
                at: Millis(5_000),
                index: 7,
            },
        );
        let old = |ages: &LogAge, now, age| ages.older_than(Millis(now), DurationMs(age));
        assert_eq!((ages.election().index, old(&ages, 5_099, 100)), (7, 0));
        assert_eq!(old(&ages, 5_100, 100), 7);
        for (now, end) in [(5_500, 8), (5_600, 8), (5_700, 12)] {
            ages.note(Millis(now), end, most);
        }
        assert_eq!(old(&ages, 5_700, 200), 8);
        assert_eq!(old(&ages, 5_700, 201), 7);
        assert_eq!(old(&ages, 9_000, 1_000), 12);
        ages.note(Millis(9_000), 13, most);
        assert_eq!(ages.ends.len(), 2);
        assert_eq!(old(&ages, 9_000, 1_000), 12);
    }
}
