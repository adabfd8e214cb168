//! Measures allocation cycles on large clusters, for the allocator alone.
//! `cargo bench -p caprock-leader` measures the same cases for the whole leader and plots how they
//! scale.

mod shapes;

use caprock_allocator::{Allocator, Restrictions, Sorter, Unrestricted, allocate};
use caprock_model::{AgentId, FrameworkId, Quantities, Resources, Role};
use divan::Bencher;

use shapes::{Cluster, Filters, Refusals, Shape, flat, large_and_small, refuse, release};

fn main() {
    divan::main();
}

/// Measures a full cycle, starting from the same state each time.
fn bench_full(bencher: Bencher<'_, '_>, allocator: &Allocator, restrictions: &dyn Restrictions) {
    bencher
        .with_inputs(|| allocator.clone())
        .bench_local_refs(|allocator| allocator.cycle_all(7, restrictions));
}

/// Measures the first allocation of Mesos' `DeclineOffers` with 50 frameworks.
#[divan::bench(args = [1_000, 5_000, 10_000], sample_count = 20, sample_size = 1)]
fn decline_offers_first(bencher: Bencher<'_, '_>, agents: usize) {
    let allocator = Cluster::new(agents, 50, &flat(1)).allocator();
    bench_full(bencher, &allocator, &Unrestricted);
}

/// Runs the same benchmark after all offers were declined 48 times, by a different framework each
/// time.
#[divan::bench(args = [1_000, 5_000, 10_000], sample_count = 20, sample_size = 1)]
fn decline_offers_49th(bencher: Bencher<'_, '_>, agents: usize) {
    let mut allocator = Cluster::new(agents, 50, &flat(1)).allocator();
    let refusals = refuse(&mut allocator, 48);
    bench_full(bencher, &allocator, &Filters::new(&refusals));
}

/// Measures adding agents to a cluster with 50 frameworks, with one cycle per agent.
#[divan::bench(args = [1_000, 5_000, 10_000], sample_count = 10, sample_size = 1)]
fn add_agents(bencher: Bencher<'_, '_>, agents: usize) {
    let cluster = Cluster::new(agents, 50, &flat(1));
    let empty = Cluster::new(0, 50, &flat(1));
    bencher
        .with_inputs(|| empty.allocator())
        .bench_local_refs(|allocator| shapes::add_agents(&cluster, allocator, &Unrestricted));
}

/// Adds agents with a single cycle for all of them, as when they arrive faster than cycles run.
#[divan::bench(args = [1_000, 5_000, 10_000], sample_count = 10, sample_size = 1)]
fn add_agents_at_once(bencher: Bencher<'_, '_>, agents: usize) {
    let cluster = Cluster::new(agents, 50, &flat(1));
    let empty = Cluster::new(0, 50, &flat(1));
    bencher
        .with_inputs(|| empty.allocator())
        .bench_local_refs(|allocator| {
            let mut total = Quantities::new();
            for agent in &cluster.agents {
                total += &agent.available.quantities();
                allocator.set_agent(agent.clone(), Quantities::new());
            }
            allocator.set_total(&total);
            allocator.cycle_all(7, &Unrestricted)
        });
}

#[divan::bench(args = [Sorter::Drf, Sorter::Random], sample_count = 5, sample_size = 1)]
fn large_and_small_quota_full(bencher: Bencher<'_, '_>, sorter: Sorter) {
    bench_full(bencher, &large_and_small(sorter), &Unrestricted);
}

/// Measures the following cycle, when all roles have reached their limits and a quarter of the
/// cluster is free.
#[divan::bench(args = [Sorter::Drf, Sorter::Random], sample_count = 5, sample_size = 1)]
fn large_and_small_quota_empty(bencher: Bencher<'_, '_>, sorter: Sorter) {
    let mut allocator = large_and_small(sorter);
    allocator.cycle_all(7, &Unrestricted);
    assert!(
        allocator.cycle_all(8, &Unrestricted).is_empty(),
        "all roles have reached their limits"
    );
    bench_full(bencher, &allocator, &Unrestricted);
}

/// Measures Mesos' published cycle: 20,000 agents, 2,000 frameworks, one role, no filters.
#[divan::bench(sample_count = 10, sample_size = 1)]
fn full_20_000_agents_2_000_frameworks(bencher: Bencher<'_, '_>) {
    let allocator = Cluster::new(20_000, 2_000, &flat(1)).allocator();
    bench_full(bencher, &allocator, &Unrestricted);
}

/// Measures how a cycle from idle scales with agents, for 200 frameworks.
#[divan::bench(
    args = [1_000, 10_000, 50_000],
    consts = [0, 1, 2, 3, 4],
    sample_count = 5,
    sample_size = 1
)]
fn full_by_agents<const SHAPE: usize>(bencher: Bencher<'_, '_>, agents: usize) {
    bench_shape(bencher, Shape::ALL[SHAPE], agents, 200);
}

/// Measures how a cycle from idle scales with frameworks, on 10,000 agents.
#[divan::bench(
    args = [1, 50, 200, 1_000],
    consts = [0, 1, 2, 3, 4],
    sample_count = 5,
    sample_size = 1
)]
fn full_by_frameworks<const SHAPE: usize>(bencher: Bencher<'_, '_>, frameworks: usize) {
    bench_shape(bencher, Shape::ALL[SHAPE], 10_000, frameworks);
}

fn bench_shape(bencher: Bencher<'_, '_>, shape: Shape, agents: usize, frameworks: usize) {
    let mut allocator = Cluster::of(shape, agents, frameworks).allocator();
    let refusals = refuse(&mut allocator, shape.refusals());
    bench_full(bencher, &allocator, &Filters::new(&refusals));
}

/// Measures a cycle after all 200 frameworks have declined everything, so that every agent is
/// checked against each of them.
#[divan::bench(args = [1_000, 10_000, 50_000], sample_count = 5, sample_size = 1)]
fn full_all_declined(bencher: Bencher<'_, '_>, agents: usize) {
    let cluster = Cluster::new(agents, 200, &flat(20));
    let mut refusals = Refusals::default();
    for agent in &cluster.agents {
        let refused = refusals.by_agent.entry(agent.id.clone()).or_default();
        let frameworks = cluster
            .roles
            .values()
            .flat_map(|role| role.frameworks.keys());
        refused.extend(frameworks.map(|id| (id.clone(), agent.available.clone())));
    }
    bench_full(bencher, &cluster.allocator(), &Filters::new(&refusals));
}

/// Measures the stateless allocation function.
#[divan::bench(args = [1_000, 10_000, 50_000], sample_count = 10, sample_size = 1)]
fn full_from_scratch(bencher: Bencher<'_, '_>, agents: usize) {
    let cluster = Cluster::new(agents, 200, &flat(20));
    bencher.bench_local(|| allocate(&cluster.request(), &Unrestricted));
}

/// Frees and reoffers one agent out of 50,000, for varying numbers of frameworks.
#[divan::bench(args = [1, 50, 200, 1_000])]
fn one_agent_event(bencher: Bencher<'_, '_>, frameworks: usize) {
    let mut allocator = Cluster::new(50_000, frameworks, &flat(20)).allocator();
    let mut grants = allocator.cycle_all(7, &Unrestricted);
    let (mut seed, mut at) = (0, 0);
    bencher.bench_local(|| {
        seed += 1;
        at = (at + 7_919) % grants.len();
        release(&mut allocator, &grants[at]);
        let agent = grants[at].agent.clone();
        let mut again = allocator.cycle(seed, [&agent], &Unrestricted);
        grants[at] = again.pop().expect("a framework gets the offer");
    });
}

/// Frees one agent that all 200 frameworks have filtered.
#[divan::bench]
fn one_agent_event_all_declined(bencher: Bencher<'_, '_>) {
    struct Closed;
    impl Restrictions for Closed {
        fn has_refused(&self, _: &FrameworkId, _: &Role, _: &AgentId, _: &Resources) -> bool {
            true
        }
    }
    let cluster = Cluster::new(50_000, 200, &flat(20));
    let mut allocator = cluster.allocator();
    let mut seed = 0;
    bencher.bench_local(|| {
        seed += 1;
        let agent = &cluster.agents[seed * 7_919 % cluster.agents.len()];
        allocator.cycle(seed as u64, [&agent.id], &Closed)
    });
}
