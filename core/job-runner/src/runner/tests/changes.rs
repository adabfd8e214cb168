//! The runner reports each change once, also across failovers.

use caprock_jobs::changes::Change;
use caprock_jobs::timeline::EndReason;

use super::world::World;

#[test]
fn failed_array_is_reported_once_with_the_reason_of_its_task() {
    let mut world = World::new(&[1]);
    let id = world.submit("bad", "fail 2", |spec| spec.count = 2);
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
