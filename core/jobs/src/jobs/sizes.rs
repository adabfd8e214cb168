//! The runner's limits in bytes. It keeps each write and each launch within what the log can take,
//! and stops adding to the replicated state at its quota.

use std::collections::BTreeMap;

use caprock_model::sizes::{self, StateFull, StateSpace};

use super::{Jobs, Record, Refusal, runs_of};
use crate::job::{Job, JobId};
use crate::record::{Key, Stored};
use crate::spec::Spec;

/// The maximum size of one submission. It is written as one entry, in which a service takes twice
/// its size.
const SUBMISSION_BYTES_MAX: usize = 24 << 20;
/// A step takes no further requests once it has accepted this much.
const STEP_BYTES: usize = 2 << 20;
/// A step launches no further tasks once it has launched this much. The others wait for the next
/// step.
const LAUNCH_BYTES: usize = 16 << 20;
/// A larger write is divided. It is above what submissions can add to a step, so they stay atomic.
const WRITE_BYTES_MAX: usize = 64 << 20;
/// The records of finished jobs may take this fraction of the quota, because no user can delete
/// them.
const HISTORY_DIVISOR: usize = 16;

/// A new version of a service is stored in its job and in its history, and both count twice.
const VERSION_COPIES: usize = 4;

/// What a change of a service or a schedule adds to the state.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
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
}

/// The sizes that the runner tracks.
#[derive(Clone, Debug, Default)]
pub(super) struct Sizes {
    /// The state, including what this step has added.
    space: StateSpace,
    /// What this step has accepted and launched.
    accepted: usize,
    launched: usize,
    /// The requests and scheduled runs that were refused since the caller last asked.
    refusals: u64,
    /// The size of each finished job's records.
    finished: BTreeMap<JobId, usize>,
}

impl Sizes {
    pub fn forget(&mut self, id: JobId) {
        self.finished.remove(&id);
    }

    pub fn count_launch(&mut self, size: usize) {
        self.launched += size;
        self.space.used += size;
    }

    /// Counts a request with specifications of this size, or its refusal.
    fn take(&mut self, size: usize, admitted: Result<(), StateFull>) -> Result<(), Refusal> {
        self.refusals += u64::from(admitted.is_err());
        admitted.map_err(|full| Refusal::Conflict(format!("no space for new work: {full}")))?;
        // The registry counts job records twice.
        self.space.used += 2 * size;
        self.accepted += size;
        Ok(())
    }
}

fn size_of(spec: &Spec) -> usize {
    serde_json::to_vec(spec).map_or(0, |json| json.len())
}

impl Jobs {
    /// Reports the size and the quota of the replicated state. Call this before each step.
    pub fn set_state_space(&mut self, space: StateSpace) {
        self.sizes.space = space;
    }

    /// Returns how many requests and scheduled runs were refused for lack of space since the last
    /// call.
    pub fn take_space_refusals(&mut self) -> u64 {
        std::mem::take(&mut self.sizes.refusals)
    }

    /// Returns whether the caller must take the effects before it passes another request.
    pub fn is_step_full(&self) -> bool {
        self.sizes.accepted >= STEP_BYTES
    }

    /// Takes space in the state for new jobs and for updates.
    pub(super) fn take_space(&mut self, jobs: &[Job]) -> Result<(), Refusal> {
        let each: Vec<usize> = jobs.iter().map(|job| size_of(&job.spec)).collect();
        let total = each.iter().sum();
        let remedy = "submit fewer jobs at a time";
        sizes::check("the submission", total, SUBMISSION_BYTES_MAX, remedy)
            .map_err(|error| Refusal::Conflict(error.to_string()))?;
        let admit = |(job, size): (&Job, usize)| match self.jobs.get(&job.id) {
            Some(old) => self.admit_change(old, &job.spec, Change::of(old, &job.spec)),
            None => self.sizes.space.admit(size),
        };
        let admitted = jobs.iter().zip(each).try_for_each(admit);
        self.sizes.take(total, admitted)
    }

    /// Takes space in the state for an action that gives a service this specification.
    pub(super) fn take_space_to_change(
        &mut self,
        id: JobId,
        spec: &Spec,
        change: Change,
    ) -> Result<(), Refusal> {
        let old = self.jobs.get(&id);
        let admitted = old.map_or(Ok(()), |old| self.admit_change(old, spec, change));
        self.sizes.take(size_of(spec), admitted)
    }

    /// Checks a change of a service or a schedule. Only one that grows it counts as new work.
    fn admit_change(&self, old: &Job, new: &Spec, change: Change) -> Result<(), StateFull> {
        let space = self.sizes.space;
        if space.admit(usize::MAX).is_ok() {
            return Ok(());
        }
        let (old_size, size) = (size_of(&old.spec), size_of(&new.with_count(old.spec.count)));
        let running = self.live.range(runs_of(old.id)).count().min(old.width());
        let instances = match new.every_agent {
            true => old.width(),
            false => new.count as usize,
        };
        let frees_space = running * old_size >= (instances + VERSION_COPIES) * size;
        let grows = size > old_size || new.count > old.spec.count;
        match change {
            _ if frees_space => Ok(()),
            Change::InPlace | Change::NewVersion if grows => space.admit(size),
            Change::InPlace => Ok(()),
            // Beyond this threshold, the instances of the version could not start either.
            Change::NewVersion | Change::EarlierVersion => space.admit_queued(size),
        }
    }

    /// Returns why the state has no space for another task of this job.
    pub(super) fn lack_of_space(&self, job: &Job) -> Option<StateFull> {
        let space = self.sizes.space;
        // Measuring a job is expensive, and unnecessary while a task of any size would fit.
        space.admit_queued(usize::MAX).err()?;
        space.admit_queued(size_of(&job.spec)).err()
    }

    pub(super) fn may_launch_now(&self, job: &Job) -> bool {
        self.sizes.launched < LAUNCH_BYTES && self.lack_of_space(job).is_none()
    }

    /// Resets the budgets of the step, and limits the history if a job may have finished.
    pub(super) fn end_step(&mut self) {
        (self.sizes.accepted, self.sizes.launched) = (0, 0);
        let mut jobs = self
            .changed
            .range(Key::Job(JobId::MIN)..=Key::Job(JobId::MAX));
        if jobs.next().is_some() && self.disabled.is_none() {
            self.limit_history();
        }
    }

    /// Deletes the oldest finished jobs that exceed their share of the quota. The newest one stays,
    /// because its user may be waiting for the result.
    fn limit_history(&mut self) {
        let known = &mut self.sizes.finished;
        // The jobs that are not measured yet are usually the newest.
        for job in self
            .finished
            .iter()
            .rev()
            .filter_map(|(_, id)| self.jobs.get(id))
        {
            if known.len() == self.finished.len() {
                break;
            }
            known.entry(job.id).or_insert_with(|| {
                let runs = job.runs.iter().map(|run| run.encode().len());
                let versions = job.history.values().map(|version| version.encode().len());
                job.encode().len() + runs.chain(versions).sum::<usize>()
            });
        }
        let mut total: usize = known.values().sum();
        while total > self.sizes.space.quota / HISTORY_DIVISOR
            && self.finished.len() > 1
            && let Some((_, id)) = self.finished.pop_first()
        {
            total -= self.sizes.finished.remove(&id).unwrap_or(0);
            self.forget(id);
        }
    }
}

/// Divides records that are too large for one entry, for example when hundreds of large jobs fail
/// together. The records of a job stay in one write, and those of no job are in the first.
pub fn split_write(records: Vec<Record>) -> Vec<Vec<Record>> {
    split_at(records, WRITE_BYTES_MAX)
}

fn split_at(records: Vec<Record>, limit: usize) -> Vec<Vec<Record>> {
    let size = |records: &[Record]| -> usize {
        records.iter().map(|it| it.key.len() + it.value.len()).sum()
    };
    if size(&records) <= limit {
        return vec![records];
    }
    let mut by_job: BTreeMap<Option<JobId>, Vec<Record>> = BTreeMap::new();
    for record in records {
        let job = match Key::parse(&record.key) {
            Some(Key::Job(id) | Key::Run(id, _) | Key::Version(id, _) | Key::Routes(id)) => {
                Some(id)
            }
            _ => None,
        };
        by_job.entry(job).or_default().push(record);
    }
    let (mut writes, mut current, mut bytes) = (Vec::new(), Vec::new(), 0);
    for group in by_job.into_values() {
        if bytes > 0 && bytes + size(&group) > limit {
            writes.push(std::mem::take(&mut current));
            bytes = 0;
        }
        bytes += size(&group);
        current.extend(group);
    }
    writes.push(current);
    writes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_write_is_divided_between_jobs() {
        let keys = ["common", "job/1", "job/2", "run/1/0", "run/2/0", "learnt/a"];
        let records = keys.map(|key| Record {
            key: key.to_owned(),
            value: vec![0; 100],
        });
        let keys_of = |write: Vec<Record>| write.into_iter().map(|it| it.key).collect::<Vec<_>>();
        let split =
            |limit| Vec::from_iter(split_at(records.to_vec(), limit).into_iter().map(keys_of));
        assert_eq!(split(638), [keys]);
        let first = vec!["common", "learnt/a", "job/1", "run/1/0"];
        assert_eq!(split(637), [first, vec!["job/2", "run/2/0"]]);
    }
}
