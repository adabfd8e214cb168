//! Tests of the runner's limits in bytes.

use caprock_jobs::spec::Spec;
use caprock_jobs::view::State;
use caprock_model::Millis;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{JobRecord, WriteJobs};
use caprock_registry::{Accounts, Limits, Registry};

use super::rollouts::{deploy, web};
use super::world::{World, spec};
use crate::runner::{Action, Refusal, Submission};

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

/// Charges the usual owner of the tests' jobs with this much of a quota of 16 MB.
fn set_used(world: &mut World, used: usize) {
    let mut accounts = Accounts::default();
    accounts.exchange(&spec("any", "ok 1").user, 0, used);
    world.jobs.set_state_space(accounts, 16 * MB);
}

fn of_user(user: &str, spec: Spec) -> Spec {
    let user = user.to_owned();
    Spec { user, ..spec }
}

#[test]
fn tasks_of_a_large_job_are_launched_over_several_steps() {
    let mut world = World::new(&[4]);
    world.submit_all(vec![large("wide", 12)]).unwrap();
    for started in [5, 10, 12] {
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
fn full_share_refuses_new_jobs_and_still_runs_accepted_ones() {
    let mut world = World::new(&[4]);
    set_used(&mut world, 15 * MB);
    assert!(lacks_space(world.submit_all(vec![large("wide", 1); 3])));
    let wide = world.submit_all(vec![large("wide", 1); 2]).unwrap()[0];
    assert!(lacks_space(world.submit_all(vec![large("more", 1)])));
    let small = world.submit("small", "ok 1", |_| {});
    set_used(&mut world, 19 * MB);
    assert!(lacks_space(world.submit_all(vec![spec("late", "ok 1")])));

    world.run_until_over(small);
    assert_eq!(world.state(small), State::Succeeded);
    assert!(world.reason(wide).contains("--max-state-size"));
    set_used(&mut world, 16 * MB);
    world.run(2);
    assert_eq!(world.starts("wide"), 2);
}

#[test]
fn job_of_another_owner_is_accepted_and_passes_the_jobs_that_lack_space() {
    let mut world = World::new(&[4]);
    world.submit_all(vec![large("wide", 10)]).unwrap();
    set_used(&mut world, 20 * MB);
    let other = of_user("other", large("other", 1));
    world.submit_all(vec![other.clone()]).unwrap();
    world.run(2);
    assert_eq!((world.starts("wide"), world.starts("other")), (0, 1));
    let refusal = world.submit_all(vec![other; 20]).unwrap_err().to_string();
    assert!(refusal.contains("the owner 'other' holds"), "{refusal}");
}

#[test]
fn crashed_instance_is_replaced_while_no_further_instance_starts() {
    let mut world = World::new(&[4]);
    let id = world.submit_all(vec![web("fail 5", 1)]).unwrap()[0];
    world.run(2);
    world.act(id, Action::Scale(2)).unwrap();
    set_used(&mut world, 20 * MB);
    world.run(8);
    assert_eq!((world.starts("web"), world.lives().len()), (2, 1));
    assert!(world.reason(id).contains("--max-state-size"));
}

#[test]
fn registry_charges_all_records_of_a_job_to_its_owner() {
    let mut world = World::new(&[4]);
    let mut in_team = web("ok 9000", 2);
    (in_team.team, in_team.role) = (Some("shop".to_owned()), Some("shop".to_owned()));
    world.submit_all(vec![in_team]).unwrap();
    let submission = Submission {
        specs: vec![spec("done", "ok 1")],
        principal: Some("ann".to_owned()),
        ..Submission::default()
    };
    let done = world.jobs.submit(world.now, submission).unwrap()[0];
    world.run_until_over(done);
    let records = world.records.iter().map(|(key, value)| JobRecord {
        key: key.clone(),
        value: value.clone().into(),
    });
    let records = records.collect();
    let entry = caprock_registry::entry(
        Millis(0),
        Command::WriteJobs(WriteJobs {
            records,
            ..WriteJobs::default()
        }),
    );
    let mut registry = Registry::new(Limits::default());
    registry.apply(1, &entry).unwrap();
    let usage = registry.usage_by_owner();
    let counts = usage
        .iter()
        .map(|it| (it.owner, it.tasks, it.roles.len(), it.finished_jobs));
    let expected = [
        ("team:shop", 2, 1, 0),
        ("ann", 0, 0, 1),
        ("(cluster)", 0, 0, 0),
    ];
    assert_eq!(Vec::from_iter(counts), expected);
    for job in world.jobs.jobs.values() {
        assert!(usage.iter().any(|it| it.owner == job.owner()));
    }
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
    set_used(&mut world, 15 * MB);
    world.run(60);
    assert_eq!(world.jobs.list(true).len(), 2);
}

#[test]
fn finished_jobs_keep_only_a_fraction_of_the_quota() {
    let mut world = World::new(&[4]);
    set_used(&mut world, 0);
    let ids = world.submit_all(vec![large("old", 1); 16]).unwrap();
    world.run(220);
    assert_eq!(world.starts("old"), ids.len());
    assert_eq!(world.jobs.list(true).len(), 8);
    assert!(world.records.values().map(Vec::len).sum::<usize>() < 2 * MB);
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
