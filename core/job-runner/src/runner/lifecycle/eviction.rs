//! Takes a task away from its run, which returns to the queue without using a retry.
//!
//! The decision is stored in the run's record before the task is killed. A new leader therefore
//! repeats a kill that was lost, and knows why the task has ended.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::record::Key;
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;
use caprock_proto::mesos::v1::TaskState;

use super::end::End;
use super::live::LiveRuns;
use crate::faults::{self, Fault};
use crate::job::{Eviction, Job, Killed, Live};
use crate::runner::{JobTable, Jobs};
use crate::task::Place;

/// What a leader knows about evictions beyond the records.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evictions {
    /// The unfinished preemptible jobs, by priority.
    jobs: BTreeSet<(i32, JobId)>,
    /// The unfinished jobs that have had a task on revocable resources.
    borrowers: BTreeSet<JobId>,
    /// The waiting jobs for which tasks were evicted, and the gangs that restart.
    pub claimants: BTreeSet<JobId>,
    /// The running time since which each gang has waited for its task 0 after another has failed.
    pub graces: BTreeMap<JobId, Millis>,
    /// When this leader first knew the tasks.
    pub since: Option<Millis>,
}

impl Evictions {
    /// Returns the lowest priority of any unfinished preemptible job.
    pub fn lowest_priority(&self) -> Option<i32> {
        self.jobs.first().map(|(priority, _)| *priority)
    }

    pub fn preemptible(&self) -> BTreeSet<JobId> {
        self.jobs.iter().map(|(_, id)| *id).collect()
    }

    pub fn has_borrowers(&self) -> bool {
        !self.borrowers.is_empty()
    }

    pub fn note(&mut self, job: &Job) {
        if job.can_be_victim() {
            self.jobs.insert((job.spec.priority, job.id));
        }
    }

    pub fn note_task(&mut self, id: JobId, task: &Live) {
        self.borrowers.extend(task.borrows().then_some(id));
    }

    /// Reverses [`Self::note`], before the priority of a job changes.
    pub fn forget_priority(&mut self, job: &Job) {
        self.jobs.remove(&(job.spec.priority, job.id));
    }

    pub fn forget(&mut self, job: &Job) {
        self.forget_priority(job);
        self.borrowers.remove(&job.id);
        self.claimants.remove(&job.id);
        self.graces.remove(&job.id);
    }

    /// Counts the evicted tasks that have not exited, by the job that waits and by their own job.
    pub fn victims(
        &self,
        jobs: &JobTable,
        live: &LiveRuns,
    ) -> BTreeMap<JobId, BTreeMap<JobId, usize>> {
        let mut victims: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        if self.lowest_priority().is_some() {
            for (id, _, eviction) in live.evicted_tasks(jobs) {
                if let Some(for_job) = eviction.for_job {
                    *victims.entry(for_job).or_default().entry(id).or_default() += 1;
                }
            }
        }
        victims
    }
}

impl Job {
    /// Returns whether the job has tasks of its own that may be evicted.
    pub(crate) fn can_be_victim(&self) -> bool {
        let consents = self.spec.preemptible || faults::is(Fault::EvictAnyone);
        consents && !self.is_service() && !self.is_scheduled()
    }
}

impl LiveRuns {
    /// Returns the runs whose evicted tasks have not exited yet.
    fn evicted_tasks<'a>(
        &'a self,
        jobs: &'a JobTable,
    ) -> impl Iterator<Item = (JobId, Index, &'a Eviction)> {
        self.batch_tasks(jobs).filter_map(|(job, index, live)| {
            Some((
                job.id,
                index,
                job.runs.get(index.position())?.eviction_of(live)?,
            ))
        })
    }
}

impl JobTable {
    /// Returns how an evicted task counts as having ended. Its exit status does not matter, because
    /// many programs fail when they are stopped, or when their peers are.
    pub(crate) fn end_by_eviction(
        &self,
        id: JobId,
        index: Index,
        task: &Live,
        end: &End,
    ) -> Option<End> {
        let eviction = self.run(id, index)?.eviction_of(task)?;
        let message = match end.state {
            // The task has finished before it received the signal.
            TaskState::TaskFinished if !self.is_in_broken_gang(id, index) => return None,
            TaskState::TaskFailed => format!("{} ({})", eviction.reason, end.message),
            _ => eviction.reason.clone(),
        };
        let state = TaskState::TaskKilled;
        Some(End {
            state,
            cause: eviction.into(),
            message,
            ..end.clone()
        })
    }
}

impl Jobs {
    /// Evicts a task of a run, unless that was already decided.
    pub(crate) fn evict(&mut self, id: JobId, index: Index, eviction: &Eviction) {
        let run = &mut self.jobs[(id, index)];
        if run
            .eviction
            .as_ref()
            .is_none_or(|it| it.number < eviction.number)
        {
            run.eviction = Some(eviction.clone());
            self.changes.evicted(id, eviction);
            self.changed.insert(Key::Run(id, index));
            self.kill_evicted(id, index);
        }
    }

    /// Evicts one task, or the whole gang that it belongs to.
    pub(crate) fn evict_with_gang(
        &mut self,
        now: Millis,
        (id, index): (JobId, Index),
        eviction: &Eviction,
    ) {
        match self.jobs[&id].spec.gang {
            true => self.stop_gang(now, id, eviction),
            false => self.evict(id, index, eviction),
        }
    }

    /// Records that an agent is stopping a task, or has stopped it, to take back its resources.
    pub(crate) fn evicted_by_agent(&mut self, now: Millis, place: &Place, message: &str) {
        let live = self
            .jobs
            .run_mut(place.job, place.index)
            .and_then(|run| run.tasks.live_mut());
        let Some(live) = live.filter(|live| live.number == place.number) else {
            return;
        };
        live.killed.get_or_insert(Killed::Replaced);
        let eviction = Eviction {
            number: place.number,
            reason: format!("evicted by the agent ({message})"),
            for_job: None,
            for_role: None,
            by_agent: true,
        };
        self.evict_with_gang(now, (place.job, place.index), &eviction);
    }

    fn kill_evicted(&mut self, id: JobId, index: Index) {
        let is_due = self.jobs.run(id, index).is_some_and(|run| {
            let live = run.live().filter(|live| live.killed.is_none());
            live.is_some_and(|live| run.eviction_of(live).is_some())
        });
        if is_due {
            self.kill_live(id, index, Killed::Replaced);
        }
    }

    /// Continues the evictions that an earlier leader has stored, and kills the tasks that it has
    /// not.
    pub(crate) fn resume_evictions(&mut self, now: Millis, plain: &BTreeSet<JobId>) {
        self.evictions.since.get_or_insert(now);
        let runs = self.live.iter().filter(|(id, _)| !plain.contains(id));
        let evicted = runs.filter_map(|run| {
            let (job, index, live) = self.jobs.batch_task(*run)?;
            let eviction = job.runs.get(index.position())?.eviction_of(live)?;
            Some((job.id, index, eviction.for_job))
        });
        for (id, index, for_job) in evicted.collect::<Vec<_>>() {
            self.evictions.claimants.extend(for_job);
            self.kill_evicted(id, index);
        }
    }
}
