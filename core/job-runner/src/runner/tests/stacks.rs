//! Several jobs that are deployed together: their order, and what a failure leaves behind.

use caprock_jobs::JobId;
use caprock_jobs::deployment::DeploymentState::*;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::State;
use caprock_model::Millis;

use super::deployments::states;
use super::rollouts::{deploy, web};
use super::volumes::stateful;
use super::world::{World, spec};
use crate::runner::{Action, Submission};

fn named(name: &str, after: &[&str], spec: Spec) -> Spec {
    Spec {
        name: name.to_owned(),
        after: after.iter().map(|it| (*it).to_owned()).collect(),
        ..spec
    }
}

/// The jobs stand in the reverse of their order, which only `after` decides.
fn stack(db: &str, migration: &str, release: u32) -> Vec<Spec> {
    let mut backup = named("backup", &["web"], spec("", &format!("ok {release}")));
    backup.schedule = Some("@yearly".to_owned());
    vec![
        backup,
        named("web", &["migrate"], web(&format!("ok 9000{release}"), 2)),
        named("migrate", &["db"], spec("", migration)),
        named("db", &[], stateful(db, 1)),
    ]
}

fn command(world: &World, id: JobId) -> String {
    world.detail(id).spec.command
}

#[test]
fn stack_is_deployed_and_updated_in_order_whenever_the_leader_dies() {
    for election in (0..45).step_by(2) {
        let mut world = World::new(&[8]);
        for release in [1, 2] {
            let specs = stack(&format!("ok 8000{release}"), "ok 3", release);
            let ids = world.submit_all(specs).unwrap();
            let [backup, web, migrate, db] = ids[..] else {
                panic!("{ids:?}");
            };
            let last = |world: &World, id| *states(world, id).last().unwrap();
            for second in 0..90 {
                if second == election {
                    world.elect();
                }
                world.run(1);
                assert!(world.state(migrate) == State::Blocked || last(&world, db) == Ready);
                assert!(last(&world, web) == Waiting || world.state(migrate) == State::Succeeded);
                assert!(last(&world, backup) == Waiting || last(&world, web) == Ready);
            }
            assert_eq!(last(&world, backup), Ready, "{election}");
            assert_eq!(command(&world, backup), format!("ok {release}"));
            assert!(world.detail(backup).summary.next_start.is_some());
            let run = world.act(backup, Action::Run).unwrap();
            world.run_until_over(run);
        }
        assert_eq!(world.starts("migrate"), 2);
    }
}

#[test]
fn failure_leaves_all_that_comes_after_it_as_it_was() {
    for (db, migration, result) in [("fail 1", "ok 1", Failed), ("ok 80002", "fail 1", Ready)] {
        let mut world = World::new(&[8]);
        world.submit_all(stack("ok 80001", "ok 1", 1)).unwrap();
        world.run(60);
        let ids = world.submit_all(stack(db, migration, 2)).unwrap();
        world.run(90);
        assert_eq!(states(&world, ids[3]), [Ready, result]);
        assert_eq!(world.state(ids[2]), State::Failed);
        for (id, expected) in [(ids[1], "ok 90001"), (ids[0], "ok 1")] {
            assert_eq!(states(&world, id), [Ready, Failed]);
            assert_eq!(command(&world, id), expected);
            assert!(world.reason(id).starts_with("the update did not start"));
        }
    }
}

#[test]
fn migration_does_not_run_against_a_version_that_has_replaced_its_own() {
    let mut world = World::new(&[8]);
    let ids = world.submit_all(stack("sick 80001", "ok 1", 1)).unwrap();
    world.run(5);
    assert_eq!(world.reason(ids[2]), "waiting for job 4 to be ready");
    deploy(&mut world, named("db", &[], stateful("ok 80002", 1)));
    assert_eq!(world.starts("migrate"), 0);
    assert!(
        world
            .reason(ids[2])
            .ends_with("was changed before it was ready")
    );
    assert_eq!(states(&world, ids[1]), [Failed]);

    world.jobs.retry(ids[2], None, "").unwrap();
    world.run_until_over(ids[2]);
    assert_eq!(world.state(ids[2]), State::Succeeded);
}

#[test]
fn job_waits_for_an_existing_service_only_while_that_is_not_ready() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 90000", 1));
    let report = || vec![named("report", &["web:ready"], spec("", "ok 1"))];
    world.submit_all(report()).unwrap();
    world.run(2);
    assert_eq!(world.starts("report"), 1);
    world.act(id, Action::Scale(0)).unwrap();
    world.run(5);
    world.submit_all(report()).unwrap();
    world.run(30);
    assert_eq!(world.starts("report"), 1);
    world.act(id, Action::Scale(1)).unwrap();
    world.run(15);
    assert_eq!(world.starts("report"), 2);
}

#[test]
fn service_that_was_ready_no_longer_matters_to_a_job_that_waits_for_others() {
    let mut world = World::new(&[8]);
    let last = named("last", &["web", "slow"], spec("", "ok 1"));
    let specs = vec![web("ok 90000", 1), spec("slow", "ok 60"), last];
    let ids = world.submit_all(specs).unwrap();
    world.run(20);
    world.elect();
    world.jobs.cancel_id(world.now, ids[0], false);
    world.run_until_over(ids[2]);
    assert_eq!(world.state(ids[2]), State::Succeeded);
}

#[test]
fn crashes_do_not_count_while_another_service_of_the_submission_starts() {
    for is_db_first in [true, false] {
        let mut world = World::new(&[8]);
        let id = deploy(&mut world, web("ok 90001", 1));
        let mut db = named("db", &[], web("ok 80000", 1));
        db.service.as_mut().unwrap().min_healthy_time = Some(caprock_jobs::spec::Span::secs(60));
        let mut specs = vec![web("ok 90002", 1), db];
        specs.rotate_left(usize::from(is_db_first));
        world.submit_all(specs).unwrap();
        for second in 0..50 {
            if second == 25 {
                world.elect();
            }
            let new = world.processes().into_iter().map(|(task, _)| task);
            for task in new.filter(|it| it.command.as_ref().unwrap().value() == "ok 90002") {
                world.crash(&task.task_id.value);
            }
            world.run(1);
        }
        assert!(world.starts("web") > 5);
        world.run(30);
        assert_eq!(states(&world, id), [Ready, Ready]);
    }
}

#[test]
fn services_that_all_crash_do_not_excuse_each_other() {
    let mut world = World::new(&[8]);
    let specs = ["a", "b", "c"].map(|name| named(name, &[], web("fail 1", 1)));
    let ids = world.submit_all(specs.into()).unwrap();
    world.run(90);
    for id in ids {
        assert_eq!(states(&world, id), [Failed]);
    }
}

#[test]
fn schedule_is_stalled_while_a_hung_run_makes_it_skip_others() {
    for (times, interval, skips) in [("* * * * *", 60, 3), ("@hourly", 3600, 1)] {
        let mut world = World::new(&[8]);
        let id = world.submit("dump", "ok 90000", |it| it.schedule = Some(times.into()));
        let run = world.act(id, Action::Run).unwrap();
        let stalled = |world: &World| {
            world
                .jobs
                .services_and_failures(Millis(0))
                .pop()?
                .skipped_runs
        };
        world.run(1);
        for _ in 0..skips {
            assert_eq!(stalled(&world), None);
            world.run(interval);
        }
        world.elect();
        assert_eq!(stalled(&world), Some(skips));
        world.jobs.cancel_id(world.now, run, false);
        world.run_until_over(run);
        assert_eq!(stalled(&world), None);
    }
}

#[test]
fn batch_job_without_overlap_waits_for_the_earlier_ones_of_its_owner() {
    let mut world = World::new(&[8]);
    let mut submit = |user: &str, principal: &str, command: &str| {
        let mut spec = spec("migrate", command);
        (spec.user, spec.overlap) = (user.to_owned(), Some(false));
        let submission = Submission {
            specs: vec![spec],
            principal: Some(principal.to_owned()),
            ..Submission::default()
        };
        world.jobs.submit(world.now, submission).unwrap()[0]
    };
    let ids = [
        submit("me", "ann", "fail 10"),
        submit("me", "ben", "ok 10"),
        submit("you", "ben", "ok 10"),
        submit("stranger", "eve", "ok 1"),
    ];
    world.run(1);
    assert_eq!(world.state(ids[3]), State::Running);
    for _ in 0..50 {
        world.elect();
        world.run(1);
        let running = ids[..3]
            .iter()
            .filter(|id| world.state(**id) == State::Running);
        assert!(running.count() <= 1);
    }
    assert_eq!(world.state(ids[2]), State::Succeeded);
}

#[test]
fn jobs_for_a_failure_that_does_not_happen_are_unneeded_and_do_not_fail() {
    let mut world = World::new(&[8]);
    let job = |name, after: &[&str]| named(name, after, spec("", "ok 1"));
    let specs = vec![
        job("migrate", &[]),
        job("cleanup", &["alert:any"]),
        job("alert", &["migrate:failed"]),
        job("report", &["alert"]),
        job("escalate", &["alert:failed"]),
    ];
    let ids = world.submit_all(specs).unwrap();
    world.run(10);
    world.elect();
    let summaries = ids.iter().map(|id| world.detail(*id).summary);
    let results = Vec::from_iter(summaries.map(|it| (it.state, it.unneeded)));
    assert_eq!(results[..2], [(State::Succeeded, false); 2]);
    assert_eq!(results[2..], [(State::Cancelled, true); 3]);
}

#[test]
fn surprising_submissions_cause_warnings() {
    let mut world = World::new(&[8]);
    deploy(&mut world, stateful("ok 90000", 1));
    let mut update = stateful("ok 90000", 1);
    assert_eq!(
        world
            .jobs
            .jobs
            .warning(std::slice::from_ref(&update), &world.jobs.teams),
        None
    );
    update.user = "you".to_owned();
    let cleanup = named("cleanup", &["web:any"], spec("", "ok 1"));
    let text = world
        .jobs
        .jobs
        .warning(&[update, cleanup], &world.jobs.teams)
        .unwrap();
    assert!(
        text.contains("job 'web': user: it changes from 'me' to 'you'"),
        "{text}"
    );
    assert!(
        text.contains("job 'cleanup': after: 'web' is a service"),
        "{text}"
    );
}
