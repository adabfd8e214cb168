//! Checks that the incremental and the stateless allocator make the same grants after any sequence
//! of changes, and that no agent sleeps while a cycle would grant something on it.

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{TestCaseResult, TestRunner};

use super::*;
use crate::{Allocator, Placement, Sorter, Surroundings, allocate_within};

const ROLES: [&str; 5] = ["a", "a/x", "a/y", "b", "c/z"];
const TOTALS: [&str; 5] = [
    "cpus:4;mem:64",
    "cpus:1;mem:256;cpus(a):2",
    "cpus:2;mem(b):32;ports:[1-9]",
    "cpus(a/x):3;gpus:1",
    "disk:100",
];

#[derive(Debug, Clone)]
pub(super) enum Step {
    Want {
        role: usize,
        framework: u8,
        understands: bool,
    },
    Leave {
        role: usize,
        framework: u8,
    },
    Weigh {
        role: usize,
        weight: u8,
    },
    Limit {
        role: usize,
        guarantee: u8,
        limit: Option<i64>,
    },
    Unlimit {
        role: usize,
    },
    Join {
        agent: u8,
        total: usize,
    },
    Part {
        agent: u8,
    },
    Release {
        which: prop::sample::Index,
    },
    Occupy {
        which: prop::sample::Index,
        role: usize,
    },
    Forget {
        role: usize,
    },
    Refuse {
        framework: u8,
        agent: u8,
    },
    Forgive {
        which: prop::sample::Index,
    },
    /// Runs a cycle over the agents that are awake.
    Interval {
        seed: u64,
    },
    Cycle {
        agents: BTreeSet<u8>,
        seed: u64,
    },
    CycleAll {
        seed: u64,
    },
}

pub(super) fn any_steps() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(any_step(), 1..60)
}

fn any_step() -> impl Strategy<Value = Step> {
    let role = 0..ROLES.len();
    let agents = prop::collection::btree_set(0u8..6, 0..4);
    prop_oneof![
        6 => (role.clone(), 0u8..4, any::<bool>()).prop_map(|(role, framework, understands)| {
            Step::Want { role, framework, understands }
        }),
        1 => (role.clone(), 0u8..4).prop_map(|(role, framework)| Step::Leave { role, framework }),
        1 => (role.clone(), 1u8..4).prop_map(|(role, weight)| Step::Weigh { role, weight }),
        1 => (role.clone(), 0u8..5, prop::option::of(0i64..8)).prop_map(
            |(role, guarantee, limit)| Step::Limit { role, guarantee, limit }
        ),
        1 => role.clone().prop_map(|role| Step::Unlimit { role }),
        6 => (0u8..6, 0..TOTALS.len()).prop_map(|(agent, total)| Step::Join { agent, total }),
        1 => (0u8..6).prop_map(|agent| Step::Part { agent }),
        4 => any::<prop::sample::Index>().prop_map(|which| Step::Release { which }),
        1 => (any::<prop::sample::Index>(), role.clone())
            .prop_map(|(which, role)| Step::Occupy { which, role }),
        1 => role.prop_map(|role| Step::Forget { role }),
        1 => (0u8..4, 0u8..6).prop_map(|(framework, agent)| Step::Refuse { framework, agent }),
        1 => any::<prop::sample::Index>().prop_map(|which| Step::Forgive { which }),
        4 => any::<u64>().prop_map(|seed| Step::Interval { seed }),
        5 => (agents, any::<u64>()).prop_map(|(agents, seed)| Step::Cycle { agents, seed }),
        2 => any::<u64>().prop_map(|seed| Step::CycleAll { seed }),
    ]
}

pub(super) fn any_options() -> impl Strategy<Value = Options> {
    let sorter = || prop::sample::select(vec![Sorter::Drf, Sorter::Drf, Sorter::Random]);
    let weighted = Placement::Weighted {
        alpha: 0.25,
        task: Quantities::parse("cpus:1;mem:16").unwrap(),
    };
    let placements = vec![
        Placement::Random,
        Placement::Spread,
        Placement::BinPack,
        weighted,
    ];
    let placement = prop::sample::select(placements);
    (sorter(), sorter(), placement).prop_map(|(role_sorter, framework_sorter, placement)| Options {
        role_sorter,
        framework_sorter,
        placement,
        excluded_from_shares: BTreeSet::from(["disk".to_owned()]),
        ..Options::default()
    })
}

/// The reference state, from which a new view is built for each cycle.
#[derive(Default)]
struct Model {
    world: World,
    /// The total and free resources of each agent.
    agents: BTreeMap<AgentId, (Resources, Resources)>,
    outstanding: Vec<Grant>,
    grants: BTreeMap<(Role, FrameworkId), u64>,
}

impl Model {
    /// Recomputes all totals.
    fn refresh(&mut self) {
        let roles = &mut self.world.roles;
        self.world.total = Quantities::new();
        for demand in roles.values_mut() {
            demand.allocated = Quantities::new();
            demand.charged = Quantities::new();
            for framework in demand.frameworks.values_mut() {
                framework.allocated = Quantities::new();
            }
        }
        for (total, _) in self.agents.values() {
            self.world.total += &total.quantities();
            for (role, reserved) in total.reservations() {
                roles.entry(role).or_default().charged += &reserved.quantities();
            }
        }
        for grant in &self.outstanding {
            let demand = roles.entry(grant.role.clone()).or_default();
            demand.allocated += &grant.resources.quantities();
            demand.charged += &grant.resources.charged();
            if let Some(framework) = demand.frameworks.get_mut(&grant.framework) {
                framework.allocated += &grant.resources.quantities();
            }
        }
    }

    /// Returns the expected result of a cycle over these agents.
    fn expect(&mut self, agents: &[AgentId], seed: u64) -> Allocation {
        self.refresh();
        let world = &mut self.world;
        world.options.seed = seed;
        world.agents = Vec::new();
        let mut surroundings = Surroundings::default();
        for id in agents {
            let Some((total, free)) = self.agents.get(id) else {
                continue;
            };
            let mut supply = AgentSupply::new(id.clone(), free.clone());
            supply.has_configured_gpus = !total.gpus().is_zero();
            world.agents.push(supply);
            surroundings
                .capacities
                .insert(id.clone(), total.quantities());
        }
        for (id, (_, free)) in &self.agents {
            if !agents.contains(id) {
                surroundings.free_elsewhere += &free.charged();
            }
        }
        allocate_within(&world.request(), &surroundings, &world.refused)
    }

    /// Counts grants as offered.
    fn keep(&mut self, grants: Vec<Grant>) {
        for grant in &grants {
            let (_, free) = self.agents.get_mut(&grant.agent).unwrap();
            *free = free.checked_sub(&grant.resources.unallocated()).unwrap();
            let demand = self.world.roles.get_mut(&grant.role).unwrap();
            demand.grants += 1;
            let framework = demand.frameworks.get_mut(&grant.framework).unwrap();
            framework.grants += 1;
            let key = (grant.role.clone(), grant.framework.clone());
            *self.grants.entry(key).or_insert(0) += 1;
        }
        self.outstanding.extend(grants);
    }
}

fn agent(number: u8) -> AgentId {
    format!("S{number}").into()
}

fn framework(number: u8) -> FrameworkId {
    format!("f{number}").into()
}

/// Applies a step to the model and reports it to the allocator.
fn apply(step: Step, model: &mut Model, allocator: &mut Allocator) {
    match step {
        Step::Want {
            role,
            framework: number,
            understands,
        } => {
            let (role, id) = (Role::from(ROLES[role]), framework(number));
            let grants = model.grants.get(&(role.clone(), id.clone()));
            let demand = model.world.framework(&role, &id);
            demand.grants = grants.copied().unwrap_or(0);
            demand.capabilities.gpu_resources = understands;
            model.refresh();
            let demand = &model.world.roles[&role].frameworks[&id];
            allocator.set_framework(&role, &id, demand);
        }
        Step::Leave {
            role,
            framework: number,
        } => {
            let (role, id) = (Role::from(ROLES[role]), framework(number));
            if let Some(demand) = model.world.roles.get_mut(&role) {
                demand.frameworks.remove(&id);
            }
            allocator.remove_framework(&role, &id);
        }
        Step::Weigh { role, weight } => {
            model.world.weight(ROLES[role], weight.into());
            allocator.set_weight(&ROLES[role].into(), weight.into());
        }
        Step::Limit {
            role,
            guarantee,
            limit,
        } => {
            let limits: Vec<_> = limit.map(|limit| ("cpus", limit)).into_iter().collect();
            model
                .world
                .quota(ROLES[role], &format!("cpus:{guarantee}"), &limits);
            let role = Role::from(ROLES[role]);
            allocator.set_quota(&role, model.world.roles[&role].quota.as_ref());
        }
        Step::Unlimit { role } => {
            model
                .world
                .roles
                .entry(ROLES[role].into())
                .or_default()
                .quota = None;
            allocator.set_quota(&ROLES[role].into(), None);
        }
        Step::Forget { role } => {
            let role = Role::from(ROLES[role]);
            model.world.roles.remove(&role);
            model.outstanding.retain(|grant| grant.role != role);
            model.grants.retain(|(other, _), _| *other != role);
            allocator.remove_role(&role);
            resync(model, allocator);
        }
        Step::Refuse {
            framework: number,
            agent: at,
        } => {
            model.world.refused.insert((framework(number), agent(at)));
        }
        Step::Forgive { which } if !model.world.refused.is_empty() => {
            let refused = &mut model.world.refused;
            let pair = refused
                .iter()
                .nth(which.index(refused.len()))
                .cloned()
                .unwrap();
            refused.remove(&pair);
            allocator.wake(&pair.1);
        }
        other => apply_to_agents(&other, model, allocator),
    }
}

fn apply_to_agents(step: &Step, model: &mut Model, allocator: &mut Allocator) {
    match *step {
        Step::Join {
            agent: number,
            total,
        } => {
            let (id, total) = (agent(number), Resources::parse(TOTALS[total], "*").unwrap());
            model.outstanding.retain(|grant| grant.agent != id);
            let mut supply = AgentSupply::new(id.clone(), total.clone());
            supply.has_configured_gpus = !total.gpus().is_zero();
            allocator.set_agent(supply, total.quantities());
            model.agents.insert(id, (total.clone(), total));
            resync(model, allocator);
        }
        Step::Part { agent: number } => {
            // The agent's allocations return with it or not at all.
            model.agents.remove(&agent(number));
            allocator.remove_agent(&agent(number));
            resync(model, allocator);
        }
        Step::Release { which } if !model.outstanding.is_empty() => {
            let grant = model
                .outstanding
                .remove(which.index(model.outstanding.len()));
            if let Some((_, free)) = model.agents.get_mut(&grant.agent) {
                *free += &grant.resources.unallocated();
            }
            let Grant {
                framework,
                role,
                agent,
                resources,
            } = &grant;
            allocator.release(role, framework, agent, resources);
        }
        Step::Occupy { which, role } if !model.agents.is_empty() => {
            let at = which.index(model.agents.len());
            let (id, (_, free)) = model.agents.iter_mut().nth(at).unwrap();
            let role = Role::from(ROLES[role]);
            let taken = free.unreserved().allocated_to(&role);
            *free -= &taken.unallocated();
            let grant = Grant {
                framework: framework(9),
                role: role.clone(),
                agent: id.clone(),
                resources: taken.clone(),
            };
            allocator.occupy(&role, &framework(9), id, &taken);
            if !taken.is_empty() {
                model.world.roles.entry(role).or_default();
                model.outstanding.push(grant);
            }
        }
        _ => {}
    }
}

/// Sends the resulting totals and roles to the allocator.
fn resync(model: &mut Model, allocator: &mut Allocator) {
    model.refresh();
    allocator.set_total(&model.world.total);
    for (role, demand) in &model.world.roles {
        allocator.set_usage(role, &demand.allocated, demand.grants, &demand.charged);
        for (id, framework) in &demand.frameworks {
            allocator.set_framework(role, id, framework);
        }
    }
}

/// Checks that an allocation from scratch grants nothing on the sleeping agents.
fn nothing_is_missed(model: &mut Model, allocator: &Allocator) -> TestCaseResult {
    let awake = allocator.clone().awake().clone();
    let asleep = model.agents.keys().filter(|id| !awake.contains(*id));
    let asleep: Vec<AgentId> = asleep.cloned().collect();
    if !asleep.is_empty() {
        prop_assert_eq!(model.expect(&asleep, 1).grants, Vec::<Grant>::new());
    }
    Ok(())
}

/// Applies the same steps to both allocators and compares them after each cycle.
pub(super) fn equal(options: &Options, steps: Vec<Step>) -> TestCaseResult {
    let mut model = Model::default();
    model.world.options = options.clone();
    let mut allocator = Allocator::new(options.clone());
    for step in steps {
        nothing_is_missed(&mut model, &allocator)?;
        let (agents, seed) = match step {
            Step::Cycle { agents, seed } => {
                (agents.into_iter().map(agent).collect::<Vec<_>>(), seed)
            }
            Step::Interval { seed } => (allocator.awake().iter().cloned().collect(), seed),
            Step::CycleAll { seed } => (model.agents.keys().cloned().collect(), seed),
            other => {
                apply(other, &mut model, &mut allocator);
                continue;
            }
        };
        let is_all = agents.iter().eq(model.agents.keys());
        let expected = model.expect(&agents, seed);
        let grants = if is_all {
            allocator.cycle_all(seed, &model.world.refused)
        } else {
            allocator.cycle(seed, &agents, &model.world.refused)
        };
        prop_assert_eq!(&grants, &expected.grants);
        prop_assert_eq!(allocator.tallies(), expected.tallies);
        model.keep(grants);
        for (id, (_, free)) in &model.agents {
            prop_assert_eq!(allocator.available(id), Some(free));
        }
    }
    Ok(())
}

#[test]
fn agents_that_are_refused_or_beyond_a_limit_are_skipped() {
    let mut world = World::new(3, "cpus:4", &[("a", "f")]);
    world.quota("a", "", &[("cpus", 0)]);
    world.framework("b", "g");
    for supply in &world.agents {
        world.refused.insert(("g".into(), supply.id.clone()));
    }
    let mut allocator = Allocator::load(&world.request(), &Surroundings::default());
    let awake = allocator.awake().clone();
    assert_eq!(awake.len(), 3);
    assert!(allocator.cycle(0, &awake, &world.refused).is_empty());
    assert!(allocator.awake().is_empty());
    allocator.set_weight(&"a".into(), 2.0);
    assert!(allocator.awake().is_empty());
    allocator.set_quota(&"a".into(), None);
    assert_eq!(allocator.awake().len(), 3);
}

#[test]
fn role_at_its_limit_wakes_agents_only_when_it_may_take_more() {
    let mut world = World::new(3, "cpus:4", &[("a", "f")]);
    world.quota("a", "", &[("cpus", 2)]);
    world.quota("b", "cpus:1", &[]);
    let mut allocator = Allocator::load(&world.request(), &Surroundings::default());
    let mut set_usage = |role: &str, text: &str| {
        let used = Resources::parse(text, "*").unwrap().quantities();
        allocator.set_usage(&role.into(), &used, 0, &used);
        let awake = allocator.awake().clone();
        let grants = allocator.cycle(0, &awake, &world.refused);
        (awake.len(), grants.len())
    };
    assert_eq!(set_usage("a", "cpus:2"), (3, 0));
    assert_eq!(set_usage("b", "cpus:3"), (0, 0), "another role's task");
    assert_eq!(set_usage("a", "cpus:2"), (0, 0), "a replaced task");
    assert_eq!(set_usage("a", "cpus:1").0, 3);
}

#[test]
fn allocators_agree_after_a_role_without_frameworks_has_released_its_resources() {
    // There is one agent and one grant, so any index selects them.
    let index = any::<prop::sample::Index>().new_tree(&mut TestRunner::deterministic());
    let which = index.unwrap().current();
    let steps = vec![
        Step::Join { agent: 0, total: 0 },
        Step::Occupy { which, role: 0 },
        Step::Release { which },
        Step::Cycle {
            agents: BTreeSet::new(),
            seed: 0,
        },
    ];
    equal(&Options::default(), steps).unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn incremental_and_full_allocation_agree(options in any_options(), steps in any_steps()) {
        equal(&options, steps)?;
    }
}
