//! Queues that are longer than the head that an offer examines first.

use caprock_model::Resources;
use caprock_proto::mesos::v1::Offer;
use proptest::prelude::*;

use super::world::{World, spec};
use crate::job::JobId;
use crate::jobs::offers::Room;
use crate::jobs::placement::Pass;
use crate::jobs::ready::Head;
use crate::spec::Span;
use crate::{Order, Rules, Spec};

/// Creates one agent with this many CPUs, submits 300 jobs that `change` adapts by their ID, and
/// runs for one second.
fn after_one_offer(cpus: u32, change: impl Fn(JobId, &mut Spec)) -> World {
    let mut world = World::new(&[cpus]);
    let job = |id| {
        let mut spec = spec(&format!("job-{id}"), "ok 5");
        change(id, &mut spec);
        spec
    };
    world.submit_all((1..=300).map(job).collect()).unwrap();
    world.run(1);
    world
}

fn running(world: &World) -> Vec<JobId> {
    world.jobs.live.iter().map(|(id, _)| *id).collect()
}

fn was_examined(world: &World, id: JobId) -> bool {
    world.jobs.run(id, 0).unwrap().considered_at.is_some()
}

#[test]
fn full_offer_leaves_the_tail_unexamined_but_honours_its_priorities() {
    let world = after_one_offer(3, |id, spec| spec.priority = i32::from(id == 300));
    assert_eq!(running(&world), [1, 2, 300]);
    assert!(was_examined(&world, 3) && !was_examined(&world, 299));
}

#[test]
fn blocked_queue_leaves_the_tail_unexamined() {
    let world = after_one_offer(3, |id, spec| spec.cpus = if id == 2 { 3.0 } else { 1.0 });
    assert_eq!(running(&world), [1]);
    assert!(was_examined(&world, 3) && !was_examined(&world, 299));
}

#[test]
fn jobs_behind_the_head_start_if_there_is_room() {
    let world = after_one_offer(3, |id, spec| spec.cpus = if id < 300 { 4.0 } else { 1.0 });
    assert_eq!(running(&world), [300]);
    let world = after_one_offer(200, |_, _| {});
    assert_eq!(running(&world), Vec::from_iter(1..=200));
}

#[test]
fn small_job_starts_after_offers_were_too_small_for_all_others() {
    let mut world = after_one_offer(3, |_, spec| spec.cpus = 4.0);
    let id = world.submit("small", "ok 5", |_| {});
    world.run(1);
    assert_eq!(running(&world), [id]);
}

#[test]
fn started_and_cancelled_jobs_leave_the_index() {
    let mut world = after_one_offer(200, |_, _| {});
    for id in 201..=300 {
        world.jobs.cancel(world.now, &format!("job-{id}")).unwrap();
    }
    assert_eq!(
        ORDERS.map(|order| world.jobs.lanes.of(order).count()),
        [0; 3]
    );
    assert_eq!(world.jobs.classes.iter().len(), 0);
}

const ORDERS: [Order; 3] = [Order::Fcfs, Order::Sjf, Order::Fair];
const SCOPE: (&str, Pass) = ("jobs", Pass::Regular);

fn offer_of(cpus: u32) -> [Room; 1] {
    let resources = Resources::parse(&format!("cpus:{cpus};mem:4096"), "*").unwrap();
    [Room::new(Offer {
        agent_id: "a1".into(),
        resources: resources.allocated_to("jobs").to_protos(),
        ..Offer::default()
    })]
}

#[test]
fn no_policy_examines_the_tail_of_similar_jobs() {
    for order in ORDERS {
        let mut world = World::new(&[3]);
        world
            .jobs
            .set_rules(Rules {
                order,
                backfill: true,
            })
            .unwrap();
        let specs = (1..=300).map(|id| spec(&format!("job-{id}"), "ok 5"));
        world.submit_all(specs.collect()).unwrap();
        world.run(1);
        assert_eq!(running(&world), [1, 2, 3]);
        assert!(!was_examined(&world, 20), "{order:?}");
    }
}

#[test]
fn no_policy_examines_the_middle_of_jobs_that_all_differ() {
    let first = [[1, 2, 3], [298, 299, 300], [1, 2, 3]];
    for (order, first) in ORDERS.into_iter().zip(first) {
        let (mut world, backfill) = (World::new(&[3]), true);
        world.jobs.set_rules(Rules { order, backfill }).unwrap();
        let specs = (1..=300).map(|id| Spec {
            duration: Some(Span::secs(1_000 - id)),
            ..spec(&format!("job-{id}"), "ok 5")
        });
        world.submit_all(specs.collect()).unwrap();
        world.run(1);
        assert_eq!(running(&world), first);
        assert!(!was_examined(&world, 150), "{order:?}");
    }
}

proptest! {
    #[test]
    fn classes_and_lanes_start_the_same_runs_as_the_whole_queue(
        (order, backfill) in (0..3usize, any::<bool>()),
        jobs in prop::collection::vec((1..4u32, 0..2i32, 0..6usize, 0..9u8), 1..120),
        (seconds, offered) in (1..12u8, 1..5u32),
    ) {
        let mut world = World::new(&[4, 3]);
        world.jobs.set_rules(Rules { order: ORDERS[order], backfill }).unwrap();
        for (cpus, priority, name, kind) in jobs {
            world.submit(&format!("job-{name}"), &format!("ok {}", name + 1), |spec| {
                (spec.cpus, spec.priority) = (cpus.into(), priority);
                spec.user = ["ann", "bob"][usize::from(kind % 2)].to_owned();
                spec.duration = (3..6).contains(&kind).then_some(Span::secs(kind.into()));
                spec.time_limit = (kind > 6).then_some(Span::secs(kind.into()));
            });
        }
        world.run(seconds.into());
        let (jobs, rooms) = (&mut world.jobs, offer_of(offered));
        let all = Head { runs: jobs.ready.iter().copied().collect(), ..Head::default() };
        let expected = jobs.place(world.now, SCOPE, &all, &rooms).unwrap().starts;
        jobs.smallest_demand();
        for limit in 1..5 {
            let head = jobs.head(SCOPE, limit, usize::MAX);
            if let Some(chosen) = jobs.place(world.now, SCOPE, &head, &rooms) {
                prop_assert_eq!(&chosen.starts, &expected);
            }
        }
        prop_assert_eq!(jobs.choose_runs(world.now, SCOPE, &rooms).starts, expected);
    }
}

#[test]
fn partial_offer_after_tasks_have_ended_does_not_let_a_small_job_overtake() {
    for backfill in [false, true] {
        let mut world = World::new(&[4]);
        world
            .jobs
            .set_rules(Rules {
                order: Order::Fcfs,
                backfill,
            })
            .unwrap();
        let first = world.submit("first", "ok 3", |spec| spec.count = 4);
        world.submit("large", "ok 1", |spec| spec.cpus = 4.0);
        let small = world.submit("small", "ok 1", |_| {});
        world.run(1);
        world.withheld.insert("a1".to_owned());
        world.run_until_over(first);
        assert_eq!(
            world
                .jobs
                .choose_runs(world.now, SCOPE, &offer_of(1))
                .starts,
            []
        );
        // Resources that stay unavailable must not block the queue.
        world.run(3);
        assert_eq!(
            world
                .jobs
                .choose_runs(world.now, SCOPE, &offer_of(1))
                .starts,
            [(small, 0, 0)]
        );
    }
}
