//! The runs that can start now, and the indexes that let the runner answer most offers without
//! scanning all of these runs. Speed matters because other frameworks cannot use the offered
//! resources until the runner has answered.

use std::collections::BTreeSet;

use caprock_model::Quantities;

use super::classes::Class;
use super::placement::Pass;
use super::{Jobs, runs_of};
use crate::job::{Index, Job, JobId};
use crate::task;

/// The runs that are matched against a set of offers.
#[derive(Debug, Default)]
pub(super) struct Head {
    pub runs: Vec<(JobId, Index)>,
    /// The runs that stand for the rest of their lanes, which was left out.
    pub cuts: BTreeSet<(JobId, Index)>,
}

impl Jobs {
    pub(super) fn make_ready(&mut self, id: JobId, index: Index) {
        if self.run(id, index).is_none_or(|run| run.live.is_some()) {
            return;
        }
        let is_first = !self.has_ready(id);
        self.ready.insert((id, index));
        self.revive = true;
        let Some(job) = self.jobs.get(&id).filter(|job| !job.is_service()) else {
            return;
        };
        if is_first {
            let known = self.smallest.take();
            self.smallest = known.map(|known| least(known, &task::demand(&job.spec)));
            let is_measured = self.learnt.contains_key(&job.spec.name);
            self.classes.insert(job, Class::of(job, is_measured));
            self.lanes.insert(job, is_measured);
        }
        if self
            .run(id, index)
            .is_some_and(|run| !run.failed_on.is_empty())
        {
            self.classes.insert(job, Class::Alone(id));
        }
    }

    /// Regroups the ready jobs of a name whose measured duration is new, or was forgotten.
    pub(super) fn regroup(&mut self, name: &str, is_measured: bool) {
        for (id, is_shared) in self.classes.with_name(name) {
            let Some(job) = self.jobs.get(&id) else {
                continue;
            };
            self.lanes.insert(job, is_measured);
            if is_shared {
                self.classes.insert(job, Class::of(job, is_measured));
            }
        }
    }

    pub(super) fn remove_ready(&mut self, id: JobId, index: Index) {
        self.ready.remove(&(id, index));
        if let Some(job) = self.jobs.get(&id).filter(|_| !self.has_ready(id)) {
            self.lanes.remove(job);
            self.classes.remove(job);
        }
    }

    pub(super) fn has_ready(&self, id: JobId) -> bool {
        self.ready.range(runs_of(id)).next().is_some()
    }

    /// Returns the jobs that have ready runs.
    pub(super) fn ready_jobs(&self) -> impl Iterator<Item = JobId> {
        let first_from = move |id: JobId| self.ready.range((id, 0)..).next().map(|(id, _)| *id);
        std::iter::successors(first_from(0), move |id| first_from(*id + 1))
    }

    pub(super) fn ready_services(&self) -> impl Iterator<Item = JobId> {
        self.services
            .iter()
            .copied()
            .filter(|id| self.has_ready(*id))
    }

    /// Returns the ready services, and one ready batch job of each class.
    pub(super) fn representatives(&self) -> impl Iterator<Item = JobId> {
        let batch = self.classes.iter().filter_map(BTreeSet::first);
        batch.copied().chain(self.ready_services())
    }

    /// Returns the ready services, and the first `limit` runs of each lane or enough runs of each
    /// class, whichever are fewer. `most` is an upper bound of the number of batch launches.
    pub(super) fn head(&self, (role, pass): (&str, Pass), limit: usize, most: usize) -> Head {
        let may_use = |id| pass == Pass::Regular || self.jobs.get(&id).is_some_and(Job::may_borrow);
        let startable = |id| {
            may_use(id)
                .then(|| self.startable(id, role))
                .into_iter()
                .flatten()
        };
        let mut runs: BTreeSet<_> = self.ready_services().flat_map(startable).collect();
        let mut cuts = BTreeSet::new();
        // One more run of a class than can start shows whether it blocks the others.
        let needed = most.saturating_add(1);
        let lanes = || self.lanes.of(self.common.rules.order);
        if self.classes.iter().len().saturating_mul(needed) < lanes().count() * limit {
            let has_role = |job: &Job| self.role_of(&job.spec) == role;
            let is_relevant = |id: &JobId| may_use(*id) && self.jobs.get(id).is_some_and(has_role);
            for class in self.classes.iter() {
                if class.first().is_some_and(is_relevant) {
                    runs.extend(class.iter().copied().flat_map(startable).take(needed));
                }
            }
            // Unlike the rest of its class, a claimant may use earmarked resources.
            for id in self.preemption.claimants() {
                runs.extend(startable(id).take(needed));
            }
        } else {
            for lane in lanes() {
                let mut lane = lane.flat_map(startable);
                runs.extend(lane.by_ref().take(limit));
                cuts.extend(lane.next());
            }
        }
        let runs = runs.union(&cuts).copied().collect();
        Head { runs, cuts }
    }

    /// Returns the ready runs of a job that are in this role and that `max_running` and
    /// `stop_first` allow to start. The first run of a gang stands for all of them.
    pub(super) fn startable(&self, id: JobId, role: &str) -> impl Iterator<Item = (JobId, Index)> {
        self.jobs.get(&id).into_iter().flat_map(move |job| {
            let ready = self.ready.range(runs_of(id)).copied();
            let ready = ready.filter(move |(_, index)| self.role_of(job.target(*index).0) == role);
            let is_held = self.waits_for_exits(job);
            let ready = ready.filter(move |(_, index)| !is_held && !job.waits_for_exit(*index));
            let slots = self.free_slots(job);
            ready.take(match job.spec.gang {
                true => slots.min(self.is_assembled(job).into()),
                false => slots,
            })
        })
    }

    /// Returns a lower bound of the amount of each resource that any ready batch run needs.
    pub(super) fn smallest_demand(&mut self) -> Quantities {
        if self.smallest.is_none() {
            let jobs = self.representatives().filter_map(|id| self.jobs.get(&id));
            let demands = jobs
                .filter(|job| !job.is_service())
                .map(|job| task::demand(&job.spec));
            self.smallest = demands.reduce(|known, demand| least(known, &demand));
        }
        self.smallest.clone().unwrap_or_default()
    }
}

/// Returns the smaller amount of each resource.
fn least(known: Quantities, demand: &Quantities) -> Quantities {
    match demand.contains(&known) {
        true => known,
        false => known.least(demand),
    }
}
