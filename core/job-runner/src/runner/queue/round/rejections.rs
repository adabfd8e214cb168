//! Remembers the runs that could not start, to reject larger and longer ones without a search.
//!
//! It gains nothing while each role has a short queue. If one role has 10,000 waiting jobs, it
//! saves a quarter of the CPU time for exits, and more than half for a forecast. `round` describes
//! the measurement.

use std::collections::BTreeMap;

use caprock_model::{Quantities, Role};

use super::Round;
use super::amounts::Amounts;
use super::backfill::Barrier;
use super::search::Search;
use crate::job::Job;
use crate::runner::queue::classes::Class;
use crate::task;

/// Maximum number of rejected runs that are kept for one role and one set of constraints.
const REJECTED_MAX: usize = 64;

struct Rejected {
    demand: Amounts,
    priority: i32,
    kind: Kind,
    barrier: Barrier,
}

/// What a run is allowed to do.
#[derive(PartialEq, Eq)]
struct Kind {
    priority_if_preemptible: Option<i32>,
    /// Whether it needs any, and whether it needs only, what its role's guarantee lacks.
    is_owed: [bool; 2],
    whole: Amounts,
    launch: task::LaunchNeeds,
}

/// The rejected runs by role and constraints.
#[derive(Default)]
pub(super) struct Rejections<'a>(BTreeMap<(&'a Role, &'a [String]), Vec<Rejected>>);

impl<'a> Round<'a> {
    fn kind(&self, role: &Role, job: &Job, demand: &Quantities) -> Kind {
        let is_owed = self.accounts.is_owed(role, demand);
        Kind {
            priority_if_preemptible: job.spec.preemptible.then_some(job.spec.priority),
            is_owed: [is_owed, is_owed && self.is_within_guarantee(role, demand)],
            whole: Amounts::whole(&job.spec),
            launch: task::LaunchNeeds::of(&job.spec),
        }
    }

    /// If a batch job cannot start because an easier one could not, returns what stopped that one.
    pub(super) fn rejection(&self, role: &'a Role, job: &'a Job) -> Option<&Barrier> {
        if self.rejections.0.is_empty() {
            return None;
        }
        let (spec, demand) = (&job.spec, task::demand(&job.spec));
        let (kind, demand) = (self.kind(role, job, &demand), Amounts::of(&demand));
        let length = self.jobs.queue.estimates.length(job);
        let lists = [(role, &spec.constraints[..]), (role, &[][..])].into_iter();
        let all = lists.filter_map(|it| self.rejections.0.get(&it)).flatten();
        let easier = all.filter(|it| {
            it.kind == kind && it.priority >= spec.priority && demand.covers(it.demand)
        });
        let mut barriers = easier.map(|it| &it.barrier);
        barriers.find(|barrier| self.stops(barrier, length))
    }

    pub(super) fn note_rejected(&mut self, role: &'a Role, search: &Search<'a>) {
        let (job, barrier) = (search.need.job, search.barrier.borrow());
        if job.is_service() || Class::is_special(job) {
            return;
        }
        let demand = task::demand(&job.spec);
        let rejected = Rejected {
            demand: Amounts::of(&demand),
            priority: job.spec.priority,
            kind: self.kind(role, job, &demand),
            barrier: barrier.clone(),
        };
        let key = (role, &job.spec.constraints[..]);
        let list = self.rejections.0.entry(key).or_default();
        if list.len() == REJECTED_MAX {
            list.remove(0);
        }
        list.push(rejected);
    }
}
