//! Finds the deployments, stops, evictions and failures in a write of job records, for the events.
//! Comparing stored records means that each change is reported once, by the leader that writes it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::ids::JobId;
use crate::record::{CauseRecord, Key, OutcomeRecord, Record, RunRecord, Stored};
use crate::timeline::{Cause, EndReason, Ended};

/// What happened to a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A service started to deploy this version.
    Deploying(u32),
    /// All instances run this version.
    Deployed(u32),
    /// A service returned to this version. The cause is empty if a user asked for it.
    RolledBack { version: u32, cause: String },
    /// The job failed for this reason.
    Failed(String),
    /// This many tasks have exited that were stopped on purpose.
    Stopped { tasks: usize, cause: Cause },
    /// This many runs lost their tasks to another job or to the owner of revocable resources, or
    /// else because their gang was stopped.
    Evicted {
        tasks: usize,
        reason: String,
        for_job: Option<JobId>,
        /// Whether something else needs the resources. Otherwise a gang has stopped itself.
        is_preemption: bool,
    },
}

/// The name and the owner of a job.
#[derive(Clone, Debug, Deserialize)]
pub struct Label {
    pub name: String,
    pub user: String,
    #[serde(default)]
    pub team: Option<String>,
    #[serde(default)]
    service: Option<IgnoredAny>,
}

/// The fields of a job's record that matter here. Stored fields are never renamed or retyped.
#[derive(Deserialize)]
struct JobFields {
    spec: Label,
    phase: String,
    #[serde(default)]
    version: u32,
    #[serde(default)]
    update_failed: String,
    #[serde(default)]
    reason: String,
}

#[derive(Deserialize)]
struct RunFields {
    eviction: Option<EvictionFields>,
}

#[derive(Deserialize)]
struct EvictionFields {
    number: u32,
    reason: String,
    for_job: Option<JobId>,
    for_role: Option<IgnoredAny>,
    #[serde(default)]
    by_agent: bool,
}

/// The attempts in the record of a run or of a job.
#[derive(Deserialize, Default)]
#[serde(default)]
struct AttemptFields<'a> {
    #[serde(borrow)]
    last: Option<AttemptCause<'a>>,
    #[serde(borrow)]
    earlier: Vec<AttemptCause<'a>>,
    #[serde(borrow)]
    timeline: RemovedFields<'a>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct RemovedFields<'a> {
    #[serde(borrow)]
    removed: Vec<AttemptCause<'a>>,
}

#[derive(Deserialize)]
struct AttemptCause<'a> {
    #[serde(borrow)]
    task: Cow<'a, str>,
    cause: Option<CauseRecord>,
}

/// Returns the tasks in a record that were stopped on purpose.
fn stops_in(value: Option<&[u8]>) -> impl Iterator<Item = (Cow<'_, str>, Cause)> {
    let fields: AttemptFields<'_> = read(value).unwrap_or_default();
    let all = fields.earlier.into_iter().chain(fields.last);
    let all = all.chain(fields.timeline.removed);
    let causes = all.filter_map(|it| Some((it.task, Cause::from_record(it.cause?))));
    causes.filter(|(_, cause)| cause.reason.stop_words().is_some())
}

#[derive(Deserialize)]
struct VersionFields {
    deployed: bool,
}

/// Records that are about to be written, and a lookup of those that are stored now.
pub struct Write<'a> {
    pub records: &'a [Record],
    pub stored: &'a dyn Fn(&str) -> Option<&'a [u8]>,
}

impl std::fmt::Debug for Write<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Write").finish_non_exhaustive()
    }
}

/// Reads a record, or returns `None` if it is absent or deleted. The runner reports corrupt records
/// when it starts.
fn read<'a, T: Deserialize<'a>>(value: Option<&'a [u8]>) -> Option<T> {
    serde_json::from_slice(value?).ok()
}

impl Write<'_> {
    /// Returns the changes that the write makes: its evictions and stops, then the others in the
    /// order of its records.
    pub fn changes(&self) -> Vec<(JobId, Label, Change)> {
        let change = |record: &Record| {
            let (before, after) = (|| (self.stored)(&record.key), Some(&record.value[..]));
            match Key::parse(&record.key)? {
                Key::Job(id) => {
                    let after: JobFields = read(after)?;
                    let change = job_change(|| read(before()), &after)?;
                    Some((id, after.spec, change))
                }
                Key::Version(id, number) => {
                    let [before, after] = [before(), after].map(read::<VersionFields>);
                    let is_new = after?.deployed && !before?.deployed;
                    is_new.then_some((id, self.label(id)?, Change::Deployed(number)))
                }
                _ => None,
            }
        };
        let changes = self.records.iter().filter_map(change);
        self.evictions()
            .chain(self.stops())
            .chain(changes)
            .collect()
    }

    /// Returns one change for all new attempts with the same job and cause. An attempt that moves
    /// from its run to its job is not new.
    fn stops(&self) -> impl Iterator<Item = (JobId, Label, Change)> {
        let of_jobs = || {
            self.records
                .iter()
                .filter_map(|it| match Key::parse(&it.key)? {
                    Key::Job(id) | Key::Run(id, _) => Some((id, it)),
                    _ => None,
                })
        };
        let mut written: BTreeMap<JobId, Vec<_>> = BTreeMap::new();
        for (id, record) in of_jobs() {
            for stop in stops_in(Some(&record.value)) {
                written.entry(id).or_default().push(stop);
            }
        }
        let stored = of_jobs().filter(|(id, _)| written.contains_key(id));
        let stored = stored.flat_map(|(_, record)| stops_in((self.stored)(&record.key)));
        let known: BTreeSet<_> = stored.map(|(task, _)| task).collect();
        let mut counts = BTreeMap::new();
        for (id, stops) in written {
            for (_, cause) in stops.into_iter().filter(|it| !known.contains(&it.0)) {
                *counts.entry((id, cause)).or_default() += 1;
            }
        }
        counts.into_iter().filter_map(|((id, cause), tasks)| {
            Some((id, self.label(id)?, Change::Stopped { tasks, cause }))
        })
    }

    /// Returns why the first failed task has ended, for each job of which this write records one.
    pub fn failures(&self) -> BTreeMap<JobId, EndReason> {
        let failures = self.records.iter().rev().filter_map(|record| {
            let Key::Run(id, _) = Key::parse(&record.key)? else {
                return None;
            };
            let run: RunRecord = read(Some(&record.value))?;
            let last = Ended::from_record(run.last?);
            matches!(run.outcome, Some(OutcomeRecord::Failed)).then_some((id, last.cause.reason))
        });
        failures.collect()
    }

    /// Returns one change for all new evictions with the same job and reason.
    fn evictions(&self) -> impl Iterator<Item = (JobId, Label, Change)> {
        let eviction = |value| read::<RunFields>(value)?.eviction;
        let mut counts = BTreeMap::new();
        for record in self.records {
            if let Some(Key::Run(id, _)) = Key::parse(&record.key)
                && let Some(after) = eviction(Some(&record.value[..]))
                && eviction((self.stored)(&record.key)).is_none_or(|it| it.number < after.number)
            {
                let is_preemption =
                    after.for_job.is_some() || after.for_role.is_some() || after.by_agent;
                *counts
                    .entry((id, after.reason, after.for_job, is_preemption))
                    .or_default() += 1;
            }
        }
        counts
            .into_iter()
            .filter_map(|((id, reason, for_job, is_preemption), tasks)| {
                Some((
                    id,
                    self.label(id)?,
                    Change::Evicted {
                        tasks,
                        reason,
                        for_job,
                        is_preemption,
                    },
                ))
            })
    }

    /// Returns the name and the user of a job after the write.
    pub fn label(&self, id: JobId) -> Option<Label> {
        let key = Key::Job(id).text();
        let written = self.records.iter().find(|record| record.key == key);
        let written = read::<JobFields>(written.map(|record| &record.value[..]));
        Some(written.or_else(|| read((self.stored)(&key)))?.spec)
    }
}

fn job_change(before: impl FnOnce() -> Option<JobFields>, after: &JobFields) -> Option<Change> {
    if after.phase == "failed" {
        let is_new = before().is_none_or(|before| before.phase != after.phase);
        return is_new.then(|| Change::Failed(after.reason.clone()));
    }
    if after.spec.service.is_none() || after.phase != "active" {
        return None;
    }
    let version = after.version;
    match before().filter(|before| before.phase == after.phase) {
        Some(before) if before.version == version => None,
        Some(before) if before.version > version => Some(Change::RolledBack {
            version,
            cause: after.update_failed.clone(),
        }),
        Some(_) | None => Some(Change::Deploying(version)),
    }
}
