//! What a drain is waiting for.

use caprock_jobs::spec::Spec;
use caprock_jobs::view::drains::{Reason, Wait};
use caprock_leader::AgentState;

use super::rollouts::{deploy, web};
use super::volumes::stateful;
use super::world::{World, host};
use crate::runner::Explainer;
use crate::runner::view::reason::Reader;

pub(super) fn waits_for(world: &World, reader: Reader<'_>, agent: &str) -> Vec<Wait> {
    let jobs = &world.jobs;
    let explainer = Explainer::new(jobs).for_reader(reader);
    let mut waits = jobs.drain_waits(&explainer, |it| it == agent);
    waits.remove(agent).unwrap_or_default()
}

fn only_wait(world: &World, agent: &str) -> Wait {
    let mut waits = waits_for(world, Reader::Cluster, agent);
    assert_eq!(waits.len(), 1, "{waits:?}");
    waits.remove(0)
}

#[test]
fn second_member_runs_until_the_first_is_back() {
    let mut world = World::new(&[2, 2, 2]);
    let spec = Spec {
        one_per_agent: true,
        ..stateful("ok 90000", 3)
    };
    let id = deploy(&mut world, spec);
    let is_at_minimum = |world: &World| {
        let displaced = world.jobs.clone().dry_run_drain(world.now, "a2");
        displaced[0].availability.unwrap().is_at_minimum
    };
    assert!(!is_at_minimum(&world));
    world.agent("a1").state = AgentState::Draining;
    world.run(30);
    assert_eq!(waits_for(&world, Reader::Cluster, "a1"), []);
    assert!(is_at_minimum(&world));

    world.agent("a2").state = AgentState::Draining;
    world.run(30);
    world.elect();
    world.run(30);
    assert_eq!(world.places("web"), ["a2", "a3"]);
    assert!(world.reason(id).contains("until the others are ready"));
    let wait = only_wait(&world, "a2");
    assert_eq!(wait.reason, Reason::Minimum);
    for part in ["2 of 3", "minimum is 2", "caprock agent reactivate"] {
        assert!(wait.message.contains(part), "{wait:?}");
    }
    let hidden = &waits_for(&world, Reader::Team(Some("blog")), "a2")[0];
    assert!(hidden.instance.is_none() && !hidden.message.contains("web"));

    world.agent("a1").state = AgentState::Active;
    for _ in 0..60 {
        world.run(1);
        assert!(world.serving("web").len() >= 2);
    }
    assert_eq!(world.places("web"), ["a1", "a3"]);
}

#[test]
fn instance_without_volumes_waits_for_its_replacement_or_for_a_cancellation() {
    let mut world = World::new(&[2]);
    deploy(&mut world, web("ok 90000", 1));
    world.agent("a1").state = AgentState::Draining;
    world.run(30);
    let wait = only_wait(&world, "a1");
    assert_eq!(wait.reason, Reason::Replacement);
    assert!(wait.message.contains("every suitable agent"), "{wait:?}");

    world.agent("a1").state = AgentState::Active;
    world.run(60);
    assert_eq!((world.starts("web"), world.lives().len()), (1, 1));

    world.agent("a1").state = AgentState::Draining;
    world.agents.insert("a2".to_owned(), host(2));
    world.run(60);
    assert_eq!(waits_for(&world, Reader::Cluster, "a1"), []);
}

#[test]
fn service_that_is_never_ready_does_not_hold_up_a_drain() {
    for spec in [web("sick 90000", 1), stateful("sick 90000", 1)] {
        let mut world = World::new(&[2]);
        deploy(&mut world, spec);
        world.agents.insert("a2".to_owned(), host(2));
        world.agent("a1").state = AgentState::Draining;
        assert_eq!(waits_for(&world, Reader::Cluster, "a1").len(), 1);
        world.run(30);
        assert_eq!(waits_for(&world, Reader::Cluster, "a1"), []);
    }
}

#[test]
fn instance_that_cannot_move_serves_until_the_batch_tasks_have_finished() {
    let mut world = World::new(&[8]);
    deploy(&mut world, stateful("ok 90000", 1));
    let id = world.submit("report", "ok 60", |spec| spec.count = 2);
    world.submit("spot", "ok 90000", |spec| spec.preemptible = true);
    world.run(2);
    world.agent("a1").state = AgentState::Draining;
    world.run(30);
    assert_eq!(world.places("web"), ["a1"]);
    let waits = waits_for(&world, Reader::Cluster, "a1");
    let reasons = Vec::from_iter(waits.iter().map(|it| it.reason));
    assert_eq!(reasons, [Reason::BatchJob, Reason::OtherTasks]);
    assert_eq!(waits[0].message, "job 2 (report) has 2 unfinished task(s)");
    let hidden = &waits_for(&world, Reader::Team(Some("blog")), "a1")[0];
    assert!(!hidden.message.contains("report"), "{hidden:?}");

    world.run_until_over(id);
    world.run(10);
    assert_eq!(waits_for(&world, Reader::Cluster, "a1"), []);
}
