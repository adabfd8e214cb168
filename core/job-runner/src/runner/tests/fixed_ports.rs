//! Updates that change their fixed ports, and the automatic ports that an instance keeps.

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

fn is_refused(world: &mut World, specs: Vec<Spec>) -> bool {
    let refusal = world.submit_all(specs).err();
    refusal.is_some_and(|it| it.to_string().contains("an unused port"))
}

#[test]
fn exchange_of_fixed_ports_is_refused_and_works_in_two_steps_beside_a_waiting_job() {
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
        let mut world = deployed(&[4, 4][..agents], on_ports(&template, &[100, 101]));
        world.submit("queue", LONG, |it| {
            it.named_ports = [("http".to_owned(), Port::Fixed(100))].into();
        });
        assert!(is_refused(&mut world, on_ports(&template, &[101, 100])));
        for step in [[102, 100], [101, 100]] {
            world.submit_all(on_ports(&template, &step)).unwrap();
            world.run(90);
            let found = [ports(&world, "blue"), ports(&world, "green")];
            let expected = step.map(|port| vec![u64::from(port); agents]);
            assert_eq!(found, expected, "{template:?}");
        }
        assert_eq!(world.starts("queue"), 0);
    }
}

#[test]
fn exchange_is_refused_among_three_services_in_separate_submissions_and_in_a_rollback() {
    let template = web(LONG, 1);
    let mut world = deployed(&[4], on_ports(&template, &[100, 101, 102]));
    let mut rotated = on_ports(&template, &[101, 102, 100]);
    assert!(is_refused(&mut world, rotated.clone()));
    let last = rotated.split_off(2);
    world.submit_all(rotated).unwrap();
    world.run(5);
    assert!(is_refused(&mut world, last));

    let mut world = deployed(&[4], on_ports(&template, &[100, 101]));
    for step in [[102, 100], [101, 100]] {
        world.submit_all(on_ports(&template, &step)).unwrap();
        world.run(60);
    }
    world.act(JobId(1), Action::Rollback(Some(1))).unwrap();
    let refusal = world.act(JobId(2), Action::Rollback(Some(1))).unwrap_err();
    assert!(refusal.to_string().contains("an unused port"), "{refusal}");
}

#[test]
fn services_on_different_agents_exchange_their_fixed_ports() {
    let template = sized(LONG, 3.0);
    let mut world = deployed(&[4, 4], on_ports(&template, &[100, 101]));
    world.submit_all(on_ports(&template, &[101, 100])).unwrap();
    world.run(60);
    assert_eq!(
        [ports(&world, "blue"), ports(&world, "green")],
        [[101], [100]]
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
