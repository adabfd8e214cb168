//! Predictions of drains.

use caprock_jobs::spec::Spec;
use caprock_leader::AgentState;

use super::rollouts::{deploy, web};
use super::volumes::stateful;
use super::world::{World, host};
use crate::runner::Fate;

fn fates(world: &World) -> Vec<(usize, Fate)> {
    let displaced = world
        .jobs
        .clone()
        .dry_run_drain(world.now, "a1")
        .into_iter();
    displaced.map(|it| (it.tasks, it.fate)).collect()
}

#[test]
fn prediction_matches_a_drain_with_capacity_for_only_some_instances() {
    let mut world = World::new(&[3]);
    let spec = Spec {
        cpus: 1.0,
        ..web("ok 90000", 3)
    };
    deploy(&mut world, spec);
    assert!(matches!(fates(&world)[..], [(3, Fate::Unplaced(_))]));

    world.agents.insert("a2".to_owned(), host(2));
    world.run(5);
    let predicted = fates(&world);
    let [(1, Fate::Unplaced(reason)), (2, Fate::Moved)] = &predicted[..] else {
        panic!("{predicted:?}");
    };
    assert!(reason.contains("not enough free cpus"), "{reason}");
    world.agent("a1").state = AgentState::Draining;
    world.run(60);
    let mut places = world.places("web");
    places.sort();
    assert_eq!(places, ["a1", "a2", "a2"]);
}

#[test]
fn volumes_every_agent_and_batch_tasks_do_not_move() {
    let mut world = World::new(&[8]);
    deploy(&mut world, stateful("ok 90000", 1));
    world.submit("report", "ok 90000", |_| {});
    let shipper = Spec {
        name: "shipper".to_owned(),
        every_agent: true,
        ..web("ok 90000", 1)
    };
    deploy(&mut world, shipper);
    world.agents.insert("a2".to_owned(), host(8));
    world.run(5);
    let expected = [Fate::Tied, Fate::Dropped, Fate::Awaited];
    assert_eq!(fates(&world), expected.map(|fate| (1, fate)));
}

fn losses(world: &World) -> Vec<(String, usize, usize, Fate)> {
    let displaced = world
        .jobs
        .clone()
        .dry_run_drain(world.now, "a1")
        .into_iter();
    let row = |it: crate::Displaced| (it.name, it.tasks, it.elsewhere, it.fate);
    displaced.map(row).collect()
}

#[test]
fn gang_loses_its_tasks_on_all_agents_and_another_job_does_not() {
    for (is_gang, elsewhere) in [(true, 2), (false, 0)] {
        let mut world = World::new(&[1, 1, 1]);
        world.submit("train", "ok 90000", |spec| {
            (spec.gang, spec.count, spec.cpus) = (is_gang, 3, 1.0);
            spec.preemptible = true;
        });
        world.run(5);
        let expected = ("train".to_owned(), 1, elsewhere, Fate::Repeated);
        assert_eq!(losses(&world), [expected]);
    }
}

#[test]
fn task_that_makes_room_for_a_displaced_instance_is_listed() {
    let mut world = World::new(&[1]);
    let spec = Spec {
        cpus: 1.0,
        priority: 10,
        ..web("ok 90000", 1)
    };
    deploy(&mut world, spec);
    world.agents.insert("a2".to_owned(), host(1));
    world.submit("spot", "ok 90000", |spec| {
        (spec.preemptible, spec.cpus) = (true, 1.0);
    });
    world.run(120);
    let expected = [
        ("spot".to_owned(), 0, 1, Fate::Evicted),
        ("web".to_owned(), 1, 0, Fate::Moved),
    ];
    assert_eq!(losses(&world), expected);
}
