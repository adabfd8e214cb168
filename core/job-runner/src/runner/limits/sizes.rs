//! The runner's limits in bytes. It keeps each write and each launch within what the log can take,
//! and stops adding to the replicated state when an owner has filled its share.

use std::collections::BTreeMap;

use caprock_jobs::changes::JobChange;
use caprock_jobs::record::{Key, Stored};
use caprock_jobs::spec::Spec;
use caprock_jobs::{Index, JobId, Record};
use caprock_model::account::{self, Work};
use caprock_model::sizes::{self, SizeLimits, StateFull};
use caprock_registry::Accounts;

use crate::job::{Fallback, Job};
use crate::runner::lifecycle::live::LiveRuns;
use crate::runner::{JobTable, Jobs, Refusal, runs_of};

/// The maximum size of one submission. It is written as one entry, in which a service takes twice
/// its size.
pub const SUBMISSION_BYTES_MAX: usize = 24 << 20;
/// A step takes no further requests once it has accepted this much.
const STEP_BYTES: usize = 2 << 20;
/// A step launches no further tasks once it has launched this much. The others wait for the next
/// step, which begins when these are committed. The writes of all other clients wait behind one
/// step at most, so it is kept small.
const LAUNCH_BYTES: usize = 1 << 20;
/// A larger write is divided. It is above what submissions can add to a step, so they stay atomic.
const WRITE_BYTES_MAX: usize = 64 << 20;
/// No valid job launches more than this at once, and no change of one stores more.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// A new version of a service is stored in its job and in its history, and both count twice.
const VERSION_COPIES: usize = 4;

/// What a change of a service or a schedule adds to the state.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    /// The specification replaces the stored one.
    InPlace,
    /// The specification is stored beside the current one, and replaces its instances.
    NewVersion,
    /// A rollback deploys a copy of a version that was admitted before.
    EarlierVersion,
}

impl Change {
    fn of(old: &Job, new: &Spec) -> Self {
        match old.is_scheduled() || old.spec.has_same_tasks(new) {
            true => Self::InPlace,
            false => Self::NewVersion,
        }
    }

    /// Classifies a change of a service or a schedule. Only one that grows it is new work, and
    /// `None` means that it needs no space.
    fn work(self, old: &Job, new: &Spec, live: &LiveRuns) -> Option<Work> {
        let (old_size, size) = (size_of(&old.spec), size_of(&new.with_count(old.spec.count)));
        let running = live.range(runs_of(old.id)).count().min(old.width());
        let instances = match new.every_agent {
            true => old.width(),
            false => new.count as usize,
        };
        let frees_space = running * old_size >= (instances + VERSION_COPIES) * size;
        let grows = size > old_size || new.count > old.spec.count;
        match self {
            _ if frees_space => None,
            Self::InPlace | Self::NewVersion if grows => Some(Work::New),
            Self::InPlace => None,
            Self::NewVersion | Self::EarlierVersion => Some(Work::Accepted),
        }
    }
}

/// The sizes that the runner tracks.
#[derive(Clone, Debug)]
pub(crate) struct Sizes {
    /// The state, including what this step has added.
    accounts: Accounts,
    pub quota: usize,
    /// What this step has accepted and launched.
    accepted: usize,
    launched: usize,
    /// The requests and scheduled runs that were refused since the caller last asked.
    refusals: u64,
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            accounts: Accounts::default(),
            quota: SizeLimits::default().state,
            accepted: 0,
            launched: 0,
            refusals: 0,
        }
    }
}

impl Sizes {
    pub fn count_launch(&mut self, job: &Job, size: usize) {
        self.launched += size;
        self.accounts.exchange(&job.owner(), 0, size);
    }

    fn admit(&self, job: &Job, size: usize, work: Work) -> Result<(), StateFull> {
        let owner = job.owner();
        sizes::admit(&owner, self.accounts.share(&owner, self.quota), size, work)
    }

    /// Counts a request that stores `copies` of a specification of this size, or its refusal.
    fn take(
        &mut self,
        job: &Job,
        (size, copies): (usize, usize),
        work: Option<Work>,
    ) -> Result<(), Refusal> {
        let admitted = work.map_or(Ok(()), |work| self.admit(job, copies * size, work));
        self.refusals += u64::from(admitted.is_err());
        admitted.map_err(|full| Refusal::Conflict(format!("no space for new work: {full}")))?;
        self.accounts.exchange(&job.owner(), 0, copies * size);
        self.accepted += size;
        Ok(())
    }

    /// Takes space for records that belong to no job's definition.
    pub fn take_for(&mut self, owner: &str, size: usize, work: Work) -> Result<(), StateFull> {
        sizes::admit(owner, self.accounts.share(owner, self.quota), size, work)?;
        self.accounts.exchange(owner, 0, size);
        Ok(())
    }

    /// Returns whether the caller must take the effects before it passes another request.
    pub fn is_step_full(&self) -> bool {
        self.accepted >= STEP_BYTES
    }

    /// Takes space in the state for new jobs and for updates.
    pub(crate) fn take_space(
        &mut self,
        table: &JobTable,
        live: &LiveRuns,
        jobs: &[Job],
    ) -> Result<(), Refusal> {
        let each: Vec<usize> = jobs.iter().map(|job| size_of(&job.spec)).collect();
        let total = each.iter().sum();
        let remedy = "submit fewer jobs at a time";
        sizes::check("the submission", total, SUBMISSION_BYTES_MAX, remedy)
            .map_err(|error| Refusal::Conflict(error.to_string()))?;
        let before = (self.accounts.clone(), self.accepted);
        let taken = jobs.iter().zip(each).try_for_each(|(job, size)| {
            let work = match table.get(&job.id) {
                Some(old) => Change::of(old, &job.spec).work(old, &job.spec, live),
                None => Some(Work::New),
            };
            self.take(job, (size, copies_of(&job.spec)), work)
        });
        if taken.is_err() {
            (self.accounts, self.accepted) = before;
        }
        taken
    }

    /// Checks that the state has the space to accept a finished job as a new one.
    pub(crate) fn take_to_reopen(&mut self, job: &Job) -> Result<(), Refusal> {
        let size = (size_of(&job.spec), copies_of(&job.spec));
        self.take(job, size, Some(Work::New))
    }

    /// Takes space in the state for an action that gives a service this specification.
    pub(crate) fn take_to_change(
        &mut self,
        old: &Job,
        live: &LiveRuns,
        spec: &Spec,
        change: Change,
    ) -> Result<(), Refusal> {
        let work = change.work(old, spec, live);
        self.take(old, (size_of(spec), copies_of(spec)), work)
    }

    /// Returns why the state has no space for the next tasks of this job.
    pub(crate) fn lack_of_space(&self, job: &Job) -> Lack {
        // Measuring a job is expensive, and unnecessary while a task of any size would fit.
        let share = self.accounts.share(&job.owner(), self.quota);
        if share.fits(REQUEST_BYTES_MAX, Work::Accepted) {
            return Lack::default();
        }
        let size = size_of_task(&job.spec) * if job.spec.gang { job.width() } else { 1 };
        let first_task = self.admit(job, size, Work::Accepted).err();
        // An update to much larger instances is growth, although each of them replaces one.
        let keeps_size = |old: &Fallback| account::replaces(size, size_of(&old.spec));
        let replacement = match job.is_service() && job.fallback.as_ref().is_none_or(keeps_size) {
            true => self.admit(job, size, Work::Essential).err(),
            false => first_task.clone(),
        };
        Lack {
            first_task,
            replacement,
        }
    }

    /// Returns whether this step may still launch a run.
    pub(crate) fn may_launch_now(&self, job: &Job, index: Index) -> bool {
        self.launched < LAUNCH_BYTES && self.lack_of_space(job).of_run(job, index).is_none()
    }

    /// Resets the budgets of the step.
    pub(crate) fn end_step(&mut self) {
        (self.accepted, self.launched) = (0, 0);
    }
}

/// Why the state has no space for the next tasks of a job.
#[derive(Debug, Default)]
pub(crate) struct Lack {
    first_task: Option<StateFull>,
    replacement: Option<StateFull>,
}

impl Lack {
    /// Returns whether no run of the job can start.
    pub fn stops_all(&self) -> bool {
        self.replacement.is_some()
    }

    /// Returns why this run of the job cannot start.
    pub fn of_run(&self, job: &Job, index: Index) -> Option<&StateFull> {
        let first_task = self.first_task.as_ref()?;
        let run = job.runs.get(index.0 as usize);
        match run.is_some_and(|run| !run.attempts.is_empty() || run.tasks().next().is_some()) {
            true => self.replacement.as_ref(),
            false => Some(first_task),
        }
    }
}

fn size_of(spec: &Spec) -> usize {
    serde_json::to_vec(spec).map_or(0, |json| json.len())
}

/// Estimates the size of one task, which has only its own entry of `values`.
fn size_of_task(spec: &Spec) -> usize {
    let longest = spec.values.iter().map(String::len).max();
    longest.map_or_else(
        || size_of(spec),
        |longest| {
            let values = [].into();
            longest
                + size_of(&Spec {
                    values,
                    ..spec.clone()
                })
        },
    )
}

/// Returns how often a specification counts. The registry counts job records twice.
fn copies_of(spec: &Spec) -> usize {
    match spec.service {
        Some(_) => VERSION_COPIES,
        None => 2,
    }
}

impl Jobs {
    /// Reports the accounts and the quota of the replicated state. Call this before each step.
    pub fn set_state_space(&mut self, accounts: Accounts, quota: usize) {
        (self.sizes.accounts, self.sizes.quota) = (accounts, quota);
    }

    /// Returns how many requests and scheduled runs were refused for lack of space since the last
    /// call.
    pub fn take_space_refusals(&mut self) -> u64 {
        std::mem::take(&mut self.sizes.refusals)
    }
}

/// The contents of one log entry.
#[derive(Debug, Default)]
pub struct Write {
    pub records: Vec<Record>,
    pub changes: Vec<JobChange>,
}

/// Divides records that are too large for one entry, for example when hundreds of large jobs fail
/// together. The records and changes of a job stay in one write if they fit, and the records of no
/// job are in the first.
pub fn split_write(records: Vec<Record>, changes: Vec<JobChange>) -> Vec<Write> {
    split_at(records, changes, WRITE_BYTES_MAX)
}

fn split_at(records: Vec<Record>, changes: Vec<JobChange>, limit: usize) -> Vec<Write> {
    if size(&records) <= limit {
        return vec![Write { records, changes }];
    }
    let mut by_job: BTreeMap<Option<JobId>, Write> = BTreeMap::new();
    for record in records {
        let job = match Key::parse(&record.key) {
            Some(Key::Job(id) | Key::Run(id, _) | Key::Version(id, _) | Key::Routes(id)) => {
                Some(id)
            }
            _ => None,
        };
        by_job.entry(job).or_default().records.push(record);
    }
    for change in changes {
        let write = by_job.entry(Some(change.id)).or_default();
        write.changes.push(change);
    }
    let (mut writes, mut current, mut bytes) = (Vec::new(), Write::default(), 0);
    for group in by_job.into_values().flat_map(|it| split_job(it, limit)) {
        if bytes > 0 && bytes + size(&group.records) > limit {
            writes.push(std::mem::take(&mut current));
            bytes = 0;
        }
        bytes += size(&group.records);
        current.records.extend(group.records);
        current.changes.extend(group.changes);
    }
    writes.push(current);
    writes
}

/// Divides the write of an array that is too large by itself, such as the retry of all its tasks.
///
/// The record of a finished job comes last, and any other first. After a failover between the
/// parts, the job is therefore unfinished, and the request can be repeated for the other runs.
fn split_job(whole: Write, limit: usize) -> Vec<Write> {
    let is_job = |it: &Record| matches!(Key::parse(&it.key), Some(Key::Job(_)));
    let is_run = |it: &Record| matches!(Key::parse(&it.key), Some(Key::Run(..)));
    if size(&whole.records) <= limit || !whole.records.iter().any(is_run) {
        return vec![whole];
    }
    let (runs, own): (Vec<_>, Vec<_>) = whole.records.into_iter().partition(is_run);
    let is_open = |it: &Record| Job::decode(&it.value).is_ok_and(|job| !job.phase.is_finished());
    let records = if own.iter().any(|it| is_job(it) && is_open(it)) {
        own.into_iter().chain(runs)
    } else {
        runs.into_iter().chain(own)
    };
    let (mut writes, mut current, mut bytes) = (Vec::new(), Write::default(), 0);
    for record in records {
        let more = size(std::slice::from_ref(&record));
        if bytes > 0 && bytes + more > limit {
            writes.push(std::mem::take(&mut current));
            bytes = 0;
        }
        bytes += more;
        current.records.push(record);
    }
    current.changes = whole.changes;
    writes.push(current);
    writes
}

fn size(records: &[Record]) -> usize {
    records.iter().map(|it| it.key.len() + it.value.len()).sum()
}

#[cfg(test)]
mod tests {
    use caprock_jobs::changes::Change;

    use super::*;
    use crate::job::Phase;

    #[test]
    fn oversized_write_is_divided_between_jobs() {
        let keys = ["common", "job/1", "job/2", "run/1/0", "run/2/0", "learnt/a"];
        let records = keys.map(|key| Record {
            key: key.to_owned(),
            value: vec![0; 100],
        });
        let changes = [2, 1].map(|id| JobChange {
            id: JobId(id),
            name: format!("change/{id}"),
            user: "ann".to_owned(),
            team: None,
            change: Change::Deployed(1),
        });
        let names = |write: Write| {
            let keys = write.records.into_iter().map(|it| it.key);
            Vec::from_iter(keys.chain(write.changes.into_iter().map(|it| it.name)))
        };
        let split = |limit| {
            let writes = split_at(records.to_vec(), changes.to_vec(), limit);
            Vec::from_iter(writes.into_iter().map(names))
        };
        assert_eq!(
            split(638),
            [[&keys[..], &["change/2", "change/1"]].concat()]
        );
        let first = vec!["common", "learnt/a", "job/1", "run/1/0", "change/1"];
        assert_eq!(split(637), [first, vec!["job/2", "run/2/0", "change/2"]]);
    }

    #[test]
    fn array_is_unfinished_between_the_parts_of_its_write() {
        for (phase, expected) in [
            (Phase::Active, ["job/1 run/1/0", "run/1/1", "run/1/2"]),
            (Phase::Cancelled, ["run/1/0", "run/1/1", "run/1/2 job/1"]),
        ] {
            let mut job = Job::new(Spec::new("a", "true").into(), caprock_model::Millis(0));
            job.phase = phase;
            let mut records = vec![Record {
                key: "job/1".to_owned(),
                value: job.encode(),
            }];
            records.extend((0..3).map(|index| Record {
                key: format!("run/1/{index}"),
                value: vec![0; 6_000],
            }));
            let writes = split_at(records, Vec::new(), 10_000).into_iter();
            let keys = writes.map(|it| Vec::from_iter(it.records.into_iter().map(|it| it.key)));
            assert_eq!(Vec::from_iter(keys.map(|it| it.join(" "))), expected);
        }
    }
}
