//! Measures the log in bytes, so that `compaction` can bound it by size.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// The number of samples of the log size (marks) that are recorded per budget. It determines how
/// precisely the size limit is enforced.
const MARKS_PER_BUDGET: u64 = 64;

/// The size of the applied commands by log position.
#[derive(Debug)]
pub(crate) struct LogSizes {
    mark_every_bytes: u64,
    marks: Mutex<Marks>,
}

#[derive(Debug, Default)]
struct Marks {
    /// The bytes applied since the start of this process.
    total: u64,
    /// Log indexes in ascending order, each with the value of `total` after it.
    at: VecDeque<(u64, u64)>,
    /// The value of `total` at the last mark.
    marked: u64,
    /// The value of `total` at the last mark that was removed.
    removed: u64,
}

impl LogSizes {
    pub(crate) fn new(budget: u64) -> Self {
        Self {
            mark_every_bytes: (budget / MARKS_PER_BUDGET).max(1),
            marks: Mutex::default(),
        }
    }

    /// Records applied commands of this size that end at `index`.
    pub(crate) fn note_applied(&self, index: u64, bytes: u64) {
        let mut marks = self.marks.lock();
        let total = marks.total + bytes;
        marks.total = total;
        if total - marks.marked >= self.mark_every_bytes {
            marks.marked = total;
            marks.at.push_back((index, total));
        }
    }

    /// Returns the bytes applied since the start of this process.
    pub(crate) fn total(&self) -> u64 {
        self.marks.lock().total
    }

    /// Returns the approximate size of the commands after `index`.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let marks = self.marks.lock();
        let before = marks.at.iter().rfind(|(at, _)| *at <= index);
        marks.total - before.map_or(marks.removed, |(_, total)| *total)
    }

    /// Returns the index up to which the log must be purged so that about `keep` bytes remain, if
    /// it has grown beyond that. Only entries in the snapshot can be purged.
    pub(crate) fn purge_point(&self, snapshot: u64, keep: u64) -> Option<u64> {
        let mut marks = self.marks.lock();
        let mut point = None;
        while marks.total - marks.removed > keep
            && let Some(&(index, total)) = marks.at.front()
            && index <= snapshot
        {
            marks.at.pop_front();
            marks.removed = total;
            point = Some(index);
        }
        point
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purge_keeps_the_newest_bytes_and_stays_within_the_snapshot() {
        let sizes = LogSizes::new(6_400);
        for index in 1..=100 {
            sizes.note_applied(index, 100);
        }
        assert_eq!(sizes.bytes_after(0), 10_000);
        assert_eq!(sizes.purge_point(0, 3_000), None);
        assert_eq!(sizes.purge_point(50, 3_000), Some(50));
        assert_eq!(sizes.bytes_after(50), 5_000);
        assert_eq!(sizes.purge_point(100, 3_000), Some(70));
        assert_eq!(sizes.purge_point(100, 3_000), None);
        assert_eq!(sizes.bytes_after(100), 0);
    }

    #[test]
    fn entry_larger_than_the_budget_is_purged() {
        let sizes = LogSizes::new(6_400);
        sizes.note_applied(7, 1_000_000);
        assert_eq!(sizes.purge_point(7, 3_200), Some(7));
    }
}
