//! Property tests that must hold for every cluster.

use proptest::prelude::*;
use proptest::test_runner::TestCaseResult;

use super::*;
use crate::{Allocator, Surroundings, is_allocatable};

const ROLES: [&str; 6] = ["a", "a/x", "a/x/y", "b", "b/z", "*"];

fn any_supply() -> impl Strategy<Value = (String, bool, bool)> {
    let part = (
        0u32..3,
        prop::sample::select(vec!["", "(a)", "(a/x)", "(b)"]),
    )
        .prop_map(|(amount, role)| format!("cpus{role}:{amount};mem{role}:{}", amount * 64));
    let parts = prop::collection::vec(part, 0..4).prop_map(|parts| parts.join(";"));
    (parts, any::<bool>(), any::<bool>())
}

fn any_capabilities() -> impl Strategy<Value = Capabilities> {
    let gpus = any::<bool>();
    (gpus, any::<bool>()).prop_map(|(gpu_resources, region_aware)| Capabilities {
        gpu_resources,
        region_aware,
        ..Default::default()
    })
}

pub(super) fn any_world() -> impl Strategy<Value = World> {
    let agents = prop::collection::vec(any_supply(), 0..8);
    let client = (0..ROLES.len(), 0u8..4, any_capabilities(), 0u32..3);
    let clients = prop::collection::vec(client, 0..8);
    let refused = prop::collection::btree_set((0u8..4, 0u8..8), 0..6);
    let weights = prop::collection::vec((0..ROLES.len(), 1u8..4), 0..3);
    (agents, clients, refused, weights, any::<u64>()).prop_map(
        |(agents, clients, refused, weights, seed)| {
            let mut world = World::default();
            for (resources, has_configured_gpus, is_remote) in agents {
                let agent = world.agent(&resources);
                agent.has_configured_gpus = has_configured_gpus;
                agent.is_remote = is_remote;
            }
            for (role, framework, capabilities, allocated) in clients {
                let framework = format!("f{framework}");
                let demand = world.framework(ROLES[role], &framework);
                demand.capabilities = capabilities;
                let allocated = Quantities::parse(&format!("cpus:{allocated}")).unwrap();
                demand.allocated = allocated.clone();
                world.roles.get_mut(ROLES[role]).unwrap().allocated += &allocated;
                world.total += &allocated;
            }
            for (role, weight) in weights {
                world.weight(ROLES[role], weight.into());
            }
            let pair =
                |(framework, agent)| (format!("f{framework}").into(), format!("S{agent}").into());
            world.refused = refused.into_iter().map(pair).collect();
            world.options.seed = seed;
            world
        },
    )
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("World")
            .field("roles", &self.roles)
            .field("agents", &self.agents)
            .field("seed", &self.options.seed)
            .finish_non_exhaustive()
    }
}

/// Checks that each agent's grants and remaining resources add up to what was free.
pub(super) fn conserved(world: &World) -> TestCaseResult {
    let mut allocator = Allocator::load(&world.request(), &Surroundings::default());
    let grants = allocator.cycle_all(world.options.seed, &world.refused);
    for agent in &world.agents {
        let left = allocator.available(&agent.id);
        let mut sum = left.cloned().unwrap_or_default();
        for grant in grants.iter().filter(|grant| grant.agent == agent.id) {
            sum += &grant.resources.unallocated();
        }
        prop_assert_eq!(&sum, &agent.available);
    }
    Ok(())
}

/// Returns each agent's remaining resources, failing if more was granted than was free.
fn rest(
    world: &World,
    allocation: &Allocation,
) -> Result<BTreeMap<AgentId, Resources>, TestCaseError> {
    let mut rest: BTreeMap<_, _> = world
        .agents
        .iter()
        .map(|agent| (agent.id.clone(), agent.available.clone()))
        .collect();
    for grant in &allocation.grants {
        let left = rest.get_mut(&grant.agent).unwrap();
        let less = left.checked_sub(&grant.resources.unallocated());
        *left = less.ok_or_else(|| TestCaseError::fail(format!("granted twice: {grant:?}")))?;
    }
    Ok(rest)
}

pub(super) fn disjoint(world: &World) -> TestCaseResult {
    let allocation = world.run_with(&world.refused);
    rest(world, &allocation)?;
    let mut seen = BTreeSet::new();
    for grant in &allocation.grants {
        let new = seen.insert((&grant.framework, &grant.role, &grant.agent));
        prop_assert!(new, "one offer is one agent and one role");
    }
    Ok(())
}

pub(super) fn allowed(world: &World) -> TestCaseResult {
    let allocation = world.run_with(&world.refused);
    for grant in &allocation.grants {
        let of_agent = |agent: &&AgentSupply| agent.id == grant.agent;
        let agent = world.agents.iter().find(of_agent).unwrap();
        let demand = &world.roles[&grant.role].frameworks[&grant.framework];
        prop_assert!(!grant.resources.is_empty());
        prop_assert_eq!(grant.resources.allocation_role(), Some(&grant.role));
        let is_for = |entry: &caprock_model::Resource| entry.is_available_to(&grant.role);
        prop_assert!(grant.resources.iter().all(is_for));
        let minimum = &world.options.min_allocatable;
        prop_assert!(is_allocatable(&grant.resources, minimum));
        prop_assert!(!agent.has_configured_gpus || demand.capabilities.gpu_resources);
        prop_assert!(!agent.is_remote || demand.capabilities.region_aware);
        let pair = (grant.framework.clone(), grant.agent.clone());
        prop_assert!(!world.refused.contains(&pair));
    }
    Ok(())
}

pub(super) fn used_up(world: &World) -> TestCaseResult {
    let allocation = world.run_with(&world.refused);
    for (id, left) in rest(world, &allocation)? {
        let agent = world.agents.iter().find(|agent| agent.id == id).unwrap();
        for (role, demand) in &world.roles {
            let free = left.available_to(role);
            let wanted = demand.frameworks.iter().any(|(framework, demand)| {
                is_allocatable(&free, &world.options.min_allocatable)
                    && (!agent.has_configured_gpus || demand.capabilities.gpu_resources)
                    && (!agent.is_remote || demand.capabilities.region_aware)
                    && !world.refused.contains(&(framework.clone(), id.clone()))
            });
            prop_assert!(!wanted, "{id} has {left} for {role}");
        }
    }
    Ok(())
}

proptest! {
    #[test]
    fn granted_and_remaining_resources_add_up_to_free_resources(world in any_world()) {
        conserved(&world)?;
    }

    #[test]
    fn nothing_is_granted_twice(world in any_world()) {
        disjoint(&world)?;
    }

    #[test]
    fn every_grant_is_allowed(world in any_world()) {
        allowed(&world)?;
    }

    #[test]
    fn no_wanted_and_allowed_resources_are_left_over(world in any_world()) {
        used_up(&world)?;
    }

    #[test]
    fn equal_seeds_give_equal_grants(world in any_world()) {
        let (first, second) = (world.run_with(&world.refused), world.run_with(&world.refused));
        prop_assert_eq!(first.grants, second.grants);
        prop_assert_eq!(first.tallies, second.tallies);
    }

    #[test]
    fn tallies_account_for_every_agent(world in any_world()) {
        let allocation = world.run_with(&world.refused);
        for tally in allocation.tallies.values() {
            let refused: u32 = tally.reasons().map(|(_, agents)| agents).sum();
            prop_assert_eq!(tally.granted + refused, allocation.agents);
        }
        let granted: u32 = allocation.tallies.values().map(|tally| tally.granted).sum();
        prop_assert_eq!(granted as usize, allocation.grants.len());
    }

    /// With identical agents and no preferences, no two roles differ by more than one agent.
    #[test]
    fn equal_roles_get_equal_shares(agents in 1usize..20, roles in 1usize..6, seed: u64) {
        let names: Vec<String> = (0..roles).map(|number| format!("r{number}")).collect();
        let frameworks: Vec<_> = names.iter().map(|name| (name.as_str(), "f")).collect();
        let mut world = World::new(agents, "cpus:1;mem:64", &frameworks);
        world.options.seed = seed;
        let mut counts: BTreeMap<_, usize> = names.iter().map(|name| (name.as_str(), 0)).collect();
        let grants = world.run().grants;
        for grant in &grants {
            *counts.get_mut(grant.role.as_str()).unwrap() += 1;
        }
        let (least, most) = (counts.values().min().unwrap(), counts.values().max().unwrap());
        prop_assert!(most - least <= 1, "{:?}", counts);
        prop_assert_eq!(grants.len(), agents);
    }
}
