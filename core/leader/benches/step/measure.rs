//! The measurements: every cluster shape at every size, and Mesos' own benchmarks.

use std::time::Duration;

use caprock_allocator::{Allocator, Restrictions, Sorter, Unrestricted};

use crate::clock::Moment;
use crate::rig::Rig;
use crate::shapes::{self, Cluster, Filters, SMALL_AGENT, Shape, flat, large_or_small, refuse};

pub const AGENTS: [usize; 3] = [1_000, 10_000, 50_000];
pub const FRAMEWORKS: [usize; 4] = [1, 50, 200, 1_000];

/// The leader's timings for one cluster shape and size.
#[derive(Debug, Clone, Copy)]
pub struct Point {
    pub shape: Shape,
    pub agents: usize,
    pub frameworks: usize,
    /// The time for a cycle when everything is free.
    pub cycle: Duration,
    /// The time to decline one offer and make it again, or `None` if no framework has an offer.
    pub event: Option<Duration>,
    /// The time to decline all offers and make them to other frameworks.
    pub storm: Duration,
    /// The time for a full cycle when nothing is free.
    pub nothing: Duration,
}

/// Returns the median, sampling until there are enough samples or time runs out. The largest
/// clusters get only one sample.
fn median(most: usize, mut sample: impl FnMut() -> Option<Duration>) -> Option<Duration> {
    let begun = Moment::now();
    let mut taken = Vec::new();
    while taken.len() < most && (taken.is_empty() || begun.elapsed() < Duration::from_millis(150)) {
        taken.push(sample()?);
    }
    taken.sort_unstable();
    Some(taken[taken.len() / 2])
}

/// Measures all framework counts for one shape and agent count, adding the frameworks to the same
/// leader.
pub fn points(shape: Shape, agents: usize, tell: &mut dyn FnMut(&Point)) {
    let mut rig = Rig::new();
    for number in 0..agents {
        rig.attach(number, &shape.agent(number));
    }
    let roles = shape.roles();
    let quota =
        |(at, role): (usize, &caprock_model::Role)| Some((role.clone(), shape.quota(at, agents)?));
    rig.set_quotas(roles.iter().enumerate().filter_map(quota));
    let mut refusals = 0;
    for frameworks in FRAMEWORKS {
        while rig.frameworks() < frameworks {
            rig.subscribe(&roles[rig.frameworks() % roles.len()]);
        }
        rig.run_on_all();
        // A single framework has nothing left to decline after the first round.
        while refusals < shape.refusals() && rig.outstanding() > 0 {
            rig.storm();
            refusals += 1;
        }
        let cycle = median(9, || {
            rig.idle();
            Some(rig.time(Rig::run_on_all))
        });
        // The first interval after a cycle still visits the agents that the cycle has changed.
        rig.run_on_all();
        let nothing = median(9, || Some(rig.time(Rig::run_on_all)));
        let event = median(501, || {
            let mut was_there = false;
            let time = rig.time(|rig| was_there = rig.one_event());
            was_there.then_some(time)
        });
        let storm = median(5, || {
            let time = rig.time(Rig::storm);
            if shape != Shape::Filters {
                rig.revive();
            }
            Some(time)
        });
        tell(&Point {
            shape,
            agents,
            frameworks,
            cycle: cycle.unwrap_or_default(),
            event,
            storm: storm.unwrap_or_default(),
            nothing: nothing.unwrap_or_default(),
        });
    }
}

/// A Mesos result with the corresponding times for the allocator alone and the whole leader.
#[derive(Debug, Clone)]
pub struct Comparison {
    pub name: String,
    pub mesos_ms: f64,
    pub allocator: Duration,
    pub leader: Duration,
}

/// Builds the comparisons with the figures of Mesos 1.12-dev at -O2 and the published cycle of
/// Mesos 1.8.
pub fn comparisons(tell: &mut dyn FnMut(Comparison)) {
    for (agents, first, last, added) in [
        (1_000, 37.0, 173.0, 47.0),
        (5_000, 270.0, 1_144.0, 298.0),
        (10_000, 366.0, 5_290.0, 625.0),
    ] {
        for comparison in with_fifty_frameworks(agents, [added, first, last]) {
            tell(comparison);
        }
    }
    let (full, empty) = large_and_small();
    tell(full);
    tell(empty);
    let allocator = Cluster::new(20_000, 2_000, &flat(1)).allocator();
    tell(Comparison {
        name: "cycle of 20,000 agents and 2,000 frameworks (Mesos 1.8, larger machine)".to_owned(),
        mesos_ms: 3_800.0,
        allocator: full_cycle(&allocator, &Unrestricted),
        leader: leader_cycle(20_000, 2_000),
    });
}

fn full_cycle(allocator: &Allocator, restrictions: &dyn Restrictions) -> Duration {
    let cycle = || {
        let mut allocator = allocator.clone();
        let begun = Moment::now();
        let grants = allocator.cycle_all(7, restrictions);
        let time = begun.elapsed();
        drop(grants);
        Some(time)
    };
    median(9, cycle).unwrap_or_default()
}

fn leader_cycle(agents: usize, frameworks: usize) -> Duration {
    let mut rig = Rig::new();
    (0..agents).for_each(|number| rig.attach(number, shapes::AGENT));
    (0..frameworks).for_each(|_| rig.subscribe(&flat(1)[0]));
    rig.run_on_all();
    let cycle = || {
        rig.idle();
        Some(rig.time(Rig::run_on_all))
    };
    median(9, cycle).unwrap_or_default()
}

/// Measures Mesos' `DeclineOffers`, including the addition of agents that precedes it.
fn with_fifty_frameworks(agents: usize, mesos_ms: [f64; 3]) -> [Comparison; 3] {
    let (empty, cluster) = (
        Cluster::new(0, 50, &flat(1)),
        Cluster::new(agents, 50, &flat(1)),
    );
    let add = || {
        let mut allocator = empty.allocator();
        let begun = Moment::now();
        shapes::add_agents(&cluster, &mut allocator, &Unrestricted);
        Some(begun.elapsed())
    };
    let added = median(5, add).unwrap_or_default();
    let mut allocator = cluster.allocator();
    let first = full_cycle(&allocator, &Unrestricted);
    let refusals = refuse(&mut allocator, 48);
    let last = full_cycle(&allocator, &Filters::new(&refusals));

    let mut rig = Rig::new();
    (0..50).for_each(|_| rig.subscribe(&flat(1)[0]));
    let added_by_leader = rig.time(|rig| {
        for number in 0..agents {
            rig.attach(number, shapes::AGENT);
            rig.run();
        }
    });
    assert_eq!(rig.outstanding(), agents, "each of them is offered");
    rig.idle();
    let first_of_leader = rig.time(Rig::run_on_all);
    (0..48).for_each(|_| rig.storm());
    rig.idle();
    let last_of_leader = rig.time(Rig::run_on_all);
    let names = [
        "adding agents one by one",
        "DeclineOffers, first allocation",
        "DeclineOffers, 49th allocation",
    ];
    let allocator = [added, first, last];
    let leader = [added_by_leader, first_of_leader, last_of_leader];
    std::array::from_fn(|at| Comparison {
        name: format!("{}, {agents} agents, 50 frameworks", names[at]),
        mesos_ms: mesos_ms[at],
        allocator: allocator[at],
        leader: leader[at],
    })
}

/// Measures Mesos' `LargeAndSmallQuota` with 3,000 agents, roles and frameworks.
fn large_and_small() -> (Comparison, Comparison) {
    let mut allocator = shapes::large_and_small(Sorter::Drf);
    let full = full_cycle(&allocator, &Unrestricted);
    allocator.cycle_all(7, &Unrestricted);
    let empty = full_cycle(&allocator, &Unrestricted);

    let mut rig = Rig::new();
    (0..3_000).for_each(|number| rig.attach(number, SMALL_AGENT));
    let roles = flat(3_000);
    let amounts = |at: usize| [large_or_small(at), large_or_small(at)];
    let quotas = roles.iter().enumerate();
    rig.set_quotas(quotas.map(|(at, role)| (role.clone(), amounts(at))));
    roles.iter().for_each(|role| rig.subscribe(role));
    let full_of_leader = rig.time(Rig::run_on_all);
    let empty_of_leader = rig.time(Rig::run_on_all);
    let comparison = |name: &str, mesos_ms, allocator, leader| Comparison {
        name: format!("LargeAndSmallQuota, {name} cycle, 3,000 agents and roles"),
        mesos_ms,
        allocator,
        leader,
    };
    (
        comparison("full", 40_700.0, full, full_of_leader),
        comparison("empty", 19_500.0, empty, empty_of_leader),
    )
}
