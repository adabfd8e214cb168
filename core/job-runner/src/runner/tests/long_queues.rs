//! Long queues, of which a round examines only the head.

use caprock_jobs::spec::{Span, Spec};
use caprock_jobs::{Order, Rules};
use proptest::prelude::*;

use super::world::{World, spec};
use crate::runner::queue::round;

/// Submits 300 jobs that `change` adapts by their ID, and runs for one second. Returns how many
/// runs the first round examines.
fn first_round(world: &mut World, change: impl Fn(u64, &mut Spec)) -> usize {
    let job = |id| {
        let mut spec = spec(&format!("job-{id}"), "ok 5");
        change(id, &mut spec);
        spec
    };
    world.submit_all((1..=300).map(job).collect()).unwrap();
    let examined = round::run(&world.jobs, world.now).examined;
    world.run(1);
    examined
}

fn running(world: &World) -> Vec<u64> {
    world.jobs.live.iter().map(|(id, _)| id.0).collect()
}

/// Makes each job a class of its own. Later jobs are shorter.
fn distinct(id: u64, spec: &mut Spec) {
    spec.duration = Some(Span::secs(1_000 - i64::try_from(id).unwrap()));
}

const ORDERS: [Order; 3] = [Order::Fcfs, Order::Sjf, Order::Fair];

#[test]
fn full_cluster_leaves_the_tail_unexamined_but_honours_its_priorities() {
    let mut world = World::new(&[3]);
    let examined = first_round(&mut world, |id, spec| spec.priority = i32::from(id == 300));
    assert_eq!((running(&world), examined), (vec![1, 2, 300], 3));
}

#[test]
fn strict_order_leaves_the_tail_unexamined() {
    let mut world = World::new(&[3]);
    let (order, backfill) = (Order::Fcfs, false);
    world.jobs.set_rules(Rules { order, backfill });
    let examined = first_round(&mut world, |id, spec| {
        distinct(id, spec);
        spec.cpus = if id == 2 { 3.0 } else { 1.0 };
    });
    assert_eq!((running(&world), examined), (vec![1], 2));
}

#[test]
fn jobs_that_are_too_long_to_pass_are_examined_once() {
    let mut world = World::new(&[3]);
    let examined = first_round(&mut world, |id, spec| {
        distinct(id, spec);
        spec.cpus = if id == 2 { 3.0 } else { 1.0 };
        if id == 1 {
            spec.duration = Some(Span::secs(700));
        }
    });
    assert_eq!((running(&world), examined), (vec![1, 300], 4));
}

#[test]
fn jobs_behind_the_head_start_if_there_is_room() {
    let mut world = World::new(&[3]);
    let examined = first_round(&mut world, |id, spec| {
        spec.cpus = if id < 300 { 4.0 } else { 1.0 }
    });
    assert_eq!((running(&world), examined), (vec![300], 2));
    let mut world = World::new(&[200]);
    first_round(&mut world, distinct);
    assert_eq!(running(&world), Vec::from_iter(1..=200));
}

#[test]
fn started_and_cancelled_jobs_leave_the_index() {
    let mut world = World::new(&[200]);
    first_round(&mut world, |_, _| {});
    for id in 201..=300 {
        world.jobs.cancel(world.now, &format!("job-{id}")).unwrap();
    }
    assert!(world.jobs.queue.batch.is_empty());
}

#[test]
fn no_policy_examines_the_middle_of_jobs_that_all_differ() {
    let first = [[1, 2, 3], [298, 299, 300], [1, 2, 3]];
    for (order, first) in ORDERS.into_iter().zip(first) {
        let (mut world, backfill) = (World::new(&[3]), true);
        world.jobs.set_rules(Rules { order, backfill });
        let examined = first_round(&mut world, distinct);
        assert_eq!((running(&world), examined), (first.to_vec(), 3));
    }
}

#[test]
fn large_array_is_placed_in_several_rounds_on_a_large_cluster() {
    let mut world = World::new(&[8; 300]);
    world.submit("array", "ok 900", |spec| spec.count = 2_500);
    let decisions = round::run(&world.jobs, world.now);
    assert_eq!((decisions.starts.len(), decisions.is_cut), (2_000, true));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Impossible jobs of many sizes change nothing, except that the round follows lanes instead of
    /// classes.
    #[test]
    fn classes_and_lanes_start_the_same_runs(
        (order, backfill) in (0..3usize, any::<bool>()),
        jobs in prop::collection::vec((1..4u32, 0..2i32, 0..3usize, 0..6u8), 1..40),
    ) {
        let started = [0, 70].map(|impossible| {
            let mut world = World::new(&[4, 3]);
            world.jobs.set_rules(Rules { order: ORDERS[order], backfill });
            for (cpus, priority, name, kind) in &jobs {
                world.submit(&format!("job-{name}"), &format!("ok {}", name + 1), |spec| {
                    (spec.cpus, spec.priority) = ((*cpus).into(), *priority);
                    spec.user = ["ann", "bob"][usize::from(kind % 2)].to_owned();
                    spec.duration = (*kind > 2).then_some(Span::secs((*kind).into()));
                });
            }
            let large = |cpus| Spec { cpus: f64::from(cpus + 9), ..spec("large", "ok 1") };
            for spec in (0..impossible).map(large) {
                world.submit_all(vec![spec]).unwrap();
            }
            world.run(12);
            world.started
        });
        prop_assert_eq!(&started[0], &started[1]);
    }
}
