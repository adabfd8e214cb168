//! Jobs that wait for the start of another.

use caprock_jobs::spec::Spec;
use caprock_jobs::view::State;

use super::rollouts::{deploy, web};
use super::volumes::stateful;
use super::world::{World, spec};

fn client(after: &[&str]) -> Spec {
    Spec {
        after: after.iter().map(|it| (*it).to_owned()).collect(),
        ..spec("client", "ok 1")
    }
}

#[test]
fn service_only_has_to_run_all_its_instances() {
    let mut world = World::new(&[0]);
    let specs = vec![client(&["web:started"]), web("sick 90000", 2)];
    let ids = world.submit_all(specs).unwrap();
    world.agents.insert("a2".to_owned(), super::world::host(1));
    world.run(5);
    world.elect();
    world.run(5);
    assert_eq!(world.starts("web"), 1);
    assert_eq!(world.reason(ids[0]), "waiting for job 2 to start");
    world.agents.insert("a3".to_owned(), super::world::host(2));
    world.run(8);
    assert_eq!(world.state(ids[0]), State::Succeeded);
}

#[test]
fn instance_of_the_previous_version_does_not_count() {
    let mut world = World::new(&[4]);
    deploy(&mut world, stateful("ok 90000", 1));
    world.stop_time = caprock_model::DurationMs::from_secs(10);
    let specs = vec![stateful("ok 90001", 1), client(&["web:started"])];
    world.submit_all(specs).unwrap();
    world.run(8);
    assert_eq!(world.starts("client"), 0);
    world.run(8);
    assert_eq!(world.starts("client"), 1);
}

#[test]
fn start_does_not_satisfy_a_wait_for_readiness() {
    let mut world = World::new(&[4]);
    let specs = vec![web("ok 90000", 1), client(&["web:started", "web"])];
    let ids = world.submit_all(specs).unwrap();
    world.run(5);
    assert_eq!(world.reason(ids[1]), "waiting for job 1 to be ready");
    world.run(15);
    assert_eq!(world.starts("client"), 1);
}

#[test]
fn batch_job_only_has_to_run() {
    let mut world = World::new(&[2]);
    world.submit("first", "ok 10", |it| it.cpus = 2.0);
    world.run(1);
    let head = world.submit("head", "ok 9000", |_| {});
    let early = world.submit_all(vec![client(&["head:started"])]).unwrap()[0];
    world.run(3);
    world.elect();
    assert_eq!(world.state(early), State::Blocked);
    world.run(20);
    let late = world.submit_all(vec![client(&["head:started"])]).unwrap()[0];
    world.run(5);
    let states = [head, early, late].map(|id| world.state(id));
    assert_eq!(states, [State::Running, State::Succeeded, State::Succeeded]);
}

#[test]
fn job_that_is_cancelled_before_its_start_fails_the_waiting_one() {
    let mut world = World::new(&[0]);
    let specs = vec![spec("head", "ok 9"), client(&["head:started"])];
    let ids = world.submit_all(specs).unwrap();
    world.jobs.cancel(world.now, "head").unwrap();
    world.run(2);
    assert_eq!(world.state(ids[1]), State::Failed);
}
