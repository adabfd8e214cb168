//! Tells services whether another instance could start, before they stop or move one.

use std::collections::BTreeMap;

use caprock_allocator::{Accounts, Holder};
use caprock_jobs::Index;
use caprock_jobs::spec::Spec;
use caprock_jobs::spec::constraint::Constraints;
use caprock_model::{Quantities, Resources};

use crate::cluster::{Host, Hosts};
use crate::job::{Job, Live};
use crate::runner::Jobs;
use crate::runner::queue::need::Need;
use crate::task;

/// The needs of one run, and the quotas.
pub(crate) struct Capacity<'a> {
    hosts: &'a Hosts,
    need: Need<'a>,
    accounts: Accounts,
    /// The part of the run's demand that may exceed the limit of its role.
    beyond_limit: Quantities,
}

impl<'a> Capacity<'a> {
    pub fn new(jobs: &'a Jobs, job: &'a Job, index: Index) -> Self {
        Self::for_spec(jobs, job, index, job.target(index).0)
    }

    /// Describes a task with this definition, which need not be that of the run's next one.
    pub fn for_spec(jobs: &'a Jobs, job: &'a Job, index: Index, spec: &'a Spec) -> Self {
        Self {
            hosts: &jobs.hosts,
            need: Need::for_spec(jobs, job, index, spec),
            accounts: jobs.hosts.supply.accounts(),
            beyond_limit: Quantities::new(),
        }
    }

    /// Lets the run count on the quota of its only task, if that serves on a draining agent. The
    /// queue does the same.
    pub fn with_quota_of_drained_task(mut self) -> Self {
        let mut tasks = self.need.job.runs[self.need.index.position()].kept();
        if let (Some(task), None) = (tasks.next(), tasks.next())
            && task.draining
            && task.may_serve()
        {
            self.beyond_limit = task.resources.charged();
        }
        self
    }

    /// Returns whether the run could start on an agent once the agent's `leaving` tasks had exited.
    /// Offers count as room, because most are answered at once.
    pub fn has_room(&self, host: Host<'_>, leaving: &[&Live]) -> bool {
        let need = &self.need;
        let mut freed: Resources = leaving.iter().map(|task| &task.resources).sum();
        for kept in self.hosts.supply.kept_on(host.id) {
            // An instance of an unproven version gives up its place while it is down.
            let (id, index) = (kept.instance.0, Index(kept.instance.1));
            if id == need.job.id.0 && (index == need.index || need.job.has_joined(index)) {
                freed += &kept.taken;
            }
        }
        let mut vacancy = host.unused();
        vacancy.give(&freed.unallocated(), Holder::Jobs);
        let room = vacancy.regular(&need.role);
        let charged = need.demand.clone() - &room.reserved().counts() - &freed.charged();
        let charged = charged - &self.beyond_limit;
        let holders = self.accounts.holders().iter().cloned().collect();
        let mut neighbours = need.job.live().filter(|it| it.agent.id == **host.id);
        host.accepts_tasks()
            && need.suits(host)
            && need.slots(&room) > 0
            && (self.accounts.shortages(&need.role, &charged, &holders)).is_empty()
            && (!need.spec.one_per_agent || neighbours.nth(leaving.len()).is_none())
    }

    /// Returns whether the run could start on some agent without any task exiting.
    pub fn has_free_room(&self) -> bool {
        self.hosts.iter().any(|host| self.has_room(host, &[]))
    }

    /// Looks for room for the run, if necessary in the place of one of these tasks.
    pub fn room_beside(&self, tasks: &BTreeMap<Index, &Live>) -> Room {
        if self.has_free_room() {
            return Room::Free;
        }
        if self.need.job.live().any(Live::is_exiting) {
            return Room::Pending;
        }
        let mut by_agent: BTreeMap<&String, (Index, Vec<&Live>)> = BTreeMap::new();
        for (index, task) in tasks {
            let (highest, tasks) = by_agent.entry(&task.agent.id).or_default();
            *highest = *index;
            tasks.push(task);
        }
        let obstacle = by_agent.into_iter().find_map(|(agent, (highest, tasks))| {
            let host = self.hosts.get(agent)?;
            self.has_room(host, &tasks).then_some(highest)
        });
        obstacle.map_or(Room::Missing, Room::Behind)
    }
}

/// Whether a waiting run of a service can start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Room {
    Free,
    /// Tasks of the service are exiting, and may free enough.
    Pending,
    /// The task of this run has to stop first.
    Behind(Index),
    Missing,
}

impl Hosts {
    /// Returns the active agents that match a job, and on which no framework uses its fixed ports.
    pub(crate) fn agents_for<'a>(
        &'a self,
        spec: &Spec,
        role: &'a str,
    ) -> impl Iterator<Item = Host<'a>> + use<'a> {
        let (constraints, ports) = (Constraints::of(&spec.constraints), task::fixed_ports(spec));
        self.iter().filter(move |host| {
            let mut vacancy = match host.stock.is_shared && host.stock.is_offerable {
                true => host.unused(),
                false => host.empty(),
            };
            vacancy.give(&host.stock.used_by_jobs.unallocated(), Holder::Jobs);
            host.accepts_tasks()
                && constraints.matches(&host.stock.info)
                && (vacancy.regular(role).ports()).contains(&ports)
        })
    }
}
