//! A gang with `ends_with_rank_0` has the result of its task 0.

use caprock_jobs::JobId;
use caprock_jobs::view::State;
use caprock_model::DurationMs;
use proptest::prelude::*;

use super::world::World;

/// Starts a gang of three tasks, which run until the test ends them.
fn running_gang(retries: u32) -> (World, JobId) {
    let mut world = World::new(&[1, 1, 1]);
    let id = world.submit("ray", "ok 9000", |spec| {
        (spec.gang, spec.ends_with_rank_0) = (true, true);
        (spec.count, spec.retries) = (3, retries);
    });
    world.run(2);
    (world, id)
}

fn failures(world: &World, id: JobId) -> Vec<u32> {
    let runs = world.detail(id).runs;
    runs.iter().map(|run| run.failures).collect()
}

#[test]
fn success_of_rank_0_stops_the_others_and_releases_dependents() {
    let (mut world, id) = running_gang(0);
    let next = world.submit("next", "ok 1", |spec| spec.after = vec!["ray".to_owned()]);
    world.stop_time = DurationMs::from_secs(5);
    world.finish("ray.1.0.1");
    world.run(2);
    assert!(world.processes().iter().all(|(_, is_killed)| *is_killed));
    assert_eq!(world.state(id), State::Running);
    world.crash("ray.1.1.1");
    world.run(10);
    assert_eq!([id, next].map(|it| world.state(it)), [State::Succeeded; 2]);
    assert_eq!((failures(&world, id), world.starts("ray")), (vec![0; 3], 3));
}

#[test]
fn failure_that_is_reported_before_the_success_of_rank_0_does_not_count() {
    let (mut world, id) = running_gang(0);
    world.crash("ray.1.2.1");
    world.run(4);
    world.elect();
    world.run(4);
    assert_eq!(world.serving("ray").len(), 2);
    assert!(world.reason(id).contains("task 2 has failed"));
    world.finish("ray.1.0.1");
    world.run(3);
    assert_eq!(world.state(id), State::Succeeded);
    assert_eq!((failures(&world, id), world.starts("ray")), (vec![0; 3], 3));
}

#[test]
fn failure_of_rank_0_is_the_cause_even_if_it_is_reported_last() {
    let (mut world, id) = running_gang(0);
    world.crash("ray.1.1.1");
    world.run(2);
    world.crash("ray.1.0.1");
    world.run(3);
    assert_eq!(world.state(id), State::Failed);
    assert!(world.reason(id).starts_with("task 0:"));
    assert_eq!(failures(&world, id), [1, 0, 0]);
}

#[test]
fn failure_that_rank_0_outlives_uses_one_retry() {
    let (mut world, id) = running_gang(1);
    world.crash("ray.1.2.1");
    world.run(2);
    world.crash("ray.1.1.1");
    world.run(14);
    assert_eq!(
        (failures(&world, id), world.starts("ray")),
        (vec![0, 0, 1], 3)
    );
    world.run(10);
    assert_eq!(world.serving("ray").len(), 3);
    world.crash("ray.1.1.2");
    world.run(5);
    assert_eq!(
        world.serving("ray").len(),
        2,
        "each attempt has the grace period"
    );
    world.run(10);
    assert_eq!(world.state(id), State::Failed);
    assert!(world.reason(id).starts_with("task 1:"));
}

#[test]
fn failure_beside_a_silent_agent_uses_no_retry() {
    let (mut world, id) = running_gang(0);
    world.crash("ray.1.1.1");
    world.run(2);
    let agent = world.detail(id).runs[0].agent.clone().unwrap().id;
    world.agent(&agent).silent_since = Some(world.now);
    world.run(12);
    world.agent(&agent).silent_since = None;
    world.run(5);
    assert_eq!((failures(&world, id), world.starts("ray")), (vec![0; 3], 6));
}

proptest! {
    #[test]
    fn success_of_rank_0_survives_any_failover(
        crash_at in 0..8usize,
        elect_at in 0..8usize,
        dies_after in 0..6usize,
    ) {
        let (mut world, id) = running_gang(1);
        world.stop_time = DurationMs::from_secs(20);
        world.dies_after = Some(dies_after);
        for second in 0..8 {
            if second == crash_at {
                world.crash("ray.1.1.1");
            }
            if second == 4 {
                world.finish("ray.1.0.1");
            }
            if second == elect_at {
                world.elect();
            }
            world.run(1);
        }
        world.run(40);
        prop_assert_eq!(world.state(id), State::Succeeded);
        prop_assert_eq!((failures(&world, id), world.starts("ray")), (vec![0; 3], 3));
    }
}
