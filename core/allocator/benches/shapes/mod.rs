//! The benchmark clusters: those of Mesos' own benchmarks
//! (src/tests/hierarchical_allocator_tests.cpp, hierarchical_allocator_benchmarks.cpp) and some
//! harder ones. The leader's benchmark builds the same clusters.

#![allow(dead_code, reason = "each benchmark uses its part")]

use std::cell::Cell;
use std::collections::BTreeMap;

use caprock_allocator::{
    AgentSupply, Allocator, FrameworkDemand, Grant, Options, Quota, Request, Restrictions,
    RoleDemand, Sorter,
};
use caprock_model::{AgentId, FrameworkId, Quantities, Resources, Role};

pub const AGENT: &str = "cpus:24;mem:4096;disk:4096;ports:[31000-32000]";

/// The default number of roles that the frameworks are spread over.
pub const ROLES: usize = 20;

/// A variation that makes allocation harder than in the plain cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    Flat,
    /// Roles are three levels deep.
    Nested,
    /// Half of the roles have a guarantee of a fiftieth of the cluster, and twice that as limit.
    Quota,
    /// Ten frameworks have a filter on every agent.
    Filters,
    /// Every agent has ten reservations, for two of the roles.
    Reservations,
}

impl Shape {
    pub const ALL: [Self; 5] = [
        Self::Flat,
        Self::Nested,
        Self::Quota,
        Self::Filters,
        Self::Reservations,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Flat => "flat roles",
            Self::Nested => "nested roles",
            Self::Quota => "quota",
            Self::Filters => "filters",
            Self::Reservations => "reservations",
        }
    }

    pub fn roles(self) -> Vec<Role> {
        match self {
            Self::Nested => nested(ROLES),
            _ => flat(ROLES),
        }
    }

    /// Returns how many times all offers are declined before the measurement.
    pub fn refusals(self) -> u64 {
        match self {
            Self::Filters => 10,
            _ => 0,
        }
    }

    /// Returns the resources of an agent.
    pub fn agent(self, number: usize) -> String {
        let mut text = AGENT.to_owned();
        if self == Self::Reservations {
            for role in [number, number + 1] {
                let role = format!("role-{:04}", role % ROLES);
                text += &format!(
                    ";cpus({role}):1;mem({role}):64;disk({role}):64;ports({role}):[1-9];\
                     bandwidth({role}):1"
                );
            }
        }
        text
    }

    /// Returns a role's guarantees and limits for a cluster of this size.
    pub fn quota(self, role: usize, agents: usize) -> Option<[Quantities; 2]> {
        let of_cluster = |per_agent: usize, times| per_agent * agents / 50 * times;
        let amounts = |times| {
            let (cpus, mem) = (of_cluster(24, times), of_cluster(4096, times));
            quantities(&format!("cpus:{cpus};mem:{mem}"))
        };
        let has_one = self == Self::Quota && role.is_multiple_of(2);
        has_one.then(|| [amounts(1), amounts(2)])
    }
}

pub fn quantities(text: &str) -> Quantities {
    Quantities::parse(text).expect("the text is valid")
}

/// A cluster of agents, all free.
#[derive(Clone)]
pub struct Cluster {
    pub total: Quantities,
    pub roles: BTreeMap<Role, RoleDemand>,
    pub agents: Vec<AgentSupply>,
    pub options: Options,
}

impl Cluster {
    /// Builds a cluster of identical agents, with frameworks assigned to the roles round-robin.
    pub fn new(agents: usize, frameworks: usize, roles: &[Role]) -> Self {
        let mut cluster = Self {
            total: Quantities::new(),
            roles: BTreeMap::new(),
            agents: Vec::new(),
            options: Options::default(),
        };
        for number in 0..frameworks {
            let demand = cluster.role(&roles[number % roles.len()]);
            let framework = FrameworkId::from(format!("2f1c-framework-{number:04}"));
            demand
                .frameworks
                .insert(framework, FrameworkDemand::default());
        }
        for number in 0..agents {
            cluster.agent(number, AGENT);
        }
        cluster
    }

    pub fn of(shape: Shape, agents: usize, frameworks: usize) -> Self {
        let roles = shape.roles();
        let mut cluster = Self::new(0, frameworks, &roles);
        for number in 0..agents {
            cluster.agent(number, &shape.agent(number));
        }
        for (number, role) in roles.iter().enumerate() {
            if let Some([guarantees, limits]) = shape.quota(number, agents) {
                cluster.role(role).quota = Some(quota(guarantees, &limits));
            }
        }
        cluster
    }

    pub fn agent(&mut self, number: usize, resources: &str) {
        let available = Resources::parse(resources, "*").expect("the text is valid");
        self.total += &available.quantities();
        let id = AgentId::from(format!("2f1c-S{number:05}"));
        self.agents.push(AgentSupply::new(id, available));
    }

    pub fn role(&mut self, role: &Role) -> &mut RoleDemand {
        self.roles.entry(role.clone()).or_default()
    }

    pub fn allocator(&self) -> Allocator {
        Allocator::load(&self.request(), &Default::default())
    }

    pub fn request(&self) -> Request<'_> {
        Request {
            total: &self.total,
            roles: &self.roles,
            agents: &self.agents,
            options: &self.options,
        }
    }
}

fn quota(guarantees: Quantities, limits: &Quantities) -> Quota {
    let limits = limits.iter().map(|(name, amount)| (name.clone(), amount));
    Quota {
        guarantees,
        limits: limits.collect(),
    }
}

pub fn flat(count: usize) -> Vec<Role> {
    (0..count)
        .map(|number| format!("role-{number:04}").into())
        .collect()
}

pub fn nested(count: usize) -> Vec<Role> {
    let path = |number: usize| {
        let (top, middle) = (number % 4, number / 4 % 4);
        format!("dept-{top}/team-{middle}/app-{number}").into()
    };
    (0..count).map(path).collect()
}

/// Returns a role's quota in Mesos' `LargeAndSmallQuota`: 2,500 roles have a small one, and 500
/// have one larger than an agent. There are as many agents as roles.
pub fn large_or_small(role: usize) -> Quantities {
    let units = if role < 2_500 { 1 } else { 4 };
    quantities(&format!("cpus:{units};mem:{0};disk:{0}", 1024 * units))
}

pub const SMALL_AGENT: &str = "cpus:2;mem:2048;disk:2048";

pub fn large_and_small(sorter: Sorter) -> Allocator {
    let mut cluster = Cluster::new(0, 3_000, &flat(3_000));
    for number in 0..3_000 {
        cluster.agent(number, SMALL_AGENT);
    }
    for (number, demand) in cluster.roles.values_mut().enumerate() {
        let amounts = large_or_small(number);
        demand.quota = Some(quota(amounts.clone(), &amounts));
    }
    cluster.options.role_sorter = sorter;
    cluster.options.framework_sorter = sorter;
    cluster.allocator()
}

/// Offer filters, indexed as in a master: by agent, then by framework.
#[derive(Clone, Default)]
pub struct Refusals {
    pub by_agent: BTreeMap<AgentId, BTreeMap<FrameworkId, Resources>>,
}

/// The filters, with a cache for the agent that is being allocated.
pub struct Filters<'a> {
    refusals: &'a Refusals,
    present: Cell<Option<&'a BTreeMap<FrameworkId, Resources>>>,
}

impl<'a> Filters<'a> {
    pub fn new(refusals: &'a Refusals) -> Self {
        let present = Cell::new(None);
        Self { refusals, present }
    }
}

impl Restrictions for Filters<'_> {
    fn has_refused(
        &self,
        framework: &FrameworkId,
        _: &Role,
        _: &AgentId,
        offered: &Resources,
    ) -> bool {
        let refused = self
            .present
            .get()
            .and_then(|present| present.get(framework));
        refused.is_some_and(|refused| refused.contains(offered))
    }

    fn turn_to(&self, agent: &AgentId) {
        self.present.set(self.refusals.by_agent.get(agent));
    }
}

/// Runs cycles whose offers are all declined with long filters, by a different framework each time.
pub fn refuse(allocator: &mut Allocator, times: u64) -> Refusals {
    let mut refusals = Refusals::default();
    for seed in 0..times {
        let grants = allocator.cycle_all(seed, &Filters::new(&refusals));
        for grant in &grants {
            let of_agent = refusals.by_agent.entry(grant.agent.clone()).or_default();
            of_agent.insert(grant.framework.clone(), grant.resources.unallocated());
            release(allocator, grant);
        }
    }
    refusals
}

pub fn release(allocator: &mut Allocator, grant: &Grant) {
    allocator.release(
        &grant.role,
        &grant.framework,
        &grant.agent,
        &grant.resources,
    );
}

/// Adds agents one by one, offering each immediately.
pub fn add_agents(cluster: &Cluster, allocator: &mut Allocator, restrictions: &dyn Restrictions) {
    let mut total = Quantities::new();
    let mut grants = 0;
    for (seed, agent) in (0..).zip(&cluster.agents) {
        total += &agent.available.quantities();
        allocator.set_total(&total);
        allocator.set_agent(agent.clone(), Quantities::new());
        grants += allocator.cycle(seed, [&agent.id], restrictions).len();
    }
    assert_eq!(grants, cluster.agents.len(), "each of them is granted");
}
