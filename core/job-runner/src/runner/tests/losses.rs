//! Crashes, drains, lost agents and scaling during an update that does not finish.

use caprock_jobs::JobId;
use caprock_jobs::spec::{Span, Spec};
use caprock_jobs::view::RolloutState;
use caprock_leader::AgentState;

use super::rollouts::{deploy, state, web};
use super::rules::index_of;
use super::volumes::stateful;
use super::world::{World, host};
use crate::runner::Action;

const OLD: &str = "ok 90000";
const NEW: &str = "ok 90001";
const STUCK: &str = "sick 90000";

/// Deploys a service, and starts an update whose instances never become ready.
fn stuck(agents: &[u32], version: impl Fn(&str) -> Spec) -> (World, JobId) {
    let mut world = World::new(agents);
    deploy(&mut world, version(OLD));
    let id = deploy(&mut world, version(STUCK));
    (world, id)
}

fn crash_all(world: &mut World) {
    let tasks = world.serving("web").into_iter();
    let ids: Vec<String> = tasks.map(|task| task.task_id.value.clone()).collect();
    ids.iter().for_each(|id| world.crash(id));
}

#[test]
fn crashes_and_scaling_start_the_proven_version() {
    let (mut world, id) = stuck(&[8], |command| web(command, 3));
    crash_all(&mut world);
    world.run(5);
    assert_eq!(world.commands("web"), [OLD; 3]);
    world.elect();
    world.act(id, Action::Scale(5)).unwrap();
    world.run(30);
    let indexes: Vec<u32> = world.serving("web").into_iter().map(index_of).collect();
    assert_eq!((indexes, world.lives().len()), (vec![0, 1, 2, 3, 4], 6));
    assert_eq!(state(&world, id), RolloutState::Progressing);
}

#[test]
fn scaling_to_zero_does_not_prove_a_version() {
    let (mut world, id) = stuck(&[8], |command| web(command, 2));
    world.act(id, Action::Scale(0)).unwrap();
    world.run(3_600);
    assert!(world.lives().is_empty());
    assert_eq!(state(&world, id), RolloutState::Complete);
    world.elect();
    world.act(id, Action::Scale(2)).unwrap();
    world.run(30);
    assert_eq!(world.commands("web"), [OLD; 2]);
    world.run(700);
    assert_eq!(state(&world, id), RolloutState::Failed);
    assert_eq!(world.lives().len(), 2);
}

#[test]
fn update_at_a_count_of_zero_never_starts_the_old_version() {
    let (mut world, id) = stuck(&[8], |command| web(command, 2));
    deploy(&mut world, web(NEW, 0));
    world.act(id, Action::Scale(3)).unwrap();
    world.run(5);
    assert_eq!(world.commands("web"), [NEW; 3]);
    assert_eq!(world.lives().len(), 3);
}

#[test]
fn drain_moves_the_proven_version_across_any_failover() {
    for calls in 0..5 {
        let (mut world, _) = stuck(&[8], |command| web(command, 1));
        world.agents.insert("a2".into(), host(8));
        world.agent("a1").state = AgentState::Draining;
        world.dies_after = Some(calls);
        for _ in 0..30 {
            world.run(1);
            assert!(world.commands("web").contains(&OLD));
        }
        assert_eq!(world.places("web"), ["a2"]);
        assert!(
            world
                .processes()
                .iter()
                .all(|it| it.0.agent_id.value == "a2")
        );
    }
}

#[test]
fn lost_agent_is_replaced_with_the_proven_version() {
    let (mut world, _) = stuck(&[8], |command| web(command, 2));
    world.agents.insert("a2".into(), host(8));
    world.agent("a1").silent_since = Some(world.now);
    world.run(80);
    world.agent("a1").silent_since = None;
    world.run(3);
    assert_eq!(world.places("web"), ["a2"; 2]);
}

#[test]
fn unready_instance_gives_its_room_to_a_drained_one() {
    for one_per_agent in [false, true] {
        let cpus = if one_per_agent { 8 } else { 1 };
        for drained in ["a1", "a2"] {
            let version = |command: &str| Spec {
                one_per_agent,
                ..web(command, 2)
            };
            let (mut world, _) = stuck(&[cpus; 3], version);
            world.agent(drained).state = AgentState::Draining;
            world.run(8);
            assert!(
                world.places("web").contains(&"a3".to_owned()),
                "{:?}",
                world.lives()
            );
        }
    }
}

#[test]
fn new_version_does_not_take_the_room_of_a_crashed_instance() {
    let (mut world, _) = stuck(&[2], |command| web(command, 2));
    world.crash("web.1.1.1");
    world.run(30);
    assert_eq!(
        (world.commands("web"), world.starts("web")),
        (vec![OLD; 2], 3)
    );
}

#[test]
fn instances_that_stop_first_return_in_the_proven_version() {
    let changes: [fn(Spec) -> Spec; 4] = [
        |mut spec| {
            spec.service.as_mut().unwrap().stop_first = true;
            spec
        },
        |spec| stateful(&spec.command, 3),
        |spec| Spec {
            every_agent: true,
            count: 1,
            ..spec
        },
        |spec| Spec {
            one_per_agent: true,
            ..spec
        },
    ];
    for change in changes {
        let (mut world, _) = stuck(&[8; 3], |command| change(web(command, 3)));
        crash_all(&mut world);
        world.elect();
        world.run(30);
        assert_eq!(
            (world.commands("web"), world.lives().len()),
            (vec![OLD; 2], 3)
        );
    }
}

#[test]
fn updated_instance_does_not_return_to_its_volume_in_the_old_version() {
    let mut world = World::new(&[8; 3]);
    deploy(&mut world, stateful(OLD, 3));
    world.submit_all(vec![stateful(NEW, 3)]).unwrap();
    world.run(18);
    world.crash("web.1.0.2");
    world.run(1);
    world.elect();
    world.run(60);
    let old = world.started.iter().filter(|(_, command)| command == OLD);
    assert_eq!((old.count(), world.commands("web")), (3, vec![NEW; 3]));
}

#[test]
fn failover_starts_no_old_instance_beside_an_updated_one() {
    let mut world = World::new(&[8]);
    deploy(&mut world, web(OLD, 3));
    world.submit_all(vec![web(NEW, 3)]).unwrap();
    for _ in 0..5 {
        world.run(15);
        world.elect();
    }
    world.run(30);
    assert_eq!(
        (world.commands("web"), world.starts("web")),
        (vec![NEW; 3], 6)
    );
}

#[test]
fn proven_version_that_no_longer_works_does_not_delay_its_correction() {
    for cpus in [8, 32] {
        let mut world = World::new(&[cpus]);
        let id = deploy(&mut world, web(OLD, 8));
        world.submit_all(vec![web(NEW, 8)]).unwrap();
        for _ in 0..60 {
            let tasks = world.processes().into_iter();
            for (task, _) in tasks.filter(|it| it.0.command.as_ref().unwrap().value() == OLD) {
                world.crash(&task.task_id.value);
            }
            world.run(1);
        }
        assert_eq!(
            state(&world, id),
            RolloutState::Complete,
            "{:?}",
            world.started
        );
    }
}

#[test]
fn proven_version_that_fits_nowhere_does_not_block_its_correction() {
    let mut world = World::new(&[4]);
    deploy(
        &mut world,
        Spec {
            cpus: 4.0,
            ..web(OLD, 1)
        },
    );
    world.agents.insert("a2".into(), host(2));
    world.remove("a1");
    let id = deploy(&mut world, web(NEW, 1));
    assert_eq!(state(&world, id), RolloutState::Complete);
}

#[test]
fn removal_of_a_silent_agent_does_not_make_its_instance_ready() {
    let mut world = World::new(&[8]);
    let mut spec = web(OLD, 1);
    let service = spec.service.as_mut().unwrap();
    (service.health, service.min_healthy_time) = (None, Some(Span::secs(5)));
    deploy(&mut world, spec);
    world.agents.insert("a2".into(), host(8));
    world.agent("a1").state = AgentState::Draining;
    world.run(3);
    world.agent("a2").silent_since = Some(world.now);
    world.run(10);
    // The runner sees the supply before it receives the status of the agent's task.
    world.agents.remove("a2");
    world.step();
    assert_eq!(world.places("web"), ["a1", "a2"]);
}
