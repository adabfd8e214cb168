//! The input of a cycle: demand, free resources and options.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{
    AgentCapabilities, AgentId, Capabilities, FrameworkId, Name, Quantities, Resources, Role,
    Scalar,
};

use crate::policy::{Placement, Sorter};

/// A view of the cluster, as it is when the cycle runs.
#[derive(Debug)]
pub struct Request<'a> {
    /// The total scalar resources of all agents, including reserved, revocable and used ones.
    /// Shares are fractions of this.
    pub total: &'a Quantities,
    /// The roles that want offers, and those that affect shares through their allocations or
    /// weight.
    pub roles: &'a BTreeMap<Role, RoleDemand>,
    /// The agents that may be offered now.
    pub agents: &'a [AgentSupply],
    /// The allocation options.
    pub options: &'a Options,
}

/// A role's allocation and the frameworks that want offers for it.
#[derive(Debug, Clone)]
pub struct RoleDemand {
    /// The divisor of the role's share when siblings are compared. The default is 1.
    pub weight: f64,
    /// Everything offered or allocated to this role, excluding its subroles. This includes the
    /// resources of suppressed, disconnected and recovered frameworks.
    pub allocated: Quantities,
    /// The number of earlier grants to this role, which breaks ties between equal shares.
    pub grants: u64,
    /// The role's quota consumption: all its reservations, used or not, plus the unreserved,
    /// non-revocable resources offered or allocated to it. Like `allocated`, it excludes subroles.
    /// It may be omitted if no quota is set.
    pub charged: Quantities,
    /// The role's quota, which takes effect only for top-level roles.
    pub quota: Option<Quota>,
    /// The frameworks that want offers in this role: subscribed, connected, not suppressed.
    pub frameworks: BTreeMap<FrameworkId, FrameworkDemand>,
}

impl Default for RoleDemand {
    fn default() -> Self {
        Self {
            weight: 1.0,
            allocated: Quantities::new(),
            grants: 0,
            charged: Quantities::new(),
            quota: None,
            frameworks: BTreeMap::new(),
        }
    }
}

/// A framework that wants offers in one role.
#[derive(Debug, Clone, Default)]
pub struct FrameworkDemand {
    /// Everything offered or allocated to it in this role.
    pub allocated: Quantities,
    /// The number of earlier grants to the framework in this role.
    pub grants: u64,
    /// The framework's capabilities.
    pub capabilities: Capabilities,
    /// The framework's own minimum offer size for this role, which overrides
    /// [`Options::min_allocatable`].
    pub min_allocatable: Option<Vec<Quantities>>,
}

/// An agent and its free resources.
#[derive(Debug, Clone)]
pub struct AgentSupply {
    /// The agent's ID.
    pub id: AgentId,
    /// The resources that are neither offered nor allocated, in unallocated form. This always
    /// includes one copy of each shared volume.
    pub available: Resources,
    /// Whether the agent has GPUs, free or not, because its flags ask for that.
    pub has_configured_gpus: bool,
    /// Whether the agent is in a different region from the master.
    pub is_remote: bool,
    /// The agent's capabilities.
    pub capabilities: AgentCapabilities,
    /// Whether the revocable part of `available` includes the agent's idle resources.
    pub lends_idle: bool,
}

impl AgentSupply {
    /// Creates a local agent with this build's capabilities and no GPUs.
    pub fn new(id: AgentId, available: Resources) -> Self {
        Self {
            id,
            available,
            has_configured_gpus: false,
            is_remote: false,
            capabilities: AgentCapabilities::ALL,
            lends_idle: false,
        }
    }
}

/// Additional data about agents that a cycle may need. The default means that there are no other
/// agents and that all agents are idle.
#[derive(Debug, Clone, Default)]
pub struct Surroundings {
    /// The free, unreserved, non-revocable resources on active agents outside [`Request::agents`].
    /// They count as headroom for guarantees.
    pub free_elsewhere: Quantities,
    /// The total resources of each agent, for [`Placement`].
    pub capacities: BTreeMap<AgentId, Quantities>,
}

/// The guarantees and limits of a top-level role.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quota {
    /// The amounts kept available for the role. Omitted resources have no guarantee.
    pub guarantees: Quantities,
    /// The maximum amounts. Omitted resources are unlimited, and zero allows none.
    pub limits: BTreeMap<Name, Scalar>,
}

/// The allocation options. All but the seed stay the same between cycles.
#[derive(Debug, Clone, PartialEq)]
pub struct Options {
    /// An offer must contain at least one of these (`--min_allocatable_resources`). If it is empty,
    /// there is no minimum.
    pub min_allocatable: Vec<Quantities>,
    /// Whether agents with configured GPUs are kept for frameworks that ask for them
    /// (`--filter_gpu_resources`).
    pub filter_gpu_resources: bool,
    /// The resources that do not count towards shares (`--fair_sharing_excluded_resource_names`).
    pub excluded_from_shares: BTreeSet<String>,
    /// The order of sibling roles (`--role_sorter`).
    pub role_sorter: Sorter,
    /// The order of the frameworks within a role (`--framework_sorter`).
    pub framework_sorter: Sorter,
    /// Which agents are offered first.
    pub placement: Placement,
    /// The seed for the random agent order. It should differ for each cycle.
    pub seed: u64,
}

impl Default for Options {
    /// Returns Mesos' defaults, where 0.01 CPUs or 32 MB are enough for an offer.
    fn default() -> Self {
        let single = |name: &str, amount| Quantities::from_iter([(name.into(), amount)]);
        Self {
            min_allocatable: vec![
                single("cpus", Scalar(10)),
                single("mem", Scalar::from_units(32)),
            ],
            filter_gpu_resources: true,
            excluded_from_shares: BTreeSet::new(),
            role_sorter: Sorter::Drf,
            framework_sorter: Sorter::Drf,
            placement: Placement::Random,
            seed: 0,
        }
    }
}
