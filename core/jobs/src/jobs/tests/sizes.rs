//! Tests of the runner's limits in bytes.

use caprock_model::sizes::StateSpace;

use super::rollouts::{deploy, web};
use super::world::{World, spec};
use crate::view::State;
use crate::{Action, Refusal, Spec};

const MB: usize = 1 << 20;

/// Returns a job of about 240 KB.
fn large(name: &str, count: u32) -> Spec {
    let env = (0..4).map(|part| (format!("PART{part}"), "x".repeat(60 << 10)));
    let mut job = serde_json::to_value(spec(name, "ok 100")).unwrap();
    job["env"] = env.collect();
    job["cpus"] = 0.01.into();
    job["mem"] = 1.into();
    job["count"] = count.into();
    serde_json::from_value(job).unwrap()
}

fn set_used(world: &mut World, used: usize) {
    let quota = 16 * MB;
    world.jobs.set_state_space(StateSpace { used, quota });
}

#[test]
fn tasks_of_a_large_job_are_launched_over_several_steps() {
    let mut world = World::new(&[4]);
    world.submit_all(vec![large("wide", 100)]).unwrap();
    for started in [69, 100] {
        world.step();
        assert_eq!(world.starts("wide"), started);
    }
}

#[test]
fn submission_is_limited_as_a_whole() {
    let mut world = World::new(&[]);
    let error = world.submit_all(vec![large("many", 1); 103]).unwrap_err();
    assert!(error.to_string().contains("submit fewer jobs"), "{error}");
    assert!(world.submit_all(vec![large("many", 1); 102]).is_ok());
}

#[test]
fn full_state_refuses_new_jobs_and_still_runs_accepted_ones() {
    let mut world = World::new(&[4]);
    set_used(&mut world, 8 * MB - 1);
    let wide = world.submit_all(vec![large("wide", 1)]).unwrap()[0];
    let error = world.submit_all(vec![large("more", 1)]).unwrap_err();
    assert!(error.to_string().contains("--max-state-size"), "{error}");
    let small = world.submit("small", "ok 1", |_| {});
    set_used(&mut world, 16 * MB);
    assert!(world.submit_all(vec![spec("late", "ok 1")]).is_err());

    world.run_until_over(small);
    assert_eq!(world.state(small), State::Succeeded);
    assert!(world.reason(wide).contains("--max-state-size"));
    set_used(&mut world, 12 * MB - 1);
    world.run(2);
    assert_eq!(world.starts("wide"), 1);
}

#[test]
fn schedule_skips_its_runs_while_the_state_is_full() {
    let mut world = World::new(&[4]);
    world.submit("cron", "ok 1", |spec| {
        spec.schedule = Some("* * * * *".to_owned());
    });
    set_used(&mut world, 16 * MB);
    world.run(130);
    assert_eq!(world.jobs.list(true).len(), 1);
    assert_eq!(world.jobs.take_space_refusals(), 2);
    assert_eq!(world.jobs.take_space_refusals(), 0);
    set_used(&mut world, 16 * MB - 1);
    world.run(60);
    assert_eq!(world.jobs.list(true).len(), 2);
}

#[test]
fn finished_jobs_keep_only_a_fraction_of_the_quota() {
    let mut world = World::new(&[4]);
    set_used(&mut world, 0);
    let ids = world.submit_all(vec![large("old", 1); 8]).unwrap();
    world.run(110);
    assert_eq!(world.starts("old"), ids.len());
    assert_eq!(world.jobs.list(true).len(), 4);
    assert!(world.records.values().map(Vec::len).sum::<usize>() < MB);
}

fn lacks_space<T>(result: Result<T, Refusal>) -> bool {
    result.is_err_and(|error| error.to_string().contains("--max-state-size"))
}

#[test]
fn service_can_shrink_however_full_the_state_is() {
    let mut world = World::new(&[16]);
    let id = deploy(&mut world, web("ok 9000", 12));
    set_used(&mut world, 32 * MB);
    for count in [12, 11] {
        deploy(&mut world, web("ok 9000", count));
        assert_eq!(world.lives().len(), count as usize);
    }
    world.act(id, Action::Scale(10)).unwrap();
    assert!(lacks_space(world.act(id, Action::Scale(11))));
    assert!(lacks_space(world.submit_all(vec![web("ok 9000", 11)])));
    // A longer command needs less space than the instances that this update stops.
    world.submit_all(vec![web("ok 90000", 2)]).unwrap();
    world.act(id, Action::Rollback(None)).unwrap();
    world.act(id, Action::Scale(0)).unwrap();
    world.run(60);
    assert_eq!(world.lives().len(), 0);
    assert_eq!(world.jobs.take_space_refusals(), 2);
}

#[test]
fn new_version_of_the_same_size_is_admitted_while_its_instances_can_start() {
    let mut world = World::new(&[4]);
    let id = deploy(&mut world, web("ok 9000", 1));
    set_used(&mut world, 16 * MB);
    assert!(lacks_space(world.submit_all(vec![web("ok 90000", 1)])));
    deploy(&mut world, web("ok 9001", 1));
    assert_eq!(world.commands("web"), ["ok 9001"]);
    for action in [Action::Rollback(None), Action::Restart] {
        set_used(&mut world, 20 * MB);
        assert!(lacks_space(world.act(id, action)));
        assert!(lacks_space(world.submit_all(vec![web("ok 9002", 1)])));
        set_used(&mut world, 19 * MB);
        world.act(id, action).unwrap();
        world.run(60);
        assert_eq!(world.commands("web"), ["ok 9000"]);
    }
}

#[test]
fn schedule_can_be_changed_in_a_full_state_unless_it_grows() {
    let mut world = World::new(&[]);
    let cron = |command| Spec {
        schedule: Some("0 0 1 1 *".to_owned()),
        ..spec("cron", command)
    };
    world.submit_all(vec![cron("ok 10")]).unwrap();
    set_used(&mut world, 32 * MB);
    assert!(lacks_space(world.submit_all(vec![cron("ok 100")])));
    world.submit_all(vec![cron("ok 1")]).unwrap();
}
