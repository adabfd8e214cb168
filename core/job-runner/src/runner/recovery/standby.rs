//! The jobs as a follower keeps them, so that an election decodes only the latest changes.
//!
//! When a record of a job changes, the standby removes that job and loads it again. A running array
//! would then be decoded for each of its tasks, so its runs are replaced one by one. The standby
//! makes no decision, so [`Standby::promote`] has the same result as [`Jobs::restore`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_jobs::record::{Key, Stored};
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;
use caprock_registry::{Limits, Registry};

use crate::job::{Job, Kind, Phase, Run};
use crate::runner::lifecycle::reconcile::may_have_to_stop;
use crate::runner::{Jobs, Learnt, RestoreError};

/// The decoded and indexed jobs of one state of the registry.
#[derive(Clone, Debug)]
pub struct Standby {
    registry: Registry,
    jobs: Jobs,
    /// The records of runs and versions, by job.
    parts: BTreeSet<(JobId, Key)>,
    /// The records that are loaded at the election. Batch jobs add none, except after a restore.
    unloaded: BTreeSet<Key>,
    /// The unfinished jobs that are resumed at the election. An array stays here until its own
    /// record changes, so that a series of failed tasks has it decoded only once.
    deferred: BTreeSet<JobId>,
    /// The queued arrays whose runs are all independent.
    arrays: BTreeSet<JobId>,
    /// How many definitions of unfinished jobs name each role.
    roles: BTreeMap<String, usize>,
    corrupt: BTreeMap<Key, RestoreError>,
}

impl Default for Standby {
    fn default() -> Self {
        Self {
            registry: Registry::new(Limits::default()),
            jobs: Jobs::default(),
            parts: BTreeSet::new(),
            unloaded: BTreeSet::new(),
            deferred: BTreeSet::new(),
            arrays: BTreeSet::new(),
            roles: BTreeMap::new(),
            corrupt: BTreeMap::new(),
        }
    }
}

impl Standby {
    /// Moves on to another state. The cost is proportional to the jobs that have changed.
    pub fn follow(&mut self, now: Millis, registry: &Registry) {
        let earlier = std::mem::replace(&mut self.registry, registry.clone());
        let (mut outdated, mut runs) = (BTreeSet::new(), BTreeSet::new());
        for text in registry.job_record_changes_since(&earlier) {
            if let Some(key) = Key::parse(&text) {
                let value = registry.job_record(&text);
                match key {
                    Key::Run(id, index) if value.is_some() => runs.extend([(id, index)]),
                    _ => outdated.extend(job_of(&key)),
                }
                self.note_record(now, key, value);
            }
        }
        let framework = self.jobs.framework_id().into();
        let tasks = self.jobs.prepared.changes(&framework, &earlier, registry);
        runs.extend(tasks.iter().filter_map(|it| self.jobs.prepared.remove(it)));
        for (id, index) in runs {
            if !outdated.contains(&id) && !self.replace_run(id, index) {
                outdated.insert(id);
            }
        }

        let is_kept = |key: &Key| job_of(key).is_none_or(|id| !outdated.contains(&id));
        self.jobs.changed.retain(is_kept);
        self.corrupt.retain(|key, _| is_kept(key));
        // A name may have passed from one of these jobs to another, so all are removed first.
        for id in &outdated {
            self.deferred.remove(id);
            self.arrays.remove(id);
            self.count_roles(*id, -1);
            self.jobs.unload(*id);
        }
        for id in outdated {
            self.load_job(now, id);
            self.count_roles(id, 1);
        }
        for task in tasks {
            self.jobs.prepare_task(registry, task);
        }
    }

    /// Returns the state with which a leader begins its term on this registry.
    ///
    /// # Errors
    /// A record is corrupt.
    pub fn promote(mut self, now: Millis, registry: &Registry) -> Result<Jobs, RestoreError> {
        self.follow(now, registry);
        for key in std::mem::take(&mut self.unloaded) {
            self.load(now, key);
        }
        if let Some((_, error)) = self.corrupt.pop_first() {
            return Err(error);
        }
        let mut jobs = self.jobs;
        let quarantined = jobs.quarantine.records.keys();
        let quarantined = quarantined.filter_map(|(_, id)| jobs.jobs.get(id));
        let quarantined = quarantined.filter(|job| !job.phase.is_finished());
        for id in Vec::from_iter(quarantined.map(|job| job.id)) {
            jobs.dequeue_job(id);
            self.deferred.insert(id);
        }
        jobs.resume(now, self.deferred.iter().copied());
        jobs.prepared.irregular = self.deferred;
        jobs.roles.set_named(self.roles.into_keys());
        Ok(jobs)
    }

    fn count_roles(&mut self, id: JobId, change: isize) {
        let job = self.jobs.jobs.get(&id).filter(|it| !it.phase.is_finished());
        let specs = job.into_iter().flat_map(Job::specs);
        for role in specs.filter_map(|spec| spec.role.as_ref()) {
            let count = self.roles.entry(role.clone()).or_default();
            *count = count.saturating_add_signed(change);
            if *count == 0 {
                self.roles.remove(role);
            }
        }
    }

    /// Notes that a record was written or deleted.
    fn note_record(&mut self, now: Millis, key: Key, value: Option<&[u8]>) {
        self.corrupt.remove(&key);
        let (jobs, exists) = (&mut self.jobs, value.is_some());
        match &key {
            Key::Job(_) => {}
            Key::Run(id, _) | Key::Version(id, _) => mark(&mut self.parts, (*id, key), exists),
            Key::Common | Key::Totals(_) if exists => self.load(now, key),
            Key::Common => jobs.common = Default::default(),
            Key::Totals(slot) => jobs.ledger.unload(slot),
            Key::Learnt(name) => match value.map(Learnt::decode).transpose() {
                Ok(learnt) => jobs.queue.set_learnt(&jobs.jobs, name, learnt),
                Err(error) => self.note_corrupt(key, &error),
            },
            Key::Tree(..) | Key::Result(..) => {
                if let Err(error) = jobs.store.load(&key, value) {
                    self.note_corrupt(key, &error);
                }
            }
            _ => mark(&mut self.unloaded, key, exists),
        }
    }

    fn load(&mut self, now: Millis, key: Key) {
        if let Some(value) = self.registry.job_record(&key.text())
            && let Err(error) = self.jobs.load_record(now, &key, value)
        {
            self.note_corrupt(key, &error);
        }
    }

    fn note_corrupt(&mut self, key: Key, error: &serde_json::Error) {
        let error = RestoreError::new(&key, error);
        self.corrupt.insert(key, error);
    }

    fn load_job(&mut self, now: Millis, id: JobId) {
        self.load(now, Key::Job(id));
        let parts = self.parts.range((id, Key::Job(id))..);
        for (_, key) in Vec::from_iter(parts.take_while(|it| it.0 == id).cloned()) {
            self.load(now, key);
        }
        match self.jobs.jobs.get(&id) {
            None => {}
            Some(job) if job.phase.is_finished() => {
                Arc::make_mut(&mut self.jobs.history).add(now, job);
            }
            Some(job) if only_needs_queueing(job) => {
                if job.runs.len() > 1 {
                    self.arrays.insert(id);
                }
                self.jobs.enqueue(id);
                self.jobs.dequeue_prepared(id, Index::MIN..=Index::MAX);
            }
            Some(_) => self.deferred.extend([id]),
        }
    }

    /// Loads and queues one run again. Returns false if its whole job has to be loaded.
    fn replace_run(&mut self, id: JobId, index: Index) -> bool {
        let is_array = |job: &Job| job.spec.is_batch() && job.runs.len() > 1;
        let is_deferred =
            self.deferred.contains(&id) && self.jobs.jobs.get(&id).is_some_and(is_array);
        let run = self.jobs.jobs.run_mut(id, index);
        let Some(run) = run.filter(|_| is_deferred || self.arrays.contains(&id)) else {
            return false;
        };
        let record = self.registry.job_record(&Key::Run(id, index).text());
        match record.map(Run::decode) {
            None => {}
            Some(Ok(changed)) if is_deferred || is_independent(&changed) => *run = changed,
            Some(_) => return false,
        }
        if is_deferred {
            return true;
        }
        match run.outcome {
            None => self.jobs.make_ready(id, index),
            Some(_) => self.jobs.dequeue(id, index),
        }
        self.jobs.dequeue_prepared(id, index..=index);
        true
    }
}

impl Jobs {
    /// Reverses the loading of a job's records, if it has any.
    fn unload(&mut self, id: JobId) {
        if !self.jobs.contains_key(&id) {
            return;
        }
        self.dequeue_job(id);
        let mut job = self.jobs.remove(id);
        if job.phase.is_finished() {
            return Arc::make_mut(&mut self.history).remove(&job);
        }
        // The indexes drop a job that has finished.
        job.phase = Phase::Cancelled;
        self.occupancy.note(&job);
        self.evictions.forget(&job);
        self.services.note(&job);
        self.schedules.forget_run(&job);
        self.changes.loaded(&job);
    }

    fn dequeue_job(&mut self, id: JobId) {
        for index in self.jobs.indexes(id) {
            self.dequeue(id, index);
        }
    }
}

/// Returns whether a new leader would do nothing else with a job that has no task.
fn only_needs_queueing(job: &Job) -> bool {
    job.spec.is_batch()
        && job.phase == Phase::Active
        && !may_have_to_stop(job)
        && job.runs.count(Kind::Delayed) == 0
        && (job.runs.len() == 1 || job.runs.iter().all(is_independent))
}

/// Returns whether a run has no influence on how the other runs of its job are queued.
fn is_independent(run: &Run) -> bool {
    let is_ordinary = !run.is_cancelled && run.failed_on.is_empty();
    run.not_before.is_none() && (run.outcome.is_some() || is_ordinary)
}

/// Returns the job that has to be loaded again when a record changes.
pub(crate) fn job_of(key: &Key) -> Option<JobId> {
    match key {
        Key::Job(id) | Key::Run(id, _) | Key::Version(id, _) => Some(*id),
        _ => None,
    }
}

fn mark<T: Ord>(set: &mut BTreeSet<T>, item: T, is_member: bool) {
    match is_member {
        true => set.insert(item),
        false => set.remove(&item),
    };
}
