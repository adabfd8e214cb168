//! A copy of everything that the allocator sees at one moment, with related details.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_allocator::{
    AgentCondition, AgentSupply, Allocation, FrameworkDemand, Options, Request, RoleDemand,
    Surroundings, allocate_within,
};
use caprock_model::{AgentId, FrameworkId, OfferConstraints, OfferId, Quantities, Resources, Role};
use caprock_proto::mesos::v1::AgentInfo;

use crate::restrictions::Known;

/// The allocator's view of a cluster, together with display names.
#[derive(Debug, Clone)]
pub struct ClusterView {
    /// The total scalar resources of all reachable agents. Shares are fractions of this.
    pub total: Quantities,
    /// The roles that have an allocation, a quota, a weight or demand. They list only the
    /// frameworks that currently want offers.
    pub roles: BTreeMap<Role, RoleDemand>,
    pub frameworks: BTreeMap<FrameworkId, FrameworkView>,
    pub agents: BTreeMap<AgentId, AgentView>,
    /// Offers that no framework has answered yet.
    pub offers: Vec<OfferView>,
    /// The active offer filters.
    pub refusals: Vec<Refusal>,
    /// The resources for which a framework has had its turn, and so goes after the others.
    pub turns: BTreeMap<(FrameworkId, Role, AgentId), Resources>,
    /// The frameworks that are throttled on an agent because a task failed there right after
    /// launch.
    pub waiting: BTreeSet<(FrameworkId, AgentId)>,
    /// What waiting jobs have booked on each agent.
    pub booked: BTreeMap<AgentId, Vec<caprock_allocator::Booked>>,
    /// The roles in which jobs are waiting.
    pub job_roles: BTreeSet<Role>,
    /// The allocation options.
    pub options: Options,
}

/// A framework, whether or not it wants offers.
#[derive(Debug, Clone)]
pub struct FrameworkView {
    /// It is empty if the reader of an answer may not see the framework.
    pub name: String,
    /// Whether it is subscribed and has an open stream.
    pub connected: bool,
    pub is_job_runner: bool,
    /// Its roles, and whether it has suppressed offers in them.
    pub roles: BTreeMap<Role, bool>,
    /// The framework's allocation and capabilities in each of its roles.
    pub demands: BTreeMap<Role, FrameworkDemand>,
    pub constraints: Option<OfferConstraints>,
}

/// An agent, whether or not it may be offered.
#[derive(Debug, Clone)]
pub struct AgentView {
    pub info: Arc<AgentInfo>,
    pub total: Resources,
    pub supply: AgentSupply,
    /// The volumes of services that are not in use. They are never offered.
    pub job_volumes: Resources,
    pub condition: AgentCondition,
    /// Why the agent considers itself unhealthy.
    pub problems: Vec<String>,
    /// The shared volumes in use, by framework.
    pub volumes: BTreeMap<FrameworkId, Resources>,
}

/// An outstanding offer.
#[derive(Debug, Clone)]
pub struct OfferView {
    pub id: OfferId,
    pub framework: FrameworkId,
    pub role: Role,
    pub agent: AgentId,
    /// The resources, in allocated form.
    pub resources: Resources,
}

/// An offer filter, which withholds declined resources from a framework for a while.
#[derive(Debug, Clone)]
pub struct Refusal {
    pub framework: FrameworkId,
    pub role: Role,
    pub agent: AgentId,
    /// The declined resources in unallocated form. Offers that are a subset of them are not made.
    pub resources: Resources,
    pub remaining_ms: i64,
}

impl ClusterView {
    /// Returns the agents that may be offered.
    pub(crate) fn supplies(&self) -> Vec<AgentSupply> {
        let agents = self.agents.values();
        let offered = agents.filter(|agent| agent.condition.may_be_offered());
        offered.map(|agent| agent.supply.clone()).collect()
    }

    pub(crate) fn surroundings(&self) -> Surroundings {
        let capacity = |(id, agent): (&AgentId, &AgentView)| (id.clone(), agent.total.quantities());
        Surroundings {
            capacities: self.agents.iter().map(capacity).collect(),
            ..Surroundings::default()
        }
    }

    pub(crate) fn request<'r>(&'r self, agents: &'r [AgentSupply]) -> Request<'r> {
        Request {
            total: &self.total,
            roles: &self.roles,
            agents,
            options: &self.options,
        }
    }

    /// Runs one allocation cycle over all free resources.
    pub fn allocate(&self) -> Allocation {
        let agents = self.supplies();
        allocate_within(
            &self.request(&agents),
            &self.surroundings(),
            &Known::new(self),
        )
    }

    /// Returns all outstanding offers, as if they had been declined without a filter.
    pub fn return_offers(&mut self) {
        for offer in std::mem::take(&mut self.offers) {
            let amounts = offer.resources.quantities();
            if let Some(agent) = self.agents.get_mut(&offer.agent) {
                // Shared volumes are free while they are offered.
                agent.supply.available += offer.resources.non_shared().unallocated();
            }
            if let Some(role) = self.roles.get_mut(&offer.role) {
                role.allocated -= &amounts;
                role.charged -= &offer.resources.charged();
                if let Some(demand) = role.frameworks.get_mut(&offer.framework) {
                    demand.allocated -= &amounts;
                }
            }
            let framework = self.frameworks.get_mut(&offer.framework);
            let demands = framework.map(|framework| &mut framework.demands);
            if let Some(demand) = demands.and_then(|demands| demands.get_mut(&offer.role)) {
                demand.allocated -= &amounts;
            }
        }
    }

    /// Returns a framework's display name.
    pub(crate) fn name_of(&self, framework: &FrameworkId) -> String {
        let found = self.frameworks.get(framework);
        found
            .map(|framework| framework.name.clone())
            .unwrap_or_default()
    }

    /// Returns an agent's hostname.
    pub(crate) fn host_of(&self, agent: &AgentId) -> String {
        let found = self.agents.get(agent);
        found
            .map(|agent| agent.info.hostname.clone())
            .unwrap_or_default()
    }

    /// Finds a framework by its ID or unique name.
    pub fn framework_named(&self, name: &str) -> Option<FrameworkId> {
        let id = FrameworkId::from(name);
        if self.frameworks.contains_key(&id) {
            return Some(id);
        }
        let mut named = self
            .frameworks
            .iter()
            .filter(|(_, known)| known.name == name);
        let found = named.next().map(|(id, _)| id.clone());
        found.filter(|_| named.next().is_none())
    }

    /// Finds an agent by its ID or unique hostname.
    pub fn agent_named(&self, name: &str) -> Option<AgentId> {
        let id = AgentId::from(name);
        if self.agents.contains_key(&id) {
            return Some(id);
        }
        let mut named = self
            .agents
            .iter()
            .filter(|(_, known)| known.info.hostname == name);
        let found = named.next().map(|(id, _)| id.clone());
        found.filter(|_| named.next().is_none())
    }
}
