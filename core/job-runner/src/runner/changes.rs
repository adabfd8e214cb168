//! Collects the changes that a step reports in its effects. They are written together with the
//! records of their job, so each is reported once, by the leader whose write succeeds.

use std::collections::BTreeMap;
use std::mem::take;

use caprock_jobs::JobId;
use caprock_jobs::changes::{Change, JobChange};
use caprock_jobs::record::Key;
use caprock_jobs::timeline::Cause;

use super::{Changed, JobTable};
use crate::job::{Eviction, Job, Kind, Phase};

#[derive(Clone, Debug, Default)]
pub(super) struct Changes {
    /// The version that each active service had at the end of the previous step.
    versions: BTreeMap<JobId, u32>,
    /// The numbers of tasks, by job and by the other fields of [`Change::Evicted`].
    evictions: BTreeMap<(JobId, String, Option<JobId>, bool), usize>,
    stops: BTreeMap<(JobId, Cause), usize>,
    /// By job, the fields of [`Change::Unsaved`].
    unsaved: BTreeMap<JobId, (usize, (String, String))>,
    /// The failed jobs and the completed deployments.
    results: Vec<(JobId, Change)>,
}

impl Changes {
    /// Notes a stored job, whose version an earlier leader has reported.
    pub fn loaded(&mut self, job: &Job) {
        self.note_version(job);
    }

    pub fn evicted(&mut self, id: JobId, eviction: &Eviction) {
        let reason = eviction.reason.clone();
        let key = (id, reason, eviction.for_job, eviction.is_preemption());
        *self.evictions.entry(key).or_default() += 1;
    }

    /// Notes the end of a task, which is a change only if it has the cause of a deliberate stop.
    pub fn task_ended(&mut self, id: JobId, stop: Option<Cause>) {
        if let Some(cause) = stop {
            *self.stops.entry((id, cause)).or_default() += 1;
        }
    }

    pub fn unsaved(&mut self, id: JobId, task: &str, text: String) {
        let first = || (0, (task.to_owned(), text));
        self.unsaved.entry(id).or_insert_with(first).0 += 1;
    }

    pub fn deployed(&mut self, id: JobId, version: u32) {
        self.results.push((id, Change::Deployed(version)));
    }

    pub fn failed(&mut self, job: &Job) {
        let run = job.runs.with(Kind::Failed).next();
        let reason = run.and_then(|(_, run)| Some(run.attempts.last()?.cause.reason));
        let cause = job.reason.clone();
        self.results
            .push((job.id, Change::Failed { cause, reason }));
    }

    /// Ends a step, before any job is deleted. Returns its evictions and stops, then the versions
    /// that services have begun to deploy, then the results.
    pub fn take(&mut self, jobs: &JobTable, changed: &Changed) -> Vec<JobChange> {
        let mut all = Vec::new();
        for ((id, reason, for_job, is_preemption), tasks) in take(&mut self.evictions) {
            let change = Change::Evicted {
                tasks,
                reason,
                for_job,
                is_preemption,
            };
            all.push((id, change));
        }
        let stops = take(&mut self.stops).into_iter();
        all.extend(stops.map(|((id, cause), tasks)| (id, Change::Stopped { tasks, cause })));
        let unsaved = take(&mut self.unsaved).into_iter();
        all.extend(unsaved.map(|(id, (tasks, first))| (id, Change::Unsaved { tasks, first })));
        for key in changed.range(Key::Job(JobId::MIN)..=Key::Job(JobId::MAX)) {
            if let Key::Job(id) = key
                && let Some(change) = jobs.get(id).and_then(|job| self.note_version(job))
            {
                all.push((*id, change));
            }
        }
        all.append(&mut self.results);
        let describe = |(id, change): (JobId, Change)| {
            let spec = &jobs[&id].spec;
            JobChange {
                id,
                name: spec.name.clone(),
                user: spec.user.clone(),
                team: spec.team().map(str::to_owned),
                change,
            }
        };
        all.into_iter().map(describe).collect()
    }

    /// Returns how the version that a service should run has changed since the last call.
    fn note_version(&mut self, job: &Job) -> Option<Change> {
        if !job.is_service() || job.phase != Phase::Active {
            self.versions.remove(&job.id);
            return None;
        }
        let version = job.version;
        match self.versions.insert(job.id, version) {
            Some(before) if before == version => None,
            Some(before) if before > version => {
                let cause = job.update_failed.clone();
                Some(Change::RolledBack { version, cause })
            }
            Some(_) | None => Some(Change::Deploying(version)),
        }
    }
}
