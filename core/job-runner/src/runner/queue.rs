//! The queue: the runs that wait, the indexes that let a round stop long before its end, the
//! estimates by which it is ordered, and the memory of its backfill plan.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `launch` | runs a round when one is due, and carries out its decisions |
//! | `lists` | the short tasks that follow one another in the resources of one |
//! | `round` | one pass over the queue: it starts runs, books later starts, and chooses victims |
//! | `requests` | the successors that need room before their predecessors may stop |
//! | `pace` | spaces out costly rounds |
//! | `backfill_memory` | keeps those bookings steady between rounds |
//! | `need` | what the task of a run needs from an agent |
//! | `ready`, `delayed` | the runs that wait for resources, and for the end of a backoff |
//! | `lanes`, `classes` | indexes: the waiting jobs in order, and in groups of equal needs |
//! | `estimates`, `fairness` | the durations and the usage by which the policies sort |
//! | `outlook` | the position and the expected start that users see |

pub(super) mod backfill_memory;
mod classes;
mod delayed;
pub(super) mod estimates;
pub(super) mod fairness;
mod lanes;
mod launch;
mod lists;
pub(super) mod need;
pub(super) mod outlook;
mod pace;
mod ready;
mod requests;
pub(super) mod round;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_allocator::Booked;
use caprock_jobs::record::Key;
use caprock_jobs::{Index, JobId};
use caprock_leader_api::Demand;
use caprock_model::{AgentId, DurationMs, Millis, Quantities, Role, Scalar};

use super::roles::Roles;
use super::{Changed, JobTable, Jobs, runs_of};
use crate::faults::{self, Fault};
use crate::job::{Job, Live};
use crate::task;
use backfill_memory::BackfillMemory;
use classes::{Class, Classes};
use delayed::Delayed;
use estimates::Estimates;
use lanes::Lanes;
use pace::Pace;
use ready::Ready;
use requests::Requests;

/// The resources by which a round tells that an agent is full.
const BOUNDED: [&str; 2] = ["cpus", "mem"];

/// The waiting runs, and what one round passes on to the next.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queue {
    /// The runs that wait for resources. Those of a gang are here during its backoff too, so that
    /// it keeps its room.
    pub ready: Ready,
    /// The runs that wait for the end of a backoff.
    pub delayed: Delayed,
    /// The jobs with `max_failures` in which a task has failed or become ready since the last tick.
    pub(crate) may_give_up: BTreeSet<JobId>,
    /// The batch jobs with runs in `ready`, by the role that they name. A view shares them.
    pub(crate) batch: BTreeMap<Option<String>, Arc<BatchJobs>>,
    pub(crate) requests: Requests,
    pub(crate) estimates: Estimates,
    pub(crate) lists: lists::Lists,
    pub(crate) backfill_memory: BackfillMemory,
    /// Whether the runner is subscribed and knows its tasks.
    is_open: bool,
    /// Whether the next tick has to place the queue.
    is_due: bool,
    /// Whether it has to because time has passed.
    is_stale: bool,
    pace: Pace,
    /// What the leader was last told; `None` if that is not known.
    demand: Option<Demand>,
}

/// The ready batch jobs of one role.
#[derive(Clone, Debug, Default)]
pub(crate) struct BatchJobs {
    pub lanes: Lanes,
    pub classes: Classes,
    /// The jobs by their need of each of the [`BOUNDED`] resources.
    sizes: [BTreeSet<(Scalar, JobId)>; 2],
}

impl BatchJobs {
    fn insert(&mut self, job: &Job, is_measured: bool) {
        self.classes.insert(job, Class::of(job, is_measured));
        self.lanes.insert(job, is_measured);
        let demand = task::demand(&job.spec);
        for (sizes, name) in self.sizes.iter_mut().zip(BOUNDED) {
            sizes.insert((demand.get(name), job.id));
        }
    }

    fn remove(&mut self, job: &Job) {
        self.lanes.remove(job);
        self.classes.remove(job);
        let demand = task::demand(&job.spec);
        for (sizes, name) in self.sizes.iter_mut().zip(BOUNDED) {
            sizes.remove(&(demand.get(name), job.id));
        }
    }

    /// Returns amounts that every job needs.
    fn smallest(&self) -> Quantities {
        let first = |sizes: &BTreeSet<(Scalar, JobId)>| sizes.first().map(|(size, _)| *size);
        let sizes = BOUNDED.iter().zip(&self.sizes);
        sizes
            .filter_map(|(name, sizes)| Some(((*name).into(), first(sizes)?)))
            .collect()
    }
}

impl Queue {
    pub fn has_ready(&self, id: JobId) -> bool {
        self.ready.range(runs_of(id)).next().is_some()
    }

    /// Lets rounds begin. The leader is told the demand again.
    pub fn open(&mut self) {
        (self.is_open, self.is_due, self.demand) = (true, true, None);
    }

    pub fn close(&mut self) {
        self.is_open = false;
    }

    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Makes a round due.
    pub fn wake(&mut self) {
        self.is_due = true;
    }

    pub fn wake_if(&mut self, has_changed: bool) {
        self.is_due |= has_changed;
    }

    /// Returns when the queue has to be placed next.
    pub fn next_round(&self, now: Millis) -> Option<Millis> {
        let next = (self.is_due || self.is_stale).then_some(now);
        next.or(self.pace.next_round()).filter(|_| self.is_open)
    }

    /// Records whether another round has to follow at once.
    pub fn set_due(&mut self, is_due: bool) {
        self.is_due = is_due;
    }

    /// Has the next tick decide whether a job gives up.
    pub fn review_failure_limit(&mut self, job: &Job) {
        if job.spec.max_failures > 0 {
            self.may_give_up.insert(job.id);
        }
    }

    /// Adds a run that has no task.
    pub fn insert(&mut self, job: &Job, index: Index) {
        let is_first = !self.has_ready(job.id);
        self.ready.insert((job.id, index));
        self.review_failure_limit(job);
        self.is_due = true;
        if is_first {
            self.pace.note_arrival(job.id);
        }
        if job.is_service() {
            return;
        }
        let batch = Arc::make_mut(self.batch.entry(job.spec.role.clone()).or_default());
        if is_first {
            batch.insert(job, self.estimates.measured(job).is_some());
        }
        if (job.runs.get(index.position())).is_some_and(|run| !run.failed_on.is_empty()) {
            batch.classes.insert(job, Class::Alone(job.id));
        }
    }

    /// Gives a batch job a class of its own, because it no longer uses the agents of its equals.
    pub fn separate(&mut self, job: &Job) {
        if self.has_ready(job.id)
            && let Some(batch) = self.batch.get_mut(&job.spec.role)
        {
            (Arc::make_mut(batch).classes).insert(job, Class::Alone(job.id));
        }
    }

    /// Removes a run if it is ready.
    pub fn remove(&mut self, jobs: &JobTable, id: JobId, index: Index) {
        if !self.ready.remove(&(id, index)) {
            return;
        }
        self.backfill_memory.forget(id, index);
        if self.has_ready(id) {
            return;
        }
        // The job may have held back others.
        self.is_due = true;
        let job = &jobs[&id];
        if let Some(batch) = self.batch.get_mut(&job.spec.role) {
            Arc::make_mut(batch).remove(job);
            if batch.classes.iter().len() == 0 {
                self.batch.remove(&job.spec.role);
            }
        }
    }

    /// Learns from a batch task that has succeeded, if this leader has seen all of it.
    pub fn learn(
        &mut self,
        jobs: &JobTable,
        (id, task): (JobId, &Live),
        ended_at: Millis,
        changed: &mut Changed,
    ) {
        let is_timed = task.seen_whole && task.running_since.is_some();
        let Some(name) = estimates::name(&jobs[&id]).filter(|_| is_timed) else {
            return;
        };
        if self.estimates.get(&name).is_none() {
            self.regroup(jobs, &name, true);
        }
        let took = task.ran_for(ended_at);
        if let Some(forgotten) = self.estimates.learn(&name, took, ended_at) {
            self.regroup(jobs, &forgotten, false);
            changed.insert(Key::Learnt(forgotten));
        }
        changed.insert(Key::Learnt(name));
    }

    /// Sets or forgets a duration that another master has measured.
    pub fn set_learnt(&mut self, jobs: &JobTable, name: &str, learnt: Option<estimates::Learnt>) {
        if self.estimates.get(name).is_some() != learnt.is_some() {
            self.regroup(jobs, name, learnt.is_some());
        }
        match learnt {
            Some(learnt) => self.estimates.restore(name.to_owned(), learnt),
            None => self.estimates.forget(name),
        }
    }

    /// Regroups the ready jobs of a name whose measured duration is new, or was forgotten.
    fn regroup(&mut self, jobs: &JobTable, name: &str, is_measured: bool) {
        for batch in self.batch.values_mut() {
            for (id, is_shared) in batch.classes.with_name(name) {
                let (job, batch) = (&jobs[&id], Arc::make_mut(batch));
                batch.lanes.insert(job, is_measured);
                if is_shared {
                    batch.classes.insert(job, Class::of(job, is_measured));
                }
            }
        }
    }

    /// Returns the amounts that the leader was last told to keep from frameworks.
    pub fn booked(&self) -> BTreeMap<AgentId, Vec<Booked>> {
        (self.demand.as_ref()).map_or_else(BTreeMap::new, |it| it.booked.clone())
    }

    /// Returns the demand that the leader has to be told, unless it knows it. `seen` is the supply
    /// on which the whole queue was placed, if any.
    pub fn announce(
        &mut self,
        roles: BTreeSet<Role>,
        mut booked: BTreeMap<AgentId, Vec<Booked>>,
        seen: Option<u64>,
    ) -> Option<Demand> {
        let seen = seen.or(self.demand.as_ref().map(|before| before.seen));
        let seen = seen.filter(|_| !roles.is_empty()).unwrap_or(0);
        if roles.is_empty() {
            booked.clear();
        }
        if faults::is(Fault::KeepAgents) {
            booked.extend(self.booked());
        }
        let demand = Some(Demand {
            roles,
            booked,
            seen,
        });
        if demand == self.demand {
            return None;
        }
        self.demand.clone_from(&demand);
        demand
    }

    /// Returns the likely duration of a job's runs.
    pub fn expected(&self, job: &Job) -> Option<DurationMs> {
        self.estimates.expected(job)
    }

    /// Returns the ready batch jobs of a role.
    pub(crate) fn batch_in<'a>(
        &'a self,
        role: &str,
        roles: &Roles,
    ) -> impl Iterator<Item = &'a BatchJobs> {
        let unnamed = self
            .batch
            .get(&None)
            .filter(|_| role == roles.default_role());
        unnamed
            .into_iter()
            .chain(self.batch.get(&Some(role.to_owned())))
            .map(Arc::as_ref)
    }

    /// Returns amounts that every ready run needs.
    pub(crate) fn smallest_demand<'a>(
        &self,
        services: impl Iterator<Item = &'a Job>,
    ) -> Quantities {
        let services = services.flat_map(Job::specs);
        let batch = self.batch.values().map(|it| it.smallest());
        let all = batch.chain(services.map(|spec| task::demand(spec)));
        all.reduce(|one, other| one.least(&other))
            .unwrap_or_default()
    }
}

impl Jobs {
    pub(crate) fn make_ready(&mut self, id: JobId, index: Index) {
        if self
            .jobs
            .run(id, index)
            .is_some_and(|run| run.live().is_none())
            && !self.quarantine.blocks(&self.jobs[&id])
        {
            self.queue.insert(&self.jobs[&id], index);
        }
    }

    /// Returns the services with a run that is ready, or with a request.
    pub(crate) fn ready_services(&self) -> impl Iterator<Item = &Job> {
        let ids = self.services.ids().iter();
        ids.filter(|id| self.queue.is_waiting(**id))
            .map(|id| &self.jobs[id])
    }

    /// Returns the ready runs of a job that are in this role and that `max_running` and
    /// `stop_first` allow to start. The first run of a gang stands for all of them.
    pub(crate) fn startable<'a>(
        &'a self,
        job: &'a Job,
        role: &'a str,
    ) -> impl Iterator<Item = Index> + 'a {
        let ready = self.queue.ready.range(runs_of(job.id)).map(|it| it.1);
        let ready = ready.filter(move |index| self.roles.role_of(job.target(*index).0) == role);
        let awaits_exits =
            self.jobs.waits_for_exits(job) || self.why_overlap_is_quarantined(job).is_some();
        let ready = ready.filter(move |index| !awaits_exits && !job.waits_for_exit(*index));
        let why = move |index| {
            self.quarantine
                .why_instance_is_quarantined((job, index), &self.services, &self.hosts)
        };
        let ready = ready.filter(move |index| why(*index).is_none());
        let ready = ready.filter(move |index| self.lacking_files(job, *index).is_none());
        let lack = self.sizes.lack_of_space(job);
        // All runs of a batch job have one definition, so they need not be examined one by one.
        let lacks_files = !job.is_service() && self.lacking_files(job, Index::MIN).is_some();
        let slots = match lack.stops_all() || lacks_files {
            true => 0,
            false => self.live.free_slots(job),
        };
        let ready = ready.filter(move |index| lack.of_run(job, *index).is_none());
        ready.take(if job.spec.gang { slots.min(1) } else { slots })
    }
}
