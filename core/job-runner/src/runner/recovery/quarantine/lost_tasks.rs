//! Gives each task whose launch a restore has lost a job and a run, so that the reconciliation
//! adopts it like any other. `lost_versions` continues with the instances of services.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_jobs::record::Key;
use caprock_jobs::record::quarantine::{Quarantined, Subject};
use caprock_jobs::spec::{IndexSet, Spec};
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;
use caprock_model::job_task::{JobTask, JobTaskId};
use caprock_model::task::is_terminal;
use caprock_proto::mesos::v1::TaskState;

use crate::job::{Job, Phase, Run, Runs};
use crate::runner::{Jobs, KnownTask};
use crate::task;

const ONLY_FOUND_TASKS: &str =
    "a restore has lost this job, except for the tasks that were running";

/// A main task whose launch was lost.
pub(super) struct LostTask<'a> {
    pub known: &'a KnownTask,
    pub id: JobTaskId<'a>,
    /// The version of its service, as the lost entries have numbered it.
    pub version: Option<u32>,
}

impl LostTask<'_> {
    pub fn name(&self) -> &str {
        &self.known.info.task_id.value
    }

    /// Returns whether the task is neither terminal nor being killed.
    pub fn is_kept(&self) -> bool {
        !is_terminal(self.known.state) && self.known.state != TaskState::TaskKilling
    }
}

impl Jobs {
    /// Catches up with what the lost entries did, as far as these tasks show it.
    pub(crate) fn prepare_adoption(&mut self, now: Millis, tasks: &[KnownTask]) {
        self.quarantine.begin_adoption();
        let mut by_job: BTreeMap<JobId, Vec<LostTask<'_>>> = BTreeMap::new();
        for known in tasks.iter().filter(|it| it.has_lost_launch) {
            if let Some(id) = JobTaskId::parse_main(&known.info.task_id.value) {
                let version = JobTask::decode(known.info.labels.as_ref()).version;
                let task = LostTask { known, id, version };
                by_job.entry(JobId(id.job)).or_default().push(task);
            }
        }
        for (id, mut tasks) in by_job {
            tasks.retain(|it| !self.jobs.is_inherited(it.name()));
            let is_cancelling = |job: &Job| job.phase == Phase::Cancelling;
            if self.quarantine.is_released(id) || self.jobs.get(&id).is_some_and(is_cancelling) {
                continue;
            }
            match tasks.iter().max_by_key(|it| it.version) {
                Some(newest) if newest.version.is_some() => {
                    self.prepare_service(now, id, newest, &tasks);
                }
                _ => self.prepare_batch_job(id, &tasks),
            }
            self.quarantine.unlisted.insert(id);
        }
        if self.quarantine.is_enabled {
            self.quarantine.unlisted.extend(self.services.ids());
            let contested = tasks.iter().filter(|it| self.is_on_other_volumes(it));
            self.quarantine.contested = contested.map(|it| it.info.task_id.value.clone()).collect();
        }
    }

    /// Adds a job under the ID that its tasks have, in the place of any finished one.
    pub(super) fn add_lost_job(&mut self, id: JobId, mut job: Job) {
        if self.jobs.contains_key(&id) {
            let old = self.jobs.remove(id);
            Arc::make_mut(&mut self.history).remove(&old);
            let runs = Index::first(old.runs.len()).map(|index| Key::Run(id, index));
            let versions = old.history.keys().map(|number| Key::Version(id, *number));
            self.changed.extend(runs.chain(versions));
        }
        (job.id, job.runs) = (id, Runs::fresh(job.width()));
        self.insert(job);
        self.common.last_id = self.common.last_id.max(id);
        self.changed.extend([Key::Common, Key::Job(id)]);
    }

    /// Ends the wait of a job or of its update, which a task shows to have started.
    pub(super) fn skip_dependencies(&mut self, now: Millis, id: JobId) {
        self.dependents.unlink(&mut self.jobs, id);
        self.start_if_unblocked(now, id);
    }

    fn prepare_batch_job(&mut self, id: JobId, tasks: &[LostTask<'_>]) {
        let job = self.jobs.get(&id).filter(|job| job.expired.is_none());
        if job.is_some_and(|job| !job.spec.is_stand_in()) {
            for task in tasks {
                self.continue_with(task);
            }
            return;
        }
        let tasks = Vec::from_iter(tasks.iter().filter(|it| it.is_kept()));
        let Some(first) = tasks.first() else {
            return;
        };
        let indexes: BTreeSet<u32> = tasks.iter().map(|it| it.id.index).collect();
        match job {
            Some(_) => self.add_lost_runs(id, indexes),
            None => {
                let spec = task::stand_in(&first.known.info, self.roles.default_role());
                let namesake = self.jobs.updatable_named(&spec.qualified_name());
                let job = Job {
                    started_by: namesake.filter(|it| it.is_scheduled()).map(|it| it.id),
                    reason: ONLY_FOUND_TASKS.to_owned(),
                    ..Job::new(with_indexes(spec, indexes), first.known.launched_at)
                };
                self.add_lost_job(id, job);
            }
        }
        let name = self.jobs[&id].spec.qualified_name();
        self.quarantine.lost_batch_jobs.insert((name, id));
    }

    /// Extends a lost batch job by the tasks of an agent that has reported later.
    fn add_lost_runs(&mut self, id: JobId, indexes: BTreeSet<u32>) {
        let spec = Arc::clone(&self.jobs[&id].spec);
        let present: BTreeSet<u32> = self
            .jobs
            .indexes(id)
            .map(|it| spec.task_index(it))
            .collect();
        if indexes.is_subset(&present) {
            return;
        }
        if self.jobs[&id].phase.is_finished() {
            self.reopen(id, Phase::Active);
        }
        let job = &mut self.jobs[&id];
        let old = std::mem::take(&mut job.runs);
        let mut runs: BTreeMap<u32, Run> = present.into_iter().zip(old.iter().cloned()).collect();
        for index in indexes {
            runs.entry(index).or_default();
        }
        job.spec = with_indexes(Spec::clone(&spec), runs.keys().copied().collect());
        ONLY_FOUND_TASKS.clone_into(&mut job.reason);
        for (index, mut run) in Index::all().zip(runs.into_values()) {
            self.live.remove(&(id, index));
            if let Some(task) = run.tasks.live_mut() {
                task.index = index;
                self.live.insert((id, index));
            }
            job.runs.push(run);
            self.changed.insert(Key::Run(id, index));
        }
        self.occupancy.note(job);
        self.changed.insert(Key::Job(id));
    }

    /// Prepares a known batch job for a later attempt: its dependencies had finished, its earlier
    /// attempts were given up, and a user had retried it if it had a result.
    fn continue_with(&mut self, task: &LostTask<'_>) {
        let Some(place) = self.jobs.place(task.name()) else {
            return;
        };
        let (id, job) = (place.job, &self.jobs[&place.job]);
        let is_gang = job.spec.gang;
        let is_latest = !is_gang || place.number >= job.attempt().number;
        let run = self.jobs.run(id, place.index);
        let Some(run) = run.filter(|run| is_latest && place.number >= run.next_number()) else {
            return;
        };
        if run.outcome.is_some() {
            if !self.quarantine.is_enabled || !task.is_kept() {
                return;
            }
            let record = Quarantined::named(job.spec.qualified_name());
            if job.phase.is_finished() {
                self.reopen(id, Phase::Active);
            }
            (self.quarantine).set(Subject::Job, id, Some(record), &mut self.changed);
            let run = &mut self.jobs[(id, place.index)];
            (run.outcome, run.is_cancelled, run.failures) = (None, false, 0);
            self.changed
                .extend([Key::Job(id), Key::Run(id, place.index)]);
        }
        self.skip_dependencies(self.clock.now(), id);
        let peers = self.jobs.indexes(id).filter(|_| is_gang);
        for index in peers.chain([place.index]) {
            let run = &mut self.jobs[(id, index)];
            // The lost part of the log has recorded its end, so nothing follows from it again.
            let old = run.live().filter(|live| live.number < place.number);
            let old = old.map(|live| live.task.clone());
            if let Some(old) = old.and_then(|id| run.tasks.remove(&id)) {
                run.ended = run.ended.max(old.number);
                self.changed.insert(Key::Run(id, index));
                self.live.remove(&(id, index));
                self.make_ready(id, index);
                self.outbox.kill(&old.task, &old.agent.id);
            }
        }
    }
}

fn with_indexes(mut spec: Spec, indexes: BTreeSet<u32>) -> Arc<Spec> {
    let is_array = indexes.last() != Some(&0);
    if let Some(indexes) = IndexSet::of(indexes).filter(|_| is_array) {
        spec.set_array(indexes);
    }
    Arc::new(spec)
}
