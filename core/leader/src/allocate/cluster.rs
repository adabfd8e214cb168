//! The allocator's view of the cluster, derived from the registry and the leader's in-memory state.
//! Agents, frameworks and roles can be read individually or all at once.

use std::collections::{BTreeMap, BTreeSet};

use caprock_allocator::{
    AgentCondition, AgentFacts, AgentSupply, FrameworkDemand, Options, Placement, Request,
    RoleDemand, Surroundings,
};
use caprock_model::capabilities::region_of;
use caprock_model::faults::{self, Fault};
use caprock_model::task::is_job_runner;
use caprock_model::{AgentId, FrameworkId, Quantities, Resources, Role};
use caprock_proto::mesos::v1::MasterInfo;
use caprock_registry::{Agent, Framework, Quota, Registry};

use super::Policy;
use crate::agents::{Agents, Peer};
use crate::frameworks::sessions::Sessions;
use crate::offers::{Offers, free_on};

/// The cluster according to the registry and the leader's in-memory state.
#[derive(Clone, Copy)]
pub(crate) struct Cluster<'a> {
    pub registry: &'a Registry,
    pub agents: &'a Agents,
    pub offers: &'a Offers,
    sessions: &'a Sessions,
    pub policy: &'a Policy,
    /// The master's region, if configured.
    region: Option<&'a str>,
}

/// An agent's offerable resources, with its capacity if the placement policy needs it.
pub(crate) type Supply = (AgentSupply, Quantities);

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
    pub fn supply(&self, id: &AgentId) -> Option<Supply> {
        let agent = self.registry.agent(id)?;
        if !self.condition(agent).may_be_offered() {
            return None;
        }
        let capacity = match self.policy.options.placement {
            Placement::Random => Quantities::new(),
            _ => agent.total.quantities(),
        };
        Some((self.supply_of(agent), capacity))
    }

    /// Returns an agent's offerable resources, ignoring its condition.
    pub fn supply_of(&self, agent: &Agent) -> AgentSupply {
        let available = free_on(self.agents, self.offers, agent);
        AgentSupply {
            id: agent.id.clone(),
            lent_idle: self.lent_idle(agent, &available),
            available,
            has_gpus: !agent.total.gpus().is_zero(),
            is_remote: self.is_remote(agent),
            capabilities: agent.capabilities,
        }
    }

    /// See [`AgentSupply::lent_idle`].
    fn lent_idle(&self, agent: &Agent, free: &Resources) -> Option<Quantities> {
        let lending = self.agents.lending(&agent.id).filter(|it| it.lends_idle)?;
        let offers = self.offers.of_agent(&agent.id);
        let offers = offers.iter().filter_map(|id| self.offers.get(id));
        let taken = offers
            .map(|it| (&it.framework, &it.resources))
            .chain(&agent.used_by);
        let own = taken.filter(|(framework, _)| is_job_runner(framework.as_str()));
        // A pending launch may be the job runner's.
        let holds = self
            .agents
            .peer(&agent.id)
            .into_iter()
            .flat_map(|peer| peer.holds.values());
        let own: Resources = own.map(|(_, resources)| resources).chain(holds).sum();
        Some(lending.revocable(free).quantities() - &own.revocable().quantities())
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
            if let Some((supply, capacity)) = self.supply(&agent.id) {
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
    /// Agents whose streams, launches or offers have changed.
    pub agents: BTreeSet<AgentId>,
    /// Frameworks that connected or disconnected, or whose offers changed.
    pub frameworks: BTreeSet<FrameworkId>,
    /// The roles of the changed offers.
    pub roles: BTreeSet<Role>,
}

impl Touched {
    /// Adds more agents and frameworks.
    pub fn and(mut self, agents: BTreeSet<AgentId>, frameworks: BTreeSet<FrameworkId>) -> Self {
        self.agents.extend(agents);
        self.frameworks.extend(frameworks);
        self
    }
}
