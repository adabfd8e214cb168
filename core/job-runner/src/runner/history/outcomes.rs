//! Keeps the outcome of a job that has left the history, for those who wait for it or depend on it.
//!
//! The job stays under its ID, its name and its idempotency key, and loses everything that can be
//! large. The newest outcomes are as many as the queue admits jobs, so a sweep that fits into the
//! queue can be collected. The same number of older ones is divided among the owners, so that a
//! busy owner cannot displace all outcomes of the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::record::Stored;
use caprock_jobs::spec::{Service, Spec};
use caprock_model::Millis;
use caprock_model::sizes::truncated;

use super::JOBS_MAX;
use crate::job::{Job, Outcome, Run, Totals};

/// A longer reason or message is shortened.
const TEXT_BYTES: usize = 256;
/// Labels that are larger than this together are dropped.
const LABEL_BYTES: usize = 512;
/// The fractions of the quota that the newest and the older outcomes may take.
const NEWEST_DIVISOR: usize = 16;
const OLDER_DIVISOR: usize = 64;

/// When a job ended, and its ID.
type Age = (Millis, JobId);

/// The jobs that have only their outcome.
#[derive(Clone, Debug, Default)]
pub(super) struct Outcomes {
    /// Each with its owner and its size in bytes.
    newest: BTreeMap<Age, (String, usize)>,
    newest_bytes: usize,
    /// By owner, each with its size in bytes.
    older: BTreeMap<String, BTreeMap<Age, usize>>,
    older_count: usize,
    older_bytes: usize,
}

impl Outcomes {
    pub fn add(&mut self, now: Millis, job: &Job) {
        let runs = job.runs.iter().map(|run| run.encode().len());
        let bytes = job.encode().len() + runs.sum::<usize>();
        // The clock of the previous leader may have been ahead by any amount.
        let age = (job.ended_at.unwrap_or(now).min(now), job.id);
        self.newest.insert(age, (job.owner().into_owned(), bytes));
        self.newest_bytes += bytes;
    }

    /// Removes the outcomes that exceed the limits, and returns their jobs.
    pub fn evict(&mut self, count: usize, quota: usize) -> Vec<JobId> {
        let mut evicted = Vec::new();
        while (self.newest.len() > count || self.newest_bytes > quota / NEWEST_DIVISOR)
            && let Some((age, (owner, bytes))) = self.newest.pop_first()
        {
            self.newest_bytes -= bytes;
            let own = self.older.entry(owner.clone()).or_default();
            own.insert(age, bytes);
            self.older_count += 1;
            self.older_bytes += bytes;
            if own.len() > JOBS_MAX {
                evicted.extend(self.remove_oldest(&owner));
            }
        }
        while (self.older_count > count || self.older_bytes > quota / OLDER_DIVISOR)
            && let Some((owner, _)) = self.older.iter().max_by_key(|(_, own)| own.len())
        {
            let owner = owner.clone();
            evicted.extend(self.remove_oldest(&owner));
        }
        evicted
    }

    fn remove_oldest(&mut self, owner: &str) -> Option<JobId> {
        let own = self.older.get_mut(owner)?;
        let ((_, id), bytes) = own.pop_first()?;
        if own.is_empty() {
            self.older.remove(owner);
        }
        self.older_count -= 1;
        self.older_bytes -= bytes;
        Some(id)
    }
}

impl Job {
    /// Returns what remains of a finished job. A single task keeps its last attempt, and so its
    /// exit code and the place of its output.
    pub(super) fn outcome(&self) -> Self {
        let runs = || self.used_runs().filter_map(|(_, run)| run.outcome);
        let count = |outcome| runs().filter(|it| *it == outcome).count();
        let mut job = Self {
            id: self.id,
            phase: self.phase,
            principal: self.principal.clone(),
            on_behalf_of: self.on_behalf_of.clone(),
            key: self.key.clone(),
            action_key: self.action_key.clone(),
            started_by: self.started_by,
            version: self.version,
            versions: self.versions,
            ended_at: self.ended_at,
            reason: shortened(&self.reason),
            expired: Some(Totals {
                succeeded: count(Outcome::Succeeded),
                failed: count(Outcome::Failed),
                cancelled: count(Outcome::Cancelled),
            }),
            ..Self::new(Arc::new(outline(&self.spec)), self.submitted_at)
        };
        (job.timeline.cancelled_by).clone_from(&self.timeline.cancelled_by);
        job.runs = Vec::from_iter(self.runs.iter().take(job.width()).map(last_attempt));
        job
    }
}

/// Returns the fields that identify a job, and its size.
fn outline(spec: &Spec) -> Spec {
    let labels = spec.labels.iter();
    let label_bytes: usize = labels.map(|(name, value)| name.len() + value.len()).sum();
    let labels = (label_bytes <= LABEL_BYTES).then(|| spec.labels.clone());
    Spec {
        user: spec.user.clone(),
        team: spec.team.clone(),
        labels: labels.unwrap_or_default(),
        priority: spec.priority,
        cpus: spec.cpus,
        mem: spec.mem,
        disk: spec.disk,
        gpus: spec.gpus,
        count: spec.count,
        array: spec.array.clone().filter(|_| spec.count == 1),
        service: spec.service.as_ref().map(|_| Service::default()),
        schedule: spec.schedule.clone(),
        time_zone: spec.time_zone.clone(),
        ..Spec::new(&spec.name, "")
    }
}

fn last_attempt(run: &Run) -> Run {
    let mut last = run.attempts.last().cloned();
    if let Some(last) = &mut last {
        last.message = shortened(&last.message);
    }
    Run {
        ended: run.ended,
        failures: run.failures,
        outcome: run.outcome,
        counted: run.counted.clone(),
        attempts: last.into_iter().collect(),
        ..Run::default()
    }
}

fn shortened(text: &str) -> String {
    truncated(text, TEXT_BYTES).into_owned()
}
