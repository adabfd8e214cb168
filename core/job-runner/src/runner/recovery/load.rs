//! Builds the state from the records in the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::record::{Key, Stored};
use caprock_jobs::spec::zones::ZoneRules;
use caprock_model::Millis;

use super::downtime::Downtime;
use crate::job::{Job, Phase, Run, Version};
use crate::runner::{Average, Common, Jobs, Learnt, VolumeBinding};

/// An upper bound on the average rate of submissions.
const IDS_PER_SECOND: u64 = 1_000;
/// IDs stay exact as JSON numbers, whatever epoch an operator chooses.
const ID_FLOOR_MAX: u64 = 1 << 52;

/// A record that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot read the job record '{key}': {reason}")]
pub struct RestoreError {
    key: String,
    reason: String,
}

impl RestoreError {
    pub(super) fn new(key: &Key, error: &serde_json::Error) -> Self {
        let (key, reason) = (key.text(), error.to_string());
        Self { key, reason }
    }
}

impl Jobs {
    /// Restores the stored state. [`Jobs::reconcile`] adds the live tasks.
    ///
    /// # Errors
    /// A record is corrupt.
    pub fn restore<'a>(
        now: Millis,
        records: impl IntoIterator<Item = (&'a str, &'a [u8])>,
    ) -> Result<Self, RestoreError> {
        let mut jobs = Self::default();
        for (key, value) in sorted(records) {
            jobs.load_record(now, &key, value)
                .map_err(|error| RestoreError::new(&key, &error))?;
        }
        for job in jobs.jobs.values().filter(|job| job.phase.is_finished()) {
            Arc::make_mut(&mut jobs.history).add(now, job);
        }
        let unfinished = jobs.jobs.values().filter(|job| !job.phase.is_finished());
        let ids: Vec<JobId> = unfinished.map(|job| job.id).collect();
        jobs.resume(now, ids);
        Ok(jobs)
    }

    /// Begins a term, and derives the state of these unfinished jobs that depends on the time or on
    /// other records than their own. A standby omits the jobs that only have to be queued.
    pub(super) fn resume(&mut self, now: Millis, ids: impl IntoIterator<Item = JobId>) {
        self.clock.tick(now);
        self.downtime = Downtime::between(self.common.led_at, now);
        self.store.resume(now, &self.jobs, &mut self.changed);
        for id in ids {
            self.jobs[&id].limit_backoffs(now);
            self.dependents.link(&mut self.jobs, id);
            self.enqueue(id);
            self.schedules.update_next_start(&mut self.jobs[&id]);
            self.wake_service(id);
        }
        // A standby has noted the jobs of every state that it has followed.
        self.queue.may_give_up.clear();
        for job in self.jobs.unfinished() {
            self.queue.review_failure_limit(job);
        }
    }

    /// Restores the state for a runner that only lists and cancels jobs. It evaluates no
    /// dependency, schedule or rollout and skips corrupt records, so that an operator can remove a
    /// job that breaks the runner. `reason` is shown to users.
    pub fn restore_disabled<'a>(
        now: Millis,
        records: impl IntoIterator<Item = (&'a str, &'a [u8])>,
        reason: String,
    ) -> Self {
        let mut jobs = Self::default();
        let mut corrupt: BTreeMap<JobId, Vec<Key>> = BTreeMap::new();
        for (key, value) in sorted(records) {
            if jobs.load_record(now, &key, value).is_err()
                && let Key::Job(id)
                | Key::Run(id, _)
                | Key::Version(id, _)
                | Key::Routes(id)
                | Key::Result(id, _) = key
            {
                corrupt.entry(id).or_default().push(key);
            }
        }
        // Nothing is written unless a job is cancelled.
        jobs.changed.clear();
        jobs.mode.disable(corrupt, reason);
        jobs
    }

    /// Skips the IDs that earlier epochs of the cluster may have assigned. A restore loses the jobs
    /// that were submitted after the snapshot, but agents keep their tasks and logs. An epoch is a
    /// time in seconds, so each restore of the same snapshot gets its own range.
    pub fn begin_epoch(&mut self, epoch: u64) {
        if epoch > 1 {
            let floor = epoch.saturating_mul(IDS_PER_SECOND).min(ID_FLOOR_MAX);
            self.common.last_id = self.common.last_id.max(JobId(floor));
        }
    }

    /// Marks a job as cancelled and deletes its corrupt records. The runner kills its tasks and
    /// fails its dependents when it is enabled again.
    pub(crate) fn cancel_while_disabled(&mut self, id: JobId) {
        self.changed.extend(self.mode.take_corrupt(id));
        if let Some(job) = self
            .jobs
            .get_mut(&id)
            .filter(|job| !job.phase.is_finished())
        {
            job.phase = Phase::Cancelling;
            self.changed.insert(Key::Job(id));
        }
    }

    /// Loads a record, or deletes it if it has no job. When a leader of an older release deleted a
    /// job, it left behind the kinds of records that it did not know.
    pub(super) fn load_record(
        &mut self,
        now: Millis,
        key: &Key,
        value: &[u8],
    ) -> serde_json::Result<()> {
        match key {
            Key::Common => self.common = Common::decode(value)?,
            Key::Job(id) => {
                let job = Job::decode(value)?;
                // Versions that the migration derived have no records yet.
                let migrated = job.history.keys();
                self.changed
                    .extend(migrated.map(|number| Key::Version(*id, *number)));
                self.changes.loaded(&job);
                self.insert(job);
            }
            Key::Run(id, index) => {
                self.add_surplus_run(*id, *index);
                match self.jobs.run_mut(*id, *index) {
                    Some(run) => *run = Run::decode(value)?,
                    None => self.changed.extend([key.clone()]),
                }
            }
            Key::Version(id, number) => match self.jobs.get_mut(id) {
                Some(job) => {
                    job.history.insert(*number, Version::decode(value)?);
                    self.changed.remove(key);
                }
                None => self.changed.extend([key.clone()]),
            },
            Key::VolumeBinding(name, index) => {
                let binding = VolumeBinding::decode(value)?;
                self.services.volumes.load((name.clone(), *index), binding);
            }
            Key::Routes(id) => self.services.load_routes(*id, Stored::decode(value)?),
            Key::Usage(owner) => {
                let mut average = Average::decode(value)?;
                // The clock of the previous leader may have been ahead by any amount.
                average.at = average.at.min(now);
                self.fairness.averages.insert(owner.clone(), average);
            }
            Key::Totals(slot) => self.ledger.load(slot.clone(), Stored::decode(value)?),
            Key::Silent(agent) => self.services.load_withdrawn(agent.clone()),
            Key::Quarantined(subject, id) => {
                self.quarantine
                    .insert(*subject, *id, Stored::decode(value)?);
            }
            Key::Place(agent, id, index) => self.places.load(agent, (*id, *index), value)?,
            Key::Tree(..) | Key::Result(..) => self.store.load(key, Some(value))?,
            Key::Zone(name) => {
                let rules = ZoneRules::decode(name, value)?;
                self.schedules.zones.load(name.clone(), rules);
            }
            Key::BoundVolumes => self.quarantine.bound_volumes = serde_json::from_slice(value)?,
            Key::Learnt(name) => {
                (self.queue.estimates).restore(name.clone(), Learnt::decode(value)?);
            }
        }
        Ok(())
    }
}

/// Puts jobs before their runs and versions. Keys of newer releases are left untouched.
fn sorted<'a>(records: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> BTreeMap<Key, &'a [u8]> {
    let known = |(key, value)| Some((Key::parse(key)?, value));
    records.into_iter().filter_map(known).collect()
}
