//! The runs that can start now, and the indexes that let the runner answer most offers without
//! scanning all of these runs. Speed matters because other frameworks cannot use the offered
//! resources until the runner has answered.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use caprock_model::Quantities;

use super::classes::Class;
use super::{Jobs, runs_of};
use crate::job::{Index, JobId};
use crate::queue::Order;
use crate::task;

impl Jobs {
    pub(super) fn make_ready(&mut self, id: JobId, index: Index) {
        if self.run(id, index).is_none_or(|run| run.live.is_some()) {
            return;
        }
        self.ready.insert((id, index));
        self.revive = true;
        let Some(job) = self.jobs.get(&id).filter(|job| !job.is_service()) else {
            return;
        };
        if self.ready_batch.insert((Reverse(job.spec.priority), id)) {
            let known = self.smallest.take();
            self.smallest = known.map(|known| least(known, &task::demand(&job.spec)));
            self.classes.insert(
                job,
                Class::of(job, self.learnt.contains_key(&job.spec.name)),
            );
        }
        if self
            .run(id, index)
            .is_some_and(|run| !run.failed_on.is_empty())
        {
            self.classes.insert(job, Class::Alone(id));
        }
    }

    /// Regroups the ready jobs of a name whose duration was measured for the first time.
    pub(super) fn note_measured(&mut self, name: &str) {
        let ids = self.classes.shared_with_name(name);
        for job in ids.iter().filter_map(|id| self.jobs.get(id)) {
            self.classes.insert(job, Class::of(job, true));
        }
    }

    pub(super) fn remove_ready(&mut self, id: JobId, index: Index) {
        self.ready.remove(&(id, index));
        if let Some(job) = self.jobs.get(&id).filter(|_| !self.has_ready(id)) {
            self.ready_batch.remove(&(Reverse(job.spec.priority), id));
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

    /// Returns the first `limit` startable runs of a role in queue order, or else all runs that
    /// can affect a placement. Also returns whether such runs may have been left out. `most` is an
    /// upper bound of the number of batch launches.
    pub(super) fn head(
        &self,
        role: &str,
        limit: usize,
        most: usize,
    ) -> (Vec<(JobId, Index)>, bool) {
        // One more run of a class than can start shows whether it blocks the others.
        let needed = most.saturating_add(1);
        // The ranks of services, and all ranks under the other policies, change while their runs
        // are queued.
        if self.common.rules.order != Order::Fcfs
            || self.ready_services().next().is_some()
            || self.classes.iter().len().saturating_mul(needed) < limit
        {
            let has_role = |id| {
                self.jobs
                    .get(id)
                    .is_some_and(|job| self.role_of(&job.spec) == role)
            };
            let mut runs = BTreeSet::new();
            for class in self
                .classes
                .iter()
                .filter(|class| class.first().is_some_and(has_role))
            {
                runs.extend(
                    class
                        .iter()
                        .flat_map(|id| self.startable(*id, role))
                        .take(needed),
                );
            }
            // Unlike the rest of its class, a claimant may use earmarked resources.
            for id in self.preemption.claimants() {
                runs.extend(self.startable(id, role).take(needed));
            }
            runs.extend(
                self.ready_services()
                    .flat_map(|id| self.startable(id, role)),
            );
            return (runs.into_iter().collect(), false);
        }
        let jobs = self.ready_batch.iter();
        let runs = jobs.flat_map(|(_, id)| self.startable(*id, role));
        let runs: Vec<_> = runs.take(limit).collect();
        let is_partial = runs.len() == limit;
        (runs, is_partial)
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
