//! Tells services whether another instance could start, before they stop or move one.

use std::collections::BTreeSet;

use caprock_allocator::{Accounts, Holder};
use caprock_model::Resources;

use super::Jobs;
use super::need::Need;
use crate::cluster::Host;
use crate::constraint::Constraints;
use crate::job::{Index, Job, Live};
use crate::spec::Spec;
use crate::task;

/// The needs of one run, and the quotas.
pub(super) struct Capacity<'a> {
    need: Need<'a>,
    accounts: Accounts,
}

impl<'a> Capacity<'a> {
    pub fn new(jobs: &'a Jobs, job: &'a Job, index: Index) -> Self {
        Self {
            need: Need::new(jobs, job, index),
            accounts: jobs.hosts.supply.accounts(),
        }
    }

    /// Returns whether the run could start on an agent once the agent's `leaving` tasks had exited.
    /// Offers count as room, because most are answered at once.
    pub fn has_room(&self, host: Host<'_>, leaving: &[&Live]) -> bool {
        let need = &self.need;
        let freed: Resources = leaving.iter().map(|task| &task.resources).sum();
        let mut vacancy = host.unused();
        vacancy.give(&freed.unallocated(), Holder::Jobs);
        let room = vacancy.regular(&need.role);
        let charged = need.demand.clone() - &room.reserved().counts() - &freed.charged();
        let holders = self.accounts.holders().iter().cloned().collect();
        let mut neighbours = need.job.live().filter(|it| it.agent.id == **host.id);
        host.accepts_tasks()
            && need.suits(host)
            && need.slots(&room) > 0
            && (self.accounts.shortages(&need.role, &charged, &holders)).is_empty()
            && (!need.spec.one_per_agent || neighbours.nth(leaving.len()).is_none())
    }
}

impl Jobs {
    /// Returns whether the rules of a job allow this many instances on the active agents.
    pub(super) fn has_agents_for(&self, spec: &Spec, instances: usize) -> bool {
        let is_shared = !spec.one_per_agent && task::fixed_ports(spec).is_empty();
        is_shared || self.agents_for(spec).take(instances).count() == instances
    }

    /// Returns whether the rules of a service let a new instance start before an old one stops.
    pub(super) fn can_overlap(&self, job: &Job) -> bool {
        if job.spec.every_agent {
            return false;
        }
        if !job.spec.one_per_agent && task::fixed_ports(&job.spec).is_empty() {
            return true;
        }
        // An agent whose instance is about to exit will be free for the next replacement.
        let runs = job.runs.iter();
        let staying = runs.flat_map(|run| run.live.iter().chain(&run.previous));
        let staying: BTreeSet<&str> = staying.map(|live| live.agent.id.as_str()).collect();
        let mut agents = self.agents_for(&job.spec);
        agents.any(|host| !staying.contains(host.id.as_str()))
    }

    /// Returns the active agents that match a job, and on which no framework uses its fixed ports.
    fn agents_for<'a>(&'a self, spec: &'a Spec) -> impl Iterator<Item = Host<'a>> {
        let (constraints, ports) = (Constraints::of(&spec.constraints), task::fixed_ports(spec));
        self.hosts.iter().filter(move |host| {
            let mut vacancy = match host.stock.is_shared && host.stock.is_offerable {
                true => host.unused(),
                false => host.empty(),
            };
            vacancy.give(&host.stock.used_by_jobs.unallocated(), Holder::Jobs);
            host.accepts_tasks()
                && constraints.matches(&host.stock.info)
                && (vacancy.regular(self.role_of(spec)).ports()).contains(&ports)
        })
    }
}
