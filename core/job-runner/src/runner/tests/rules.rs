//! The rules of a service in the manual, for single combinations of changes.

use caprock_jobs::spec::Spec;
use caprock_jobs::view::RolloutState;
use caprock_leader::AgentState;
use caprock_model::{DurationMs, Quantities};
use caprock_proto::mesos::v1::TaskInfo;

use super::rollouts::{deploy, state, web};
use super::world::World;
use crate::runner::Action;

const OLD: &str = "ok 90000";
const NEW: &str = "ok 90001";

fn with_canary(command: &str, count: u32) -> Spec {
    let mut spec = web(command, count);
    spec.service.as_mut().unwrap().canaries = 1;
    spec
}

fn single_writer() -> Spec {
    let mut spec = web(OLD, 1);
    spec.service.as_mut().unwrap().stop_first = true;
    spec
}

/// Returns a task's `$CAPROCK_JOB_INDEX`.
pub(super) fn index_of(task: &TaskInfo) -> u32 {
    let environment = task.command.as_ref().unwrap().environment.as_ref().unwrap();
    let mut variables = environment.variables.iter();
    let index = variables.find(|it| it.name == "CAPROCK_JOB_INDEX").unwrap();
    index.value().parse().unwrap()
}

/// Creates four agents, of which `a1` and `a2` are in one rack.
pub(super) fn two_racks() -> World {
    let mut world = World::new(&[24; 4]);
    for (agent, rack) in [("a1", "x"), ("a2", "x"), ("a3", "y"), ("a4", "y")] {
        world
            .agent(agent)
            .attributes
            .insert("rack".into(), rack.into());
    }
    world.elect();
    world
}

/// Returns the number of instances in each rack.
pub(super) fn racks(world: &World) -> [usize; 2] {
    let places = world.places("web");
    let first = places.iter().filter(|agent| agent.as_str() < "a3").count();
    [first, places.len() - first]
}

fn sorted_commands(world: &World) -> Vec<&str> {
    let mut commands = world.commands("web");
    commands.sort_unstable();
    commands
}

#[test]
fn old_instance_beside_a_canary_is_replaced_after_a_crash_and_a_drain() {
    let mut world = World::new(&[8, 8]);
    let id = deploy(&mut world, with_canary(OLD, 1));
    deploy(&mut world, with_canary(NEW, 1));
    world.crash("web.1.0.1");
    world.run(20);
    assert_eq!(sorted_commands(&world), [OLD, NEW]);
    for (drained, other) in [("a1", "a2"), ("a2", "a1")] {
        world.agent(drained).state = AgentState::Draining;
        world.agent(other).state = AgentState::Active;
        for second in 0..40 {
            if second == 5 {
                world.elect();
            }
            world.run(1);
            assert!(world.commands("web").contains(&OLD));
        }
        assert_eq!(world.places("web"), [other; 2]);
    }
    assert!(
        world
            .serving("web")
            .into_iter()
            .all(|task| index_of(task) == 0)
    );
    world.act(id, Action::Promote).unwrap();
    world.run(20);
    assert_eq!((world.commands("web"), world.lives().len()), (vec![NEW], 1));
}

#[test]
fn old_instance_beside_a_canary_survives_a_short_loss_of_contact() {
    let mut world = World::new(&[1, 1]);
    deploy(&mut world, with_canary(OLD, 1));
    deploy(&mut world, with_canary(NEW, 1));
    world.agent("a1").silent_since = Some(world.now);
    world.run(10);
    world.agent("a1").silent_since = None;
    world.run(30);
    assert_eq!(world.lives(), ["web.1.0.1", "web.1.0.2"]);
}

#[test]
fn draining_canary_does_not_replace_an_instance_whose_agent_reconnects_later() {
    let mut world = World::new(&[1, 1]);
    deploy(&mut world, with_canary(OLD, 1));
    deploy(&mut world, with_canary(NEW, 1));
    world.agent("a1").silent_since = Some(world.now);
    world.agent("a2").state = AgentState::Draining;
    world.elect();
    world.run(2);
    world.agent("a1").silent_since = None;
    world.run(30);
    assert_eq!(world.lives(), ["web.1.0.1"]);
}

#[test]
fn rolled_back_canary_does_not_replace_a_draining_instance() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, with_canary(OLD, 1));
    deploy(&mut world, with_canary(NEW, 1));
    world.act(id, Action::Rollback(None)).unwrap();
    world.agent("a1").state = AgentState::Draining;
    world.run(30);
    assert_eq!(world.lives(), ["web.1.0.1"]);
}

#[test]
fn failed_update_with_a_lower_count_stops_no_instance() {
    for version in [with_canary, web] {
        let mut world = World::new(&[8]);
        deploy(&mut world, version(OLD, 4));
        world.submit_all(vec![version("fail 3", 2)]).unwrap();
        world.run(5);
        world.elect();
        world.run(60);
        assert_eq!(
            world.lives(),
            ["web.1.0.1", "web.1.1.1", "web.1.2.1", "web.1.3.1"]
        );
        let id = deploy(&mut world, version(NEW, 2));
        drop(world.act(id, Action::Promote));
        world.run(40);
        assert_eq!(world.commands("web"), [NEW; 2]);
    }
}

#[test]
fn surplus_instance_in_the_middle_of_an_update_keeps_one_task() {
    let mut world = World::new(&[8]);
    deploy(&mut world, web(OLD, 2));
    world.submit_all(vec![web(NEW, 2)]).unwrap();
    world.run(16);
    assert_eq!(world.lives(), ["web.1.0.2", "web.1.1.1", "web.1.1.2"]);
    world.submit_all(vec![web("ok 90002", 1)]).unwrap();
    world.run(4);
    assert_eq!(world.lives(), ["web.1.0.2", "web.1.0.3", "web.1.1.1"]);
}

#[test]
fn surplus_instances_make_room_for_an_update() {
    let mut world = World::new(&[5]);
    let id = deploy(&mut world, web(OLD, 5));
    deploy(
        &mut world,
        Spec {
            cpus: 2.0,
            ..web(NEW, 2)
        },
    );
    assert_eq!(state(&world, id), RolloutState::Complete);
    assert_eq!(world.commands("web"), [NEW; 2]);
}

#[test]
fn scaling_down_keeps_the_last_healthy_instance_until_another_one_runs() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web(OLD, 3));
    world.crash("web.1.0.1");
    world.run(1);
    world.act(id, Action::Scale(1)).unwrap();
    for _ in 0..30 {
        world.run(1);
        assert!(!world.serving("web").is_empty());
    }
    assert_eq!(world.lives(), ["web.1.0.2"]);
}

#[test]
fn scaling_to_zero_does_not_promote_a_canary() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, with_canary(OLD, 2));
    deploy(&mut world, with_canary(NEW, 2));
    for count in [0, 2] {
        world.act(id, Action::Scale(count)).unwrap();
        world.run(30);
    }
    assert_eq!(sorted_commands(&world), [OLD, OLD, NEW]);
}

#[test]
fn rollback_after_a_failed_update_deploys_nothing_older() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web(OLD, 1));
    deploy(&mut world, web(NEW, 1));
    world.act(id, Action::Restart).unwrap();
    world.act(id, Action::Rollback(Some(2))).unwrap();
    assert_eq!(world.jobs.deployed_version(id), Some((2, None)));
    deploy(&mut world, web("fail 1", 1));
    world.act(id, Action::Scale(2)).unwrap();
    let refusal = world
        .act(id, Action::Rollback(None))
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("already back on version 2"), "{refusal}");
    world.act(id, Action::Rollback(Some(1))).unwrap();
    assert_eq!(world.jobs.deployed_version(id), Some((5, Some(1))));
}

#[test]
fn single_writer_waits_for_its_predecessor_after_scaling_and_cancelling() {
    for (cancels, fails_over) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut world = World::new(&[8, 8]);
        world.stop_time = DurationMs::from_secs(20);
        let id = deploy(&mut world, single_writer());
        match cancels {
            true => drop(world.jobs.cancel(world.now, "web").unwrap()),
            false => drop(world.act(id, Action::Scale(0)).unwrap()),
        }
        world.run(2);
        if fails_over {
            world.elect();
        }
        world.submit_all(vec![single_writer()]).unwrap();
        for _ in 0..40 {
            world.run(1);
            assert!(world.lives().len() <= 1, "{:?}", world.lives());
        }
        assert_eq!((world.serving("web").len(), world.starts("web")), (1, 2));
    }
}

#[test]
fn every_agent_instance_leaves_a_draining_agent_last() {
    let mut world = World::new(&[8]);
    let proxy = Spec {
        name: "proxy".to_owned(),
        every_agent: true,
        ..web(OLD, 1)
    };
    deploy(&mut world, proxy);
    deploy(&mut world, web(OLD, 1));
    world.submit("batch", "ok 40", |_| {});
    world.run(2);
    world.agents.insert("a2".into(), super::world::host(8));
    world.agent("a1").state = AgentState::Draining;
    world.run(30);
    assert_eq!(world.places("web"), ["a2"]);
    assert_eq!(world.places("proxy"), ["a1", "a2"]);
    world.agent("a1").foreign = Quantities::parse("cpus:1").unwrap();
    world.run(30);
    assert_eq!(world.places("proxy"), ["a1", "a2"]);
    world.agent("a1").foreign = Quantities::new();
    world.run(2);
    assert_eq!(world.places("proxy"), ["a2"]);
}

#[test]
fn spread_is_restored_when_a_rack_returns_and_after_scaling_down() {
    let mut world = two_racks();
    let set_rack = |world: &mut World, state| {
        (world.agent("a3").state, world.agent("a4").state) = (state, state);
    };
    set_rack(&mut world, AgentState::Draining);
    let id = deploy(
        &mut world,
        Spec {
            spread: Some("rack".to_owned()),
            ..web(OLD, 4)
        },
    );
    assert_eq!(racks(&world), [4, 0]);
    set_rack(&mut world, AgentState::Active);
    world.run(60);
    assert_eq!((racks(&world), world.starts("web")), ([2, 2], 6));
    world.act(id, Action::Scale(2)).unwrap();
    world.run(60);
    assert_eq!((racks(&world), world.starts("web")), ([1, 1], 7));
}

#[test]
fn move_to_an_agent_that_sends_no_offers_is_not_repeated() {
    let mut world = two_racks();
    world.lost.extend(["a3".to_owned(), "a4".to_owned()]);
    let id = deploy(
        &mut world,
        Spec {
            spread: Some("rack".to_owned()),
            ..web(OLD, 2)
        },
    );
    world.run(300);
    assert_eq!((racks(&world), world.starts("web")), ([2, 0], 3));
    assert_eq!(state(&world, id), RolloutState::Complete);
}
