//! Finds out when no further run can start. The rest of the plan then decides nothing, and is only
//! derived for a reader.
//!
//! Without it, exits cost twice the CPU time, and an idle second twenty times. `round`
//! describes the measurement.

use std::collections::BTreeSet;

use caprock_jobs::JobId;

use super::Round;
use super::amounts::Amounts;
use crate::job::Job;
use crate::runner::Jobs;
use crate::task;

/// The services and the classes that may still start a run. Free room only shrinks during a round,
/// so each of them is dismissed once.
pub(super) struct Remainder<'a> {
    /// The last job of each, and whether it is the only one.
    rest: Box<dyn Iterator<Item = (&'a Job, bool)> + 'a>,
    current: Option<(&'a Job, bool)>,
    /// The jobs that have had their turn.
    pub served: BTreeSet<JobId>,
}

impl<'a> Remainder<'a> {
    pub fn new(jobs: &'a Jobs) -> Self {
        let classes = jobs.queue.batch.values().flat_map(|it| it.classes.iter());
        let batch = classes.filter_map(|ids| Some((&jobs.jobs[ids.last()?], ids.len() == 1)));
        let services = jobs.ready_services().map(|job| (job, true));
        Self {
            rest: Box::new(batch.chain(services)),
            current: None,
            served: BTreeSet::new(),
        }
    }
}

impl<'a> Round<'a> {
    /// Returns whether it is certain that no further run fits into the free room.
    pub(super) fn is_spent(&mut self) -> bool {
        if self.nodes.next_roomy(&mut 0).is_none() {
            return true;
        }
        if !self.has_waiting {
            return false;
        }
        let jobs = self.jobs;
        while let Some(next) =
            (self.remainder.current.take()).or_else(|| self.remainder.rest.next())
        {
            let (job, is_only) = next;
            let mut roles = job.specs().map(|spec| jobs.roles.role_of(spec));
            if !self.remainder.served.contains(&job.id)
                && self.may_fit(job)
                && (!is_only || roles.any(|role| jobs.startable(job, role).next().is_some()))
            {
                self.remainder.current = Some(next);
                return false;
            }
        }
        true
    }

    /// Returns false if no agent that a job's constraints allow has room for one of its tasks.
    pub(super) fn may_fit(&mut self, job: &'a Job) -> bool {
        self.effort.add(1);
        job.specs().any(|spec| {
            let demand = Amounts::of(&task::demand(spec));
            self.nodes.may_fit(&spec.constraints, demand)
        })
    }

    /// Returns whether the rest of the queue matters to no job, no framework and no reader.
    pub(super) fn is_decided(&mut self) -> bool {
        let evictions = &self.jobs.evictions;
        self.forecast.is_none()
            && self.first.is_some()
            && self.successors == 0
            && self.jobs.hosts.supply.frameworks.is_empty()
            && evictions.claimants.is_empty()
            && evictions.lowest_priority().is_none()
            && self.is_spent()
    }
}
