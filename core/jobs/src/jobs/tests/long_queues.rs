//! Queues that are longer than the head that an offer examines first.

use super::world::{World, spec};
use crate::Spec;
use crate::job::JobId;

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
    assert!(world.jobs.ready_batch.is_empty());
}
