//! Which finished jobs keep their details. The others are reduced to their outcomes.
//!
//! An owner loses a recent result only if its own jobs exceed the limits. When all owners together
//! exceed them, those with more than an equal part lose results that are no longer recent. Recent
//! results are bounded by refusing new jobs, which takes more than ten very busy owners.

pub(super) mod accounting;
mod outcomes;

use std::collections::BTreeMap;

use caprock_jobs::record::{Key, Stored};
use caprock_jobs::{Index, JobId};
use caprock_model::account::{Share, Work};
use caprock_model::{DurationMs, Millis};
use caprock_registry::Feature;

use super::{Changed, JobTable, Refusal};
use crate::job::Job;

pub(crate) const JOBS_MAX: usize = 1_000;
const RUNS_MAX: usize = 20_000;
/// The records of finished jobs may take this fraction of the quota, because no user can delete
/// them.
const QUOTA_DIVISOR: usize = 16;
/// The time for which no other owner can displace a result.
const RECENT: DurationMs = DurationMs::from_secs(10 * 60);
/// The shared limit of recent results, as a multiple of the limits above. Their bytes need none,
/// because they count as part of the state.
const RECENT_FACTOR: usize = 10;

/// Numbers of jobs, of runs and of bytes.
type Size = [usize; 3];

/// The finished jobs of one owner, oldest first.
#[derive(Clone, Debug, Default)]
struct Results {
    jobs: BTreeMap<(Millis, JobId), Size>,
    size: Size,
}

/// What the limits of the history follow from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The quota of the replicated state, in bytes.
    pub quota: usize,
    /// The number of unfinished jobs that the queue accepts.
    pub queued_jobs: usize,
    pub common_revision: Option<u32>,
}

/// The finished jobs.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// The jobs that have their details, by owner.
    owners: BTreeMap<String, Results>,
    total: Size,
    outcomes: outcomes::Outcomes,
}

impl History {
    pub fn add(&mut self, now: Millis, job: &Job) {
        if job.expired.is_some() {
            return self.outcomes.add(now, job);
        }
        let runs = job.runs.iter().map(|run| run.encode().len());
        let versions = job.history.values().map(|version| version.encode().len());
        let bytes = job.encode().len() + runs.chain(versions).sum::<usize>();
        let size = [1, job.runs.len(), bytes];
        // The clock of the previous leader may have been ahead by any amount.
        let ended_at = job.ended_at.unwrap_or(now).min(now);
        let results = self.owners.entry(job.owner().into_owned()).or_default();
        results.jobs.insert((ended_at, job.id), size);
        for (at, amount) in size.into_iter().enumerate() {
            results.size[at] += amount;
            self.total[at] += amount;
        }
    }

    /// Checks that the recent results leave space for another job of this owner.
    pub fn admit(&self, owner: &str) -> Result<(), Refusal> {
        let own = self.owners.get(owner).map_or([0; 3], |it| it.size);
        let fits = |at: usize, limit| {
            let (own, used) = (own[at], self.total[at]);
            Share { own, used, limit }.fits(1, Work::New)
        };
        if fits(0, RECENT_FACTOR * JOBS_MAX) && fits(1, RECENT_FACTOR * RUNS_MAX) {
            return Ok(());
        }
        Err(Refusal::Conflict(format!(
            "the history is full of recent results: it holds {} jobs with {} tasks, of which you \
             have {} with {}; try again in a few minutes",
            self.total[0], self.total[1], own[0], own[1]
        )))
    }

    /// Reduces the jobs that exceed the limits to their outcomes, and deletes the oldest of those.
    pub fn limit(
        &mut self,
        now: Millis,
        limits: Limits,
        jobs: &mut JobTable,
        changed: &mut Changed,
    ) {
        let size = [JOBS_MAX, RUNS_MAX, limits.quota / QUOTA_DIVISOR];
        while let Some(id) = self.evict(now, size) {
            if (limits.common_revision).is_some_and(|it| !Feature::Outcomes.is_in(it)) {
                delete(id, jobs, changed);
                continue;
            }
            let job = &mut jobs[&id];
            changed.extend(keys_of(job));
            *job = job.outcome();
            self.outcomes.add(now, job);
        }
        // All owners together may queue half as many jobs again as the limit.
        let count = (limits.queued_jobs).saturating_add(limits.queued_jobs.div_ceil(2));
        for id in self.outcomes.evict(count, limits.quota) {
            delete(id, jobs, changed);
        }
    }

    /// Removes the oldest job that has to go, if there is one.
    fn evict(&mut self, now: Millis, limits: Size) -> Option<JobId> {
        let exceeded = || (0..limits.len()).filter(|at| self.total[*at] > limits[*at]);
        exceeded().next()?;
        let candidates = self.owners.iter().filter_map(|(owner, results)| {
            let (oldest, _) = results.jobs.first_key_value()?;
            let exceeds = |parts: usize| exceeded().any(|at| results.size[at] > limits[at] / parts);
            let has_to_go = match now.since(oldest.0) < RECENT {
                // The newest job stays, because its user may be waiting for the result.
                true => exceeds(1) && results.jobs.len() > 1,
                false => exceeds(self.owners.len()),
            };
            has_to_go.then_some((oldest, owner))
        });
        let owner = candidates.min()?.1.clone();
        self.take(&owner, |_| true)
    }

    /// Removes a job that runs again.
    pub fn remove(&mut self, job: &Job) {
        self.take(&job.owner(), |id| id == job.id);
    }

    /// Removes the oldest of an owner's jobs that match.
    fn take(&mut self, owner: &str, matches: impl Fn(JobId) -> bool) -> Option<JobId> {
        let results = self.owners.get_mut(owner)?;
        let key = *results.jobs.keys().find(|(_, id)| matches(*id))?;
        let ((_, id), size) = results.jobs.remove_entry(&key)?;
        for (at, amount) in size.into_iter().enumerate() {
            results.size[at] -= amount;
            self.total[at] -= amount;
        }
        if results.jobs.is_empty() {
            self.owners.remove(owner);
        }
        Some(id)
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
