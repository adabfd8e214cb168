//! Keeps the outcome of a job that has left the history, for those who wait for it or depend on it.
//!
//! The job stays under its ID, its name and its idempotency key, and loses everything that can be
//! large.

use std::sync::Arc;

use caprock_jobs::spec::{Service, Sources, Spec};
use caprock_model::sizes::truncated;

use crate::job::{Job, Outcome, Run, Runs, Totals};

/// A longer reason or message is shortened.
const TEXT_BYTES: usize = 256;
/// Labels that are larger than this together are dropped.
const LABEL_BYTES: usize = 512;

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
            is_unneeded: self.is_unneeded,
            read_until: self.read_until,
            is_cleaned: self.is_cleaned,
            reason: shortened(&self.reason),
            expired: Some(Totals {
                succeeded: count(Outcome::Succeeded),
                failed: count(Outcome::Failed),
                cancelled: count(Outcome::Cancelled),
            }),
            ..Self::new(Arc::new(outline(&self.spec)), self.submitted_at)
        };
        (job.timeline.cancelled_by).clone_from(&self.timeline.cancelled_by);
        if let Some(run) = self.runs.first().filter(|_| job.width() > 0) {
            job.runs = Runs::fresh(1);
            job.runs[0] = last_attempt(run);
        }
        job
    }
}

/// Returns the fields that identify a job, its size, and what it has in the store.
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
        values: match &*spec.values {
            [only] => [shortened(only)].into(),
            _ => [].into(),
        },
        service: spec.service.as_ref().map(|_| Service::default()),
        schedule: spec.schedule.clone(),
        time_zone: spec.time_zone.clone(),
        workspace: spec.workspace.clone(),
        commit: spec.commit.clone(),
        dirty: spec.dirty,
        results: spec.results.clone(),
        gang: spec.gang && !spec.results.is_empty(),
        sources: spec.sources.as_ref().map(|it| Sources {
            owner: it.owner.clone(),
            inputs: Vec::new(),
        }),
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
