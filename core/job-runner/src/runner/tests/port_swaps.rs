//! Updates that exchange their fixed ports, and the automatic ports that an instance keeps.

use caprock_jobs::JobId;
use caprock_jobs::spec::{Port, Spec};
use caprock_leader::AgentState;
use caprock_model::DurationMs;

use super::places::{LONG, sized};
use super::rollouts::{deploy, web};
use super::volumes::stateful;
use super::world::World;
use crate::runner::Action;

const NAMES: [&str; 3] = ["blue", "green", "red"];

/// Returns one service for each port.
fn on_ports(template: &Spec, ports: &[u16]) -> Vec<Spec> {
    let service = |(name, port): (&str, &u16)| Spec {
        name: name.to_owned(),
        named_ports: [("http".to_owned(), Port::Fixed(*port))].into(),
        ..template.clone()
    };
    NAMES.into_iter().zip(ports).map(service).collect()
}

fn ports(world: &World, name: &str) -> Vec<u64> {
    let tasks = world.serving(name).into_iter();
    let ports = tasks.map(|it| crate::task::resources_of(it).ports());
    ports.map(|it| it.iter().next().unwrap().0).collect()
}

fn deployed(agents: &[u32], specs: Vec<Spec>) -> World {
    let mut world = World::new(agents);
    world.stop_time = DurationMs::from_secs(3);
    world.submit_all(specs).unwrap();
    world.run(30);
    world
}

#[test]
fn services_exchange_their_fixed_ports() {
    let proxy = Spec {
        every_agent: true,
        ..web(LONG, 1)
    };
    for (template, agents) in [
        (web(LONG, 1), 1),
        (web(LONG, 2), 2),
        (stateful(LONG, 2), 2),
        (proxy, 2),
    ] {
        for failover_after in [0, 1, 3, 5, 100] {
            let mut world = deployed(&[4, 4][..agents], on_ports(&template, &[100, 101]));
            world.submit_all(on_ports(&template, &[101, 100])).unwrap();
            world.run(failover_after);
            world.elect();
            world.run(60);
            let found = [ports(&world, "blue"), ports(&world, "green")];
            let expected = [vec![101; agents], vec![100; agents]];
            assert_eq!(found, expected, "{failover_after} s: {template:?}");
        }
    }
}

#[test]
fn three_services_rotate_their_fixed_ports() {
    let template = web(LONG, 1);
    let mut world = deployed(&[4], on_ports(&template, &[100, 101, 102]));
    world
        .submit_all(on_ports(&template, &[101, 102, 100]))
        .unwrap();
    world.run(30);
    assert_eq!(NAMES.map(|it| ports(&world, it)), [[101], [102], [100]]);
}

#[test]
fn swap_stops_no_instance_while_one_lacks_other_resources() {
    let mut world = deployed(&[4], on_ports(&web(LONG, 1), &[100, 101]));
    let mut specs = on_ports(&web(LONG, 1), &[101, 100]);
    specs[1].cpus = 4.0;
    world.submit_all(specs).unwrap();
    world.run(700);
    assert_eq!((world.starts("blue"), world.starts("green")), (1, 1));
    assert_eq!(world.lives().len(), 2);
}

#[test]
fn failed_swap_is_undone_by_rolling_back_the_other_service() {
    let mut world = deployed(&[4], on_ports(&web(LONG, 1), &[100, 101]));
    let mut specs = on_ports(&web(LONG, 1), &[101, 100]);
    "fail 1".clone_into(&mut specs[0].command);
    world.submit_all(specs).unwrap();
    world.run(60);
    assert_eq!(ports(&world, "green"), [100]);
    world.act(JobId(2), Action::Rollback(None)).unwrap();
    world.run(40);
    assert_eq!(
        [ports(&world, "blue"), ports(&world, "green")],
        [[100], [101]]
    );
}

#[test]
fn port_that_is_only_passed_on_stays_available_for_a_rollback() {
    for (command, expected) in [(LONG, [[102], [100]]), ("fail 1", [[100], [101]])] {
        let mut world = deployed(&[4], on_ports(&web(LONG, 1), &[100, 101]));
        let mut specs = on_ports(&web(LONG, 1), &[102, 100]);
        command.clone_into(&mut specs[0].command);
        world.submit_all(specs).unwrap();
        world.run(60);
        assert_eq!([ports(&world, "blue"), ports(&world, "green")], expected);
    }
}

#[test]
fn automatic_port_changes_after_a_failure_but_not_after_a_requested_stop() {
    let with_port = |command| Spec {
        ports: 1,
        ..sized(command, 1.0)
    };
    let mut world = World::new(&[4]);
    // The instance must not get the lowest port, which it would choose again anyway.
    world.submit("other", "ok 30", |it| it.ports = 1);
    world.run(2);
    let id = deploy(&mut world, with_port(LONG));
    assert_eq!(ports(&world, "web"), [101]);

    world.act(id, Action::Restart).unwrap();
    world.run(20);
    assert_eq!((world.starts("web"), ports(&world, "web")), (2, vec![101]));

    world.agent("a1").state = AgentState::Draining;
    world.run(10);
    world.elect();
    world.agent("a1").state = AgentState::Active;
    world.run(20);
    world.submit_all(vec![with_port("ok 80000")]).unwrap();
    world.run(20);
    assert_eq!((world.starts("web"), ports(&world, "web")), (4, vec![101]));

    let task = world.serving("web")[0].task_id.value.clone();
    world.crash(&task);
    world.run(10);
    assert_eq!(ports(&world, "web"), [109]);
}
