//! The finished jobs, and the one budget that bounds them. It never refuses work.
//!
//! A job first loses its details, in the order of `details`. Its outcome is deleted later, oldest
//! first and regardless of the owner, so that a sweep that fits into the queue can be collected.

pub(super) mod accounting;
mod details;
mod outcomes;

use std::collections::BTreeMap;

use caprock_jobs::record::{Key, Stored};
use caprock_jobs::spec::COUNT_MAX;
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;

use super::{Changed, JobTable};
use crate::job::Job;

/// However short the queue is, this many jobs can keep their details.
pub(crate) const JOBS_MIN: usize = 1_000;
/// All that the default queue holds, because a failure can end a whole pipeline at once.
const RUNS_MIN: usize = 2 * COUNT_MAX as usize + 50_000;
const RUNS_PER_JOB: usize = 10;
/// Finished jobs may take only these fractions of the quota, because no user can delete them.
/// An eighth of the default quota is 64 MB, and a task with one attempt takes about 400 bytes.
const DETAILS_DIVISOR: usize = 8;
const OUTCOMES_DIVISOR: usize = 12;

/// Numbers of jobs, of runs and of bytes.
type Size = [usize; 3];
/// When a job ended, and its ID.
type Age = (Millis, JobId);

/// What the budget of the history follows from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The quota of the replicated state, in bytes.
    pub quota: usize,
    /// The number of unfinished jobs that the queue accepts.
    pub queued_jobs: usize,
}

impl Limits {
    /// Divides the budget between details and outcomes. Otherwise the outcomes of an old cluster
    /// would fill it.
    ///
    /// The outcomes are twice as many as all owners together may queue jobs. A released version
    /// has kept that many, in 5/64 of the quota, so an upgrade would delete jobs if either limit
    /// were lower.
    fn parts(self) -> (Size, Size) {
        let jobs = self.queued_jobs.div_ceil(2).max(JOBS_MIN);
        let runs = jobs.saturating_mul(RUNS_PER_JOB).max(RUNS_MIN);
        let outcomes = jobs.saturating_mul(6);
        (
            [jobs, runs, self.quota / DETAILS_DIVISOR],
            [outcomes, usize::MAX, self.quota / OUTCOMES_DIVISOR],
        )
    }
}

/// Jobs in the order in which they leave, and their total size.
#[derive(Clone, Debug)]
struct Line<K> {
    jobs: BTreeMap<K, Size>,
    size: Size,
}

impl<K> Default for Line<K> {
    fn default() -> Self {
        Self {
            jobs: BTreeMap::new(),
            size: [0; 3],
        }
    }
}

impl<K: Ord + Copy> Line<K> {
    fn insert(&mut self, key: K, size: Size) {
        self.jobs.insert(key, size);
        self.size = std::array::from_fn(|at| self.size[at] + size[at]);
    }

    fn remove(&mut self, key: K) -> Option<Size> {
        let size = self.jobs.remove(&key)?;
        self.size = std::array::from_fn(|at| self.size[at] - size[at]);
        Some(size)
    }

    fn first(&self) -> Option<K> {
        self.jobs.keys().next().copied()
    }

    /// Returns the position of a number that exceeds its limit.
    fn excess(&self, limit: Size) -> Option<usize> {
        (0..limit.len()).rfind(|at| self.size[*at] > limit[*at])
    }
}

/// The finished jobs.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    ended_at: BTreeMap<JobId, Millis>,
    details: details::Details,
    outcomes: Line<Age>,
}

impl History {
    /// Adds a finished job, or replaces its entry.
    pub fn add(&mut self, now: Millis, job: &Job) {
        self.remove(job);
        let versions = job.history.values().map(|version| version.encode().len());
        let bytes = job.encode().len() + job.runs.stored_bytes() + versions.sum::<usize>();
        let size = [1, job.runs.len(), bytes];
        // The clock of the previous leader may have been ahead by any amount.
        let ended_at = job.ended_at.unwrap_or(now).min(now);
        self.ended_at.insert(job.id, ended_at);
        match job.expired {
            Some(_) => self.outcomes.insert((ended_at, job.id), size),
            None => self.details.insert((ended_at, job.id), size, job),
        }
    }

    /// Undoes [`History::add`].
    pub fn remove(&mut self, job: &Job) {
        if let Some(ended_at) = self.ended_at.remove(&job.id) {
            self.details.remove((ended_at, job.id));
            self.outcomes.remove((ended_at, job.id));
        }
    }

    /// Reduces the jobs that exceed the budget to their outcomes, and deletes the oldest of those.
    /// An outcome that `has_results` only leaves the budget, and is added again when they are gone.
    pub fn limit(
        &mut self,
        now: Millis,
        limits: Limits,
        has_results: impl Fn(JobId) -> bool,
        jobs: &mut JobTable,
        changed: &mut Changed,
    ) {
        let (details, outcomes) = limits.parts();
        while let Some(id) = self.details.next_to_reduce(details) {
            changed.extend(keys_of(&jobs[&id]));
            jobs[&id] = jobs[&id].outcome();
            self.add(now, &jobs[&id]);
        }
        while self.outcomes.excess(outcomes).is_some()
            && let Some((_, id)) = self.outcomes.first()
        {
            self.remove(&jobs[&id]);
            if !has_results(id) {
                delete(id, jobs, changed);
            }
        }
    }
}

/// Deletes a finished job with its records.
pub(crate) fn delete(id: JobId, jobs: &mut JobTable, changed: &mut Changed) {
    changed.extend(keys_of(&jobs.remove(id)));
}

fn keys_of(job: &Job) -> impl Iterator<Item = Key> {
    let id = job.id;
    let runs = Index::first(job.runs.len()).map(move |index| Key::Run(id, index));
    let versions = job.history.keys().map(move |it| Key::Version(id, *it));
    runs.chain(versions).chain([Key::Job(id)])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the most that 0.6.0 has kept once its results were 10 minutes old.
    fn released_parts(queued_jobs: usize, quota: usize) -> (Size, Size) {
        let newest = queued_jobs + queued_jobs.div_ceil(2);
        let older = newest;
        (
            [1_000, 20_000, quota / 16],
            [newest + older, newest + older, quota / 16 + quota / 64],
        )
    }

    #[test]
    fn full_history_of_an_earlier_release_fits() {
        for queued_jobs in [1, 999, 2_000, 2_001, 10_000, 1_000_001] {
            for quota in [1 << 20, 512 << 20] {
                let limits = Limits { quota, queued_jobs };
                let (details, outcomes) = limits.parts();
                let released = released_parts(queued_jobs, quota);
                for (limit, kept) in [(details, released.0), (outcomes, released.1)] {
                    let fits = limit.iter().zip(kept).all(|(limit, kept)| kept <= *limit);
                    assert!(fits, "{limits:?}: {kept:?} exceeds {limit:?}");
                }
            }
        }
    }
}
