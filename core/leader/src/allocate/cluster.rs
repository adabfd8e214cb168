//! The allocator's view of the cluster, derived from the registry and the leader's in-memory state.
//! Agents, frameworks and roles can be read individually or all at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_allocator::{
    AgentCondition, AgentFacts, AgentSupply, FrameworkDemand, Options, Placement, Request,
    RoleDemand, Surroundings, Vacancy,
};
use caprock_model::capabilities::region_of;
use caprock_model::lending::Lending;
use caprock_model::{AgentId, FrameworkId, Quantities, Resource, Resources, Role};
use caprock_proto::mesos::v1::MasterInfo;
use caprock_registry::{Agent, Framework, Quota, Registry};

use super::Policy;
use crate::agents::{Agents, Peer};
use crate::claims::{AgentState, Kept, Offered, Stock, Window};
use crate::faults::{self, Fault};
use crate::frameworks::event_streams::Sessions;
use crate::offers::{Offers, for_frameworks, free_on};

/// The cluster according to the registry and the leader's in-memory state.
#[derive(Clone, Copy)]
pub(crate) struct Cluster<'a> {
    pub registry: &'a Registry,
    pub agents: &'a Agents,
    pub offers: &'a Offers,
    sessions: &'a Sessions,
    pub policy: &'a Policy,
    /// The master's region, if configured.
    pub region: Option<&'a str>,
}

/// An agent's offerable resources, with its capacity if the placement policy needs it.
pub(crate) type Offerable = (AgentSupply, Quantities);

impl<'a> Cluster<'a> {
    pub fn new(
        registry: &'a Registry,
        agents: &'a Agents,
        offers: &'a Offers,
        sessions: &'a Sessions,
        policy: &'a Policy,
        master: &'a MasterInfo,
    ) -> Self {
        let domain = master.domain.as_ref();
        let fault_domain = domain.and_then(|domain| domain.fault_domain.as_ref());
        Self {
            registry,
            agents,
            offers,
            sessions,
            policy,
            region: fault_domain.map(|domain| domain.region.name.as_str()),
        }
    }

    /// Returns whether an agent may be offered and, if not, why.
    pub fn condition(&self, agent: &Agent) -> AgentCondition {
        self.condition_if(agent, self.agents.is_active(&agent.id))
    }

    /// Returns the agent's condition for the given attachment state.
    pub fn condition_if(&self, agent: &Agent, attached: bool) -> AgentCondition {
        let maintenance = self.registry.maintenance();
        let attached = attached && !self.agents.vacating.contains_key(&agent.id);
        AgentCondition::from(AgentFacts {
            reachable: agent.is_reachable(),
            deactivated: agent.deactivated,
            draining: agent.drain.is_some(),
            attached,
            unhealthy: self.agents.awaits_rollback(agent)
                || (!self.agents.conditions(&agent.id).is_empty()
                    && !faults::is(Fault::OfferUnhealthy)),
            machine_down: !attached && maintenance.forbids(&agent.info.hostname, &agent.address),
        })
    }

    /// Returns an agent's offerable resources, or `None` if it may not be offered.
    pub fn supply(&self, agent: &Agent) -> Option<Offerable> {
        if !self.condition(agent).may_be_offered() {
            return None;
        }
        let capacity = match self.policy.options.placement {
            Placement::Random => Quantities::new(),
            _ => agent.total.quantities(),
        };
        Some((self.supply_of(agent), capacity))
    }

    /// Returns the volumes of services that are free on an agent. Only jobs can claim them.
    pub fn free_job_volumes(&self, agent: &Agent) -> Resources {
        match agent.total.iter().any(Resource::is_job_volume) {
            true => free_on(self.agents, self.offers, agent).filter(Resource::is_job_volume),
            false => Resources::new(),
        }
    }

    /// Returns what is kept on an agent for the instances of services.
    pub fn kept(&self, agent: &Agent) -> Vec<Kept> {
        let free = || free_on(self.agents, self.offers, agent);
        (self.policy.keeping).on((self.registry, self.agents), agent, free)
    }

    /// Returns an agent's offerable resources, ignoring its condition.
    pub fn supply_of(&self, agent: &Agent) -> AgentSupply {
        let mut available = for_frameworks(free_on(self.agents, self.offers, agent));
        for kept in self.kept(agent) {
            available -= kept.taken;
        }
        AgentSupply {
            id: agent.id.clone(),
            lends_idle: (self.agents.lending(&agent.id)).is_some_and(|it| it.lends_idle),
            available,
            has_configured_gpus: caprock_model::attribute::has_configured_gpus(
                &agent.info,
                &agent.total,
            ),
            is_remote: self.is_remote(agent),
            capabilities: agent.capabilities,
        }
    }

    /// Describes an agent to the job runner. `free` is what may be offered, if the agent may be.
    pub fn stock(&self, agent: &Agent, free: Option<&Resources>) -> Stock {
        let free = free.filter(|_| !self.agents.is_overdue(&agent.id));
        let ids = self.offers.of_agent(&agent.id).into_iter();
        let offers = ids.filter_map(|id| {
            let offer = self.offers.get(&id)?;
            let (role, resources) = (offer.role.clone(), offer.resources.clone());
            Some(Offered {
                id,
                role,
                resources,
            })
        });
        let offers: Vec<Offered> = offers.collect();
        let used_by = |by_jobs: bool| {
            let users = agent.used_by.iter();
            users.filter(move |(framework, _)| self.registry.is_job_runner(framework) == by_jobs)
        };
        let used_by_jobs: Resources = used_by(true).map(|(_, used)| used).sum();
        let mut vacancy = Vacancy {
            unused: free.map(Resources::non_revocable).unwrap_or_default(),
            lending: self.agents.lending(&agent.id).unwrap_or_default(),
            ..Vacancy::default()
        };
        if free.is_some() {
            vacancy.unused += self.free_job_volumes(agent);
        }
        vacancy.lending.oversubscribed += &agent.total.revocable().quantities();
        if vacancy.lending != Lending::default() {
            let peer = self.agents.peer(&agent.id).into_iter();
            let pending: Resources = peer.flat_map(|peer| peer.holds.values()).sum();
            let offered: Resources = offers.iter().map(|offer| &offer.resources).sum();
            let borrowed = |resources: Resources| resources.revocable().quantities();
            vacancy.borrowed = borrowed(offered + &agent.used + &pending);
            // A pending launch may be a job's.
            vacancy.borrowed_by_jobs = borrowed(pending + &used_by_jobs);
        }
        let conditions = self.agents.conditions(&agent.id).iter();
        let health = self.agents.health().get(&agent.id);
        Stock {
            info: Arc::clone(&agent.info),
            address: Arc::clone(&agent.address),
            total: agent.total.clone(),
            state: match (agent.drain.is_some(), agent.may_be_offered()) {
                _ if self.agents.vacating.contains_key(&agent.id) => AgentState::Down,
                (true, _) => AgentState::Draining,
                (_, false) => AgentState::Inactive,
                (_, true) => AgentState::Active,
            },
            is_drain_postponed: self.agents.drains.is_postponed(&agent.id),
            is_legacy: agent.is_mesos() || self.agents.is_outdated(&agent.id),
            conditions: conditions.map(|it| it.kind.clone()).collect(),
            launch_problems: health.map_or_else(Vec::new, |it| it.launch_problems.clone()),
            missing_features: health.map_or_else(Vec::new, |it| it.missing_features.clone()),
            is_offerable: free.is_some(),
            vacancy,
            offers,
            freed_ports: agent.freed_ports.clone(),
            used_by_jobs,
            is_shared: used_by(false).next().is_some(),
            framework_cpus: used_by(false).map(|(_, used)| used.cpus()).sum(),
            released_at: None,
            maintenance: self
                .registry
                .maintenance()
                .window_of(agent)
                .map(Window::from),
            turn: None,
        }
    }

    /// Returns whether the agent and the master both have a region and the regions differ.
    fn is_remote(&self, agent: &Agent) -> bool {
        match (self.region, region_of(&agent.info)) {
            (Some(here), Some(there)) => here != there,
            _ => false,
        }
    }

    /// Returns the roles for which a framework wants offers: its unsuppressed roles, if it is
    /// connected.
    pub fn wanted(&self, framework: &'a Framework) -> impl Iterator<Item = &'a Role> {
        let is_there = framework.subscribed && self.sessions.is_connected(&framework.id);
        let wanted = framework.roles.difference(&framework.suppressed);
        wanted.filter(move |_| is_there)
    }

    pub fn demand(&self, framework: &Framework, role: &Role) -> FrameworkDemand {
        FrameworkDemand {
            allocated: self.offers.allocated(framework, role),
            grants: self.policy.grants.of_framework(role, &framework.id),
            capabilities: framework.capabilities,
            min_allocatable: min_allocatable(framework, role),
        }
    }

    /// Builds the view of the whole cluster.
    pub fn whole(&self) -> Whole {
        let mut whole = Whole::default();
        for agent in self.registry.agents() {
            if agent.is_reachable() {
                whole.total += &agent.total.quantities();
            }
            if let Some((supply, capacity)) = self.supply(agent) {
                if !capacity.is_empty() {
                    let capacities = &mut whole.surroundings.capacities;
                    capacities.insert(agent.id.clone(), capacity);
                }
                whole.agents.push(supply);
            }
        }
        whole.roles = self.roles();
        whole
    }

    fn roles(&self) -> BTreeMap<Role, RoleDemand> {
        let mut roles: BTreeMap<Role, RoleDemand> = BTreeMap::new();
        for framework in self.registry.frameworks() {
            for (role, used) in &framework.used {
                roles.entry(role.clone()).or_default().allocated += used;
            }
            for role in self.wanted(framework) {
                let demand = self.demand(framework, role);
                let entry = roles.entry(role.clone()).or_default();
                entry.frameworks.insert(framework.id.clone(), demand);
            }
        }
        for (role, offered) in self.offers.roles() {
            roles.entry(role.clone()).or_default().allocated += offered;
        }
        for (role, charged) in self.charged() {
            roles.entry(role).or_default().charged = charged;
        }
        for (role, weight) in self.registry.weights() {
            roles.entry(role.clone()).or_default().weight = weight;
        }
        for (role, quota) in self.registry.quotas() {
            roles.entry(role.clone()).or_default().quota = Some(quota_of(quota));
        }
        for (role, demand) in &mut roles {
            demand.grants = self.policy.grants.of_role(role);
        }
        roles
    }

    /// Returns the quota consumption of each role: reservations, used resources, offers and pending
    /// launches. A pending launch may already be in the registry and briefly count twice, which
    /// errs on the safe side.
    pub fn charged(&self) -> BTreeMap<Role, Quantities> {
        let mut charged = self.registry.reservations();
        let mut add = |role: &Role, amounts: &Quantities| {
            *charged.entry(role.clone()).or_default() += amounts;
        };
        for framework in self.registry.frameworks() {
            for (role, used) in &framework.charged {
                add(role, used);
            }
        }
        for (role, offered) in self.offers.charged() {
            add(role, offered);
        }
        for (_, peer) in self.agents.peers() {
            for (role, held) in held_by(peer) {
                add(&role, &held);
            }
        }
        let kept = self.registry.agents().flat_map(|agent| self.kept(agent));
        for (role, amounts) in kept.flat_map(|it| it.charged) {
            add(&role, &amounts);
        }
        charged
    }
}

/// The input for an allocation from scratch.
#[derive(Debug, Default)]
pub(crate) struct Whole {
    pub total: Quantities,
    pub roles: BTreeMap<Role, RoleDemand>,
    pub agents: Vec<AgentSupply>,
    pub surroundings: Surroundings,
}

impl Whole {
    pub fn request<'r>(&'r self, options: &'r Options) -> Request<'r> {
        Request {
            total: &self.total,
            roles: &self.roles,
            agents: &self.agents,
            options,
        }
    }
}

/// Returns the quota consumed by an agent's pending launches.
pub(super) fn held_by(peer: &Peer) -> Vec<(Role, Quantities)> {
    let by_role = peer.holds.values().flat_map(Resources::allocations);
    by_role.map(|(role, held)| (role, held.charged())).collect()
}

pub(super) fn quota_of(quota: &Quota) -> caprock_allocator::Quota {
    caprock_allocator::Quota {
        guarantees: quota.guarantees.clone(),
        limits: match faults::is(Fault::IgnoreQuota) {
            true => Default::default(),
            false => quota.limits.clone(),
        },
    }
}

/// Returns a framework's own minimum offer size for a role.
fn min_allocatable(framework: &Framework, role: &Role) -> Option<Vec<Quantities>> {
    let filters = framework.info.offer_filters.get(role.as_str())?;
    let minimum = filters.min_allocatable_resources.as_ref()?;
    let quantities = minimum.quantities.iter().map(|alternative| {
        let amounts = alternative.quantities.iter();
        amounts
            .map(|(name, amount)| (name.as_str().into(), amount.value.into()))
            .collect()
    });
    Some(quantities.collect())
}

/// The parts of the leader's in-memory state that changed since the last run.
#[derive(Debug, Default, Clone)]
pub(crate) struct Touched {
    /// Agents whose offers have changed.
    pub agents: BTreeSet<AgentId>,
    /// Agents whose streams or launches have changed.
    pub peers: BTreeSet<AgentId>,
    /// Frameworks that connected or disconnected, or whose offers changed.
    pub frameworks: BTreeSet<FrameworkId>,
    /// The roles of the changed offers.
    pub roles: BTreeSet<Role>,
}

impl Touched {
    /// Adds more agents and frameworks.
    pub fn and(mut self, peers: BTreeSet<AgentId>, frameworks: BTreeSet<FrameworkId>) -> Self {
        self.peers.extend(peers);
        self.frameworks.extend(frameworks);
        self
    }
}
