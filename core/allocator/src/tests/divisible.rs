//! The properties that "Dominant Resource Fairness" (NSDI 2011) proves for divisible demands: no
//! user gets less than a weighted equal split, and no user prefers another's allocation. Here the
//! demands are tasks that are small relative to an agent.

use proptest::prelude::*;
use proptest::test_runner::TestCaseResult;

use super::*;
use crate::{Allocator, Surroundings};

/// The maximum amount of each resource that a task needs. The minimum is 1.
const TASK_MAX: u32 = 5;
const NAMES: [&str; 4] = ["A", "B", "C", "D"];

#[derive(Debug, Clone)]
pub(super) struct User {
    cpus: u32,
    mem: u32,
    weight: u32,
}

/// A set of users and differently sized agents with the same ratio of memory to CPUs.
#[derive(Debug, Clone)]
pub(super) struct Cluster {
    sizes: Vec<u32>,
    cpus: u32,
    mem: u32,
    users: Vec<User>,
    /// Whether the users are frameworks in one role instead of having a role each.
    in_one_role: bool,
}

pub(super) fn any_cluster() -> impl Strategy<Value = Cluster> {
    let task = 1..=TASK_MAX;
    let user =
        (task.clone(), task, 1u32..4).prop_map(|(cpus, mem, weight)| User { cpus, mem, weight });
    let users = prop::collection::vec(user, 2..=NAMES.len());
    let sizes = prop::collection::vec(1u32..4, 1..4);
    (sizes, 400u32..1200, 400u32..1200, users, any::<bool>()).prop_map(
        |(sizes, cpus, mem, mut users, in_one_role)| {
            if in_one_role {
                users.iter_mut().for_each(|user| user.weight = 1);
            }
            Cluster {
                sizes,
                cpus,
                mem,
                users,
                in_one_role,
            }
        },
    )
}

impl Cluster {
    fn world(&self) -> World {
        let mut world = World::default();
        for size in &self.sizes {
            world.agent(&format!(
                "cpus:{};mem:{}",
                size * self.cpus,
                size * self.mem
            ));
        }
        for (name, user) in NAMES.iter().zip(&self.users) {
            let role = if self.in_one_role { "shared" } else { name };
            world.framework(role, name);
            world.weight(role, user.weight.into());
        }
        world.options.min_allocatable = Vec::new();
        world
    }

    /// Returns each user's task count once the cluster is full. Agents are filled one at a time,
    /// and a user launches one task per offer.
    fn fill(&self) -> Vec<u32> {
        let mut world = self.world();
        let mut allocator = Allocator::load(&world.request(), &Surroundings::default());
        let task = |user: &User| format!("cpus:{};mem:{}", user.cpus, user.mem);
        let tasks = self.users.iter().map(task);
        let tasks: Vec<_> = tasks
            .map(|text| Resources::parse(&text, "*").unwrap())
            .collect();
        let mut runs = vec![0; self.users.len()];
        let agents: Vec<AgentId> = world.agents.iter().map(|agent| agent.id.clone()).collect();
        for agent in agents {
            while let Some(grant) = allocator.cycle(1, [&agent], &world.refused).pop() {
                let user = NAMES
                    .iter()
                    .position(|name| grant.framework == *name)
                    .unwrap();
                let task = tasks[user].allocated_to(&grant.role);
                let rest = match grant.resources.checked_sub(&task) {
                    Some(rest) => {
                        runs[user] += 1;
                        rest
                    }
                    None => {
                        let refusal = (grant.framework.clone(), agent.clone());
                        world.refused.insert(refusal);
                        grant.resources
                    }
                };
                allocator.release(&grant.role, &grant.framework, &agent, &rest);
            }
        }
        runs
    }
}

/// Checks both guarantees with a tolerance for whole tasks: the last user whose task fits on an
/// agent may launch extra tasks, by the factor that the others' next task is larger.
pub(super) fn fair(cluster: &Cluster) -> TestCaseResult {
    let runs = cluster.fill();
    let size: u32 = cluster.sizes.iter().sum();
    let total = [size * cluster.cpus, size * cluster.mem].map(f64::from);
    let smallest = total[0].min(total[1]);
    let lost = f64::from(TASK_MAX) * cluster.sizes.len() as f64 / smallest;
    let ahead = f64::from(TASK_MAX * TASK_MAX) / smallest;
    let weights: u32 = cluster.users.iter().map(|user| user.weight).sum();
    let step = |user: &User| {
        let (cpus, mem) = (f64::from(user.cpus), f64::from(user.mem));
        (cpus / total[0]).max(mem / total[1]) / f64::from(user.weight)
    };
    for (user, own) in cluster.users.iter().zip(&runs) {
        let share = f64::from(*own) * step(user);
        let equal = 1.0 / f64::from(weights);
        prop_assert!(
            share >= equal * (1.0 - lost) - ahead,
            "{share} of {equal}: {runs:?}"
        );
        for (other, count) in cluster.users.iter().zip(&runs) {
            // Scale the other user's allocation by the ratio of the weights.
            let scale = f64::from(*count) * f64::from(user.weight) / f64::from(other.weight);
            let of_cpus = scale * f64::from(other.cpus) / f64::from(user.cpus);
            let of_mem = scale * f64::from(other.mem) / f64::from(user.mem);
            let with_it = of_cpus.min(of_mem) * step(user);
            prop_assert!(
                with_it <= share + ahead,
                "{user:?} envies {other:?}: {runs:?}"
            );
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn allocation_meets_the_share_guarantee_and_is_envy_free(cluster in any_cluster()) {
        fair(&cluster)?;
    }
}
