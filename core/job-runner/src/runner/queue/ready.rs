//! The runs that wait for resources. They are kept as intervals, because every view copies them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use caprock_jobs::{Index, JobId};

type RunId = (JobId, Index);

/// An ordered set of runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ready {
    /// The first index of each interval, by its last run. No two intervals are adjacent.
    intervals: BTreeMap<RunId, Index>,
    len: usize,
}

impl Ready {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the first and the last index of the interval that has a run.
    fn interval_of(&self, run: RunId) -> Option<(Index, Index)> {
        let ((id, last), first) = self.intervals.range(run..).next()?;
        (*id == run.0 && *first <= run.1).then_some((*first, *last))
    }

    pub fn contains(&self, run: &RunId) -> bool {
        self.interval_of(*run).is_some()
    }

    pub fn range(&self, runs: RangeInclusive<RunId>) -> impl Iterator<Item = RunId> {
        let (start, end) = runs.into_inner();
        let intervals = self.intervals.range(start..);
        let all = intervals.flat_map(move |(&(id, last), &first)| {
            let first = (id, first).max(start).1;
            (first.0..=last.0).map(move |index| (id, Index(index)))
        });
        all.take_while(move |run| *run <= end)
    }

    pub fn insert(&mut self, run: RunId) {
        if self.contains(&run) {
            return;
        }
        let (id, index) = run;
        let (previous, next) = (index.0.checked_sub(1), index.0.checked_add(1));
        let first = previous.and_then(|it| self.intervals.remove(&(id, Index(it))));
        let following = next.and_then(|it| self.interval_of((id, Index(it))));
        let last = following.map_or(index, |(_, last)| last);
        self.intervals.insert((id, last), first.unwrap_or(index));
        self.len += 1;
    }

    /// Returns whether the set had the run.
    pub fn remove(&mut self, run: &RunId) -> bool {
        let Some((first, last)) = self.interval_of(*run) else {
            return false;
        };
        let (id, index) = *run;
        if index < last {
            self.intervals.insert((id, last), Index(index.0 + 1));
        } else {
            self.intervals.remove(run);
        }
        if first < index {
            self.intervals.insert((id, Index(index.0 - 1)), first);
        }
        self.len -= 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn any_run() -> impl Strategy<Value = RunId> {
        (0..3_u64, 0..8_u32).prop_map(|(id, index)| (JobId(id), Index(index)))
    }

    proptest! {
        #[test]
        fn behaves_like_an_ordered_set(
            writes in prop::collection::vec((any_run(), any::<bool>()), 0..80),
            (one, other) in (any_run(), any_run()),
        ) {
            let (mut ready, mut plain) = (Ready::default(), BTreeSet::new());
            for (run, is_added) in writes {
                if is_added {
                    ready.insert(run);
                    plain.insert(run);
                } else {
                    prop_assert_eq!(ready.remove(&run), plain.remove(&run));
                }
                prop_assert_eq!(ready.len(), plain.len());
                prop_assert_eq!(ready.contains(&one), plain.contains(&one));
                let runs = one.min(other)..=one.max(other);
                prop_assert!(ready.range(runs.clone()).eq(plain.range(runs).copied()));
                let has_next = |run: &RunId| plain.contains(&(run.0, Index(run.1.0 + 1)));
                let ends = plain.iter().filter(|run| !has_next(run));
                prop_assert!(ready.intervals.keys().eq(ends));
            }
        }
    }
}
