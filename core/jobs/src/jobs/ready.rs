//! The queue: the runs that wait, and the indexes that let a round stop long before its end.

use std::collections::{BTreeMap, BTreeSet};

use caprock_leader::Demand;
use caprock_model::{Millis, Quantities, Scalar};

use super::classes::{Class, Classes};
use super::lanes::Lanes;
use super::{Jobs, runs_of};
use crate::job::{Index, Job, JobId};
use crate::task;

/// The resources by which a round tells that an agent is full.
const BOUNDED: [&str; 2] = ["cpus", "mem"];

/// The waiting runs, and what one round passes on to the next.
#[derive(Clone, Debug, Default)]
pub(super) struct Queue {
    /// The runs that wait for resources. Those of a gang are here during its backoff too, so that
    /// it keeps its room.
    pub ready: BTreeSet<(JobId, Index)>,
    /// The runs that wait for the end of a backoff.
    pub delayed: BTreeSet<(Millis, JobId, Index)>,
    /// The batch jobs with runs in `ready`, by the role that they name.
    pub batch: BTreeMap<Option<String>, BatchJobs>,
    /// Whether the runner is subscribed and knows its tasks.
    pub is_open: bool,
    /// Whether the next tick has to place the queue.
    pub is_due: bool,
    /// The large job that waited at the head of all roles. It stays there until it has started.
    pub senior: Option<JobId>,
    /// Since when each job has waited for resources that are offered to a framework.
    pub outbid_since: BTreeMap<JobId, Millis>,
    /// What the leader was last told; `None` if that is not known.
    pub demand: Option<Demand>,
}

/// The ready batch jobs of one role.
#[derive(Clone, Debug, Default)]
pub(super) struct BatchJobs {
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
}

impl Jobs {
    pub(super) fn make_ready(&mut self, id: JobId, index: Index) {
        if self.run(id, index).is_none_or(|run| run.live.is_some()) || self.is_held(id) {
            return;
        }
        let is_first = !self.queue.has_ready(id);
        self.queue.ready.insert((id, index));
        self.queue.is_due = true;
        let Some(job) = self.jobs.get(&id).filter(|job| !job.is_service()) else {
            return;
        };
        let batch = self.queue.batch.entry(job.spec.role.clone()).or_default();
        if is_first {
            batch.insert(job, self.learnt.contains_key(&job.spec.qualified_name()));
        }
        if (job.runs.get(index.position())).is_some_and(|run| !run.failed_on.is_empty()) {
            batch.classes.insert(job, Class::Alone(id));
        }
    }

    /// Regroups the ready jobs of a name whose measured duration is new, or was forgotten.
    pub(super) fn regroup(&mut self, name: &str, is_measured: bool) {
        for batch in self.queue.batch.values_mut() {
            for (id, is_shared) in batch.classes.with_name(name) {
                let Some(job) = self.jobs.get(&id) else {
                    continue;
                };
                batch.lanes.insert(job, is_measured);
                if is_shared {
                    batch.classes.insert(job, Class::of(job, is_measured));
                }
            }
        }
    }

    pub(super) fn remove_ready(&mut self, id: JobId, index: Index) {
        if !self.queue.ready.remove(&(id, index)) || self.queue.has_ready(id) {
            return;
        }
        // The job may have held back others.
        self.queue.is_due = true;
        if let Some(job) = self.jobs.get(&id)
            && let Some(batch) = self.queue.batch.get_mut(&job.spec.role)
        {
            batch.remove(job);
            if batch.classes.iter().len() == 0 {
                self.queue.batch.remove(&job.spec.role);
            }
        }
    }

    pub(super) fn ready_services(&self) -> impl Iterator<Item = &Job> {
        let ids = self.services.ids().iter();
        ids.filter(|id| self.queue.has_ready(**id))
            .filter_map(|id| self.jobs.get(id))
    }

    /// Returns the ready runs of a job that are in this role and that `max_running` and
    /// `stop_first` allow to start. The first run of a gang stands for all of them.
    pub(super) fn startable<'a>(
        &'a self,
        job: &'a Job,
        role: &'a str,
    ) -> impl Iterator<Item = Index> + 'a {
        let ready = self.queue.ready.range(runs_of(job.id)).map(|it| it.1);
        let ready = ready.filter(move |index| self.role_of(job.target(*index).0) == role);
        let is_held = self.waits_for_exits(job);
        let ready = ready.filter(move |index| !is_held && !job.waits_for_exit(*index));
        let ready = ready.filter(move |index| self.why_instance_is_held(job, *index).is_none());
        let lack = self.lack_of_space(job);
        let slots = match lack.stops_all() {
            true => 0,
            false => self.free_slots(job),
        };
        let ready = ready.filter(move |index| lack.of_run(job, *index).is_none());
        ready.take(if job.spec.gang { slots.min(1) } else { slots })
    }

    /// Returns how many more tasks of a job its `max_running` allows.
    pub(super) fn free_slots(&self, job: &Job) -> usize {
        match job.spec.max_running as usize {
            0 => usize::MAX,
            limit => limit.saturating_sub(self.live.range(runs_of(job.id)).count()),
        }
    }

    /// Returns amounts that every ready run needs.
    pub(super) fn smallest_demand(&self) -> Quantities {
        let services = self.ready_services().flat_map(Job::specs);
        let batch = self.queue.batch.values().map(BatchJobs::smallest);
        let all = batch.chain(services.map(|spec| task::demand(spec)));
        all.reduce(|one, other| one.least(&other))
            .unwrap_or_default()
    }
}
