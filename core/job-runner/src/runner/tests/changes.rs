//! The runner reports each change once, also across failovers.

use caprock_jobs::changes::Change;
use caprock_jobs::timeline::EndReason;

use super::world::{World, spec};
use crate::Submission;

#[test]
fn failed_array_is_reported_once_with_the_reason_of_its_task() {
    let mut world = World::new(&[2]);
    let id = world.submit("bad", "ok 9", |spec| spec.count = 2);
    world.run(2);
    world.crash("bad.1.0.1");
    world.run_until_over(id);
    world.elect();
    world.run(5);
    let (cause, reason) = (world.reason(id), Some(EndReason::Exit));
    assert_eq!(world.changes, [Change::Failed { cause, reason }]);
}

#[test]
fn new_leader_does_not_report_a_deployment_again_when_it_writes_the_job() {
    let mut world = World::new(&[4]);
    let id = world.submit("web", "ok 9000", super::service);
    world.run(60);
    world.elect();
    world.act(id, crate::Action::Scale(2)).unwrap();
    world.run(60);
    assert_eq!(world.changes, [Change::Deploying(1), Change::Deployed(1)]);
}

#[test]
fn deployment_that_completes_in_the_step_of_its_submission_is_reported() {
    let (mut world, mut web) = (World::new(&[1]), spec("web", "ok 9000"));
    super::service(&mut web);
    web.count = 0;
    let submission = Submission {
        specs: vec![web],
        ..Submission::default()
    };
    world.jobs.submit(world.now, submission).unwrap();
    world.run(1);
    assert_eq!(world.changes, [Change::Deploying(1), Change::Deployed(1)]);
}
