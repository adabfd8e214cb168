//! The incremental allocator. It receives the cluster state once and only changes after that. Its
//! results equal those of [`allocate_within`] on the full state.
//!
//! [`allocate_within`]: crate::allocate_within

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{AgentId, FrameworkId, Quantities, Resources, Role};

use crate::allocation::{Grant, JobsTurn, Tally};
use crate::awake::Awake;
use crate::book::Book;
use crate::cycle::{Candidate, Cycle};
use crate::faults::{self, Fault};
use crate::from_scratch::add_charged;
use crate::request::{
    AgentSupply, FrameworkDemand, Options, Quota, Request, RoleDemand, Surroundings,
};
use crate::restrictions::Restrictions;

/// The allocator's state for one active agent.
#[derive(Debug, Clone)]
struct Agent {
    supply: AgentSupply,
    capacity: Quantities,
}

/// The demand, free resources and options, kept between cycles. A cycle's grants immediately count
/// as offered; the caller must report all other changes. Clone the allocator to try out
/// hypothetical changes.
#[derive(Debug, Clone)]
pub struct Allocator {
    options: Options,
    total: Quantities,
    book: Book,
    agents: BTreeMap<AgentId, Agent>,
    awake: Awake,
    turns: Vec<JobsTurn>,
}

impl Allocator {
    /// Creates an allocator for an empty cluster. The seed in the options is not used.
    pub fn new(options: Options) -> Self {
        Self {
            book: Book::new(&options),
            total: Quantities::new(),
            agents: BTreeMap::new(),
            awake: Awake::default(),
            turns: Vec::new(),
            options,
        }
    }

    /// Creates an allocator for this cluster. Free resources on other agents must be added with
    /// [`Allocator::set_agent`].
    pub fn load(request: &Request<'_>, surroundings: &Surroundings) -> Self {
        let mut allocator = Self::new(request.options.clone());
        allocator.set_total(request.total);
        for (role, demand) in request.roles {
            allocator.set_role(role, demand);
        }
        for supply in request.agents {
            let capacity = surroundings.capacities.get(&supply.id);
            allocator.set_agent(supply.clone(), capacity.cloned().unwrap_or_default());
        }
        allocator
    }

    /// Sets the cluster's total scalar resources; see [`Request::total`].
    pub fn set_total(&mut self, total: &Quantities) {
        self.total.clone_from(total);
        let excluded = &self.options.excluded_from_shares;
        self.book.dimensions.set_totals(total, excluded);
    }

    /// Adds or updates an offerable agent. `capacity` is its total resources, which only
    /// [`Placement`](crate::Placement) uses; if it is empty, the agent counts as idle.
    pub fn set_agent(&mut self, supply: AgentSupply, capacity: Quantities) {
        self.count_free(&supply.available, 1);
        let id = supply.id.clone();
        self.awake.wake(&id);
        let before = self.agents.insert(id, Agent { supply, capacity });
        if let Some(before) = before {
            self.count_free(&before.supply.available, -1);
        }
    }

    /// Removes an agent that is gone, deactivated or draining.
    pub fn remove_agent(&mut self, agent: &AgentId) {
        self.awake.forget(agent);
        if let Some(before) = self.agents.remove(agent) {
            self.count_free(&before.supply.available, -1);
        }
    }

    /// Returns an agent's free resources as known to this allocator.
    pub fn available(&self, agent: &AgentId) -> Option<&Resources> {
        Some(&self.agents.get(agent)?.supply.available)
    }

    /// Returns the free, unreserved, non-revocable amounts on all agents.
    pub fn free(&self) -> Quantities {
        self.book.free()
    }

    /// Returns the agents that the last cycle has left to jobs.
    pub fn take_turns(&mut self) -> Vec<JobsTurn> {
        std::mem::take(&mut self.turns)
    }

    fn count_free(&mut self, resources: &Resources, sign: i64) {
        let mut free = Vec::new();
        add_charged(&mut self.book.dimensions, &mut free, resources);
        free.iter_mut().for_each(|amount| *amount *= sign);
        self.book.quotas.change_free(&free);
    }

    /// Adds a role or replaces all its data, including its frameworks.
    pub fn set_role(&mut self, role: &Role, demand: &RoleDemand) {
        self.awake.wake_all();
        self.book.set_role(role, demand);
    }

    /// Removes a role that no longer has frameworks, allocations, a weight or a quota.
    pub fn remove_role(&mut self, role: &Role) {
        self.book.remove_role(role);
    }

    /// Sets a role's weight.
    pub fn set_weight(&mut self, role: &Role, weight: f64) {
        self.book.set_weight(role, weight);
    }

    /// Sets or removes a role's quota.
    pub fn set_quota(&mut self, role: &Role, quota: Option<&Quota>) {
        self.book.set_quota(role, quota);
    }

    /// Overwrites a role's usage: `allocated`, `grants` and `charged` of [`RoleDemand`].
    pub fn set_usage(
        &mut self,
        role: &Role,
        allocated: &Quantities,
        grants: u64,
        charged: &Quantities,
    ) {
        self.book.set_usage(role, allocated, grants, charged);
    }

    /// Adds or updates a framework that wants offers for a role.
    pub fn set_framework(
        &mut self,
        role: &Role,
        framework: &FrameworkId,
        demand: &FrameworkDemand,
    ) {
        let known = self.book.find(role);
        let clients = known.map(|number| &self.book.roles[number as usize].clients);
        let is_same = clients.is_some_and(|clients| clients.wants_the_same(framework, demand));
        if !is_same && !faults::is(Fault::SleepThroughDemand) {
            self.awake.wake_all();
        }
        self.book.set_framework(role, framework, demand);
    }

    /// Stops offers to a framework for a role. Its allocation still counts towards the role.
    pub fn remove_framework(&mut self, role: &Role, framework: &FrameworkId) {
        self.book.remove_framework(role, framework);
    }

    /// Frees resources that were offered or allocated. If their agent is unknown, they are only
    /// subtracted from the role and the framework.
    pub fn release(
        &mut self,
        role: &Role,
        framework: &FrameworkId,
        agent: &AgentId,
        resources: &Resources,
    ) {
        if faults::is(Fault::ForgetReleases) {
            return;
        }
        self.book.record(role, framework, resources, false);
        let freed = resources.filter(|entry| !entry.is_shared()).unallocated();
        if let Some(known) = self.agents.get_mut(agent) {
            known.supply.available += &freed;
            self.awake.wake(agent);
            self.count_free(&freed, 1);
        }
    }

    /// Records resources that were allocated without a grant.
    pub fn occupy(
        &mut self,
        role: &Role,
        framework: &FrameworkId,
        agent: &AgentId,
        resources: &Resources,
    ) {
        self.book.record(role, framework, resources, true);
        let taken = resources.filter(|entry| !entry.is_shared()).unallocated();
        if let Some(known) = self.agents.get_mut(agent) {
            let before = known.supply.available.clone();
            known.supply.available -= &taken;
            self.awake.wake(agent);
            let after = known.supply.available.clone();
            self.count_free(&after, 1);
            self.count_free(&before, -1);
        }
    }

    /// Runs one cycle over the given agents, skipping unknown ones.
    pub fn cycle<'i>(
        &mut self,
        seed: u64,
        agents: impl IntoIterator<Item = &'i AgentId>,
        restrictions: &dyn Restrictions,
    ) -> Vec<Grant> {
        let mut seen = BTreeSet::new();
        let known = agents.into_iter().filter(|id| seen.insert(*id));
        let known = known.filter_map(|id| self.agents.get(id));
        let candidates: Vec<_> = known.map(Agent::candidate).collect();
        let (book, options) = (&mut self.book, &self.options);
        let outcome = Cycle::new(book, options, seed, restrictions, &candidates).run();
        let ids = candidates
            .iter()
            .map(|candidate| candidate.supply.id.clone());
        let ids: Vec<_> = ids.collect();
        let results = outcome.rest.into_iter().zip(outcome.prospects);
        for (id, (rest, prospect)) in ids.iter().zip(results) {
            if let Some(agent) = self.agents.get_mut(id) {
                agent.keep(rest);
                self.awake.visited(id, prospect, &agent.supply.available);
            }
        }
        self.turns = outcome.turns;
        outcome.grants
    }

    /// Runs one cycle over all agents.
    pub fn cycle_all(&mut self, seed: u64, restrictions: &dyn Restrictions) -> Vec<Grant> {
        let candidates: Vec<_> = self.agents.values().map(Agent::candidate).collect();
        let (book, options) = (&mut self.book, &self.options);
        let outcome = Cycle::new(book, options, seed, restrictions, &candidates).run();
        self.awake = Awake::default();
        let results = outcome.rest.into_iter().zip(outcome.prospects);
        for ((id, agent), (rest, prospect)) in self.agents.iter_mut().zip(results) {
            agent.keep(rest);
            self.awake.visited(id, prospect, &agent.supply.available);
        }
        self.turns = outcome.turns;
        outcome.grants
    }

    /// Returns the agents on which a cycle might grant something. A cycle over the others would
    /// grant nothing, provided that the caller reports lifted restrictions with
    /// [`Allocator::wake`] or [`Allocator::wake_all`].
    pub fn awake(&mut self) -> &BTreeSet<AgentId> {
        let is_quota_loosened = self.book.quotas.take_loosened(&self.book.dimensions);
        self.awake.among(self.agents.keys(), is_quota_loosened)
    }

    /// Reports that a restriction on this agent was lifted.
    pub fn wake(&mut self, agent: &AgentId) {
        if self.agents.contains_key(agent) {
            self.awake.wake(agent);
        }
    }

    /// Reports that restrictions may have been lifted on any agent.
    pub fn wake_all(&mut self) {
        self.awake.wake_all();
    }

    /// Returns a framework's results from the last cycle, or `None` if it wants no offers for the
    /// role.
    pub fn tally(&self, role: &Role, framework: &FrameworkId) -> Option<Tally> {
        self.book.tally(role, framework)
    }

    /// Returns all results from the last cycle.
    pub fn tallies(&self) -> BTreeMap<(Role, FrameworkId), Tally> {
        self.book.tallies()
    }
}

impl Agent {
    fn candidate(&self) -> Candidate<'_> {
        Candidate {
            supply: &self.supply,
            capacity: (!self.capacity.is_empty()).then_some(&self.capacity),
        }
    }

    /// Stores the resources that remain after a cycle. Shared volumes can be offered again.
    fn keep(&mut self, rest: Resources) {
        let available = &mut self.supply.available;
        if faults::is(Fault::LoseWhatIsLeft) {
            *available = Resources::new();
            return;
        }
        if !available.iter().any(caprock_model::Resource::is_shared) {
            *available = rest;
        } else if *available != rest {
            *available = rest.non_shared() + &available.shared();
        }
    }
}
