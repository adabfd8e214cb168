//! Tests for dependencies, schedules and the disabled runner.

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::State;

use super::service;
use super::world::{World, spec};
use crate::runner::{Action, Jobs, Submission};

fn after(name: &str, dependency: &str) -> Spec {
    Spec {
        after: vec![dependency.to_owned()],
        ..spec(name, "ok 1")
    }
}

fn every_minute(spec: &mut Spec) {
    spec.schedule = Some("* * * * *".to_owned());
}

#[test]
fn dependency_later_in_the_submission_beats_an_older_job() {
    let mut world = World::new(&[4]);
    let old = world.submit("load", "ok 1", |_| {});
    world.run_until_over(old);
    let specs = vec![after("report", "load"), spec("load", "ok 20")];
    let ids = world.submit_all(specs).unwrap();
    world.elect();
    world.run(10);
    assert_eq!(world.reason(ids[0]), format!("waiting for job {}", ids[1]));
    world.run_until_over(ids[0]);
    assert_eq!(world.state(ids[0]), State::Succeeded);
}

#[test]
fn dependencies_that_can_never_be_met_are_rejected() {
    let mut world = World::new(&[4]);
    world.submit("web", "ok 900", service);
    let bad = world.submit("bad", "fail 1", |_| {});
    world.run_until_over(bad);
    world.submit("cron", "ok 1", every_minute);
    let cycle = vec![after("x", "a"), after("a", "b"), after("b", "a:any")];
    for (specs, expected) in [
        (vec![after("a", "a")], "there is no job 'a'"),
        (cycle, "job 'a': after: the dependencies form a cycle"),
        (
            vec![spec("b", "ok 1"), after("a", "b:ready")],
            "is not a service",
        ),
        (vec![after("a", "cron")], "is a schedule"),
        (vec![after("a", "bad")], "has failed"),
    ] {
        let error = world.submit_all(specs).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(
        world.submit_all(vec![after("a", "bad:any")]),
        Ok(vec![JobId(4)])
    );
}

#[test]
fn repeated_submission_returns_the_ids_in_their_order() {
    let mut world = World::new(&[4]);
    world.submit("web", "ok 900", service);
    let mut web = spec("web", "ok 901");
    service(&mut web);
    let submission = Submission {
        specs: vec![spec("migrate", "ok 1"), web],
        key: "k".to_owned(),
        ..Submission::default()
    };
    for _ in 0..2 {
        assert_eq!(
            world.jobs.submit(world.now, submission.clone()),
            Ok(vec![JobId(2), JobId(1)])
        );
    }
}

#[test]
fn cancelling_a_schedule_by_name_stops_it_and_its_run() {
    let mut world = World::new(&[4]);
    let id = world.submit("mail", "ok 900", every_minute);
    world.run(70);
    assert_eq!(world.jobs.cancel(world.now, "mail"), Ok(id));
    world.run(200);
    assert_eq!((world.starts("mail"), world.lives().len()), (1, 0));
    assert!(world.jobs.list(false).is_empty());
}

#[test]
fn corrected_schedule_replaces_its_waiting_run_but_not_a_running_one() {
    let mut world = World::new(&[4]);
    let too_large = |spec: &mut caprock_jobs::spec::Spec| {
        every_minute(spec);
        spec.cpus = 100.0;
    };
    let id = world.submit("report", "ok 900", too_large);
    world.run(130);
    world.submit("report", "ok 900", too_large);
    assert_eq!(world.jobs.list(true).len(), 2, "an unchanged run stays");
    world.submit("report", "ok 900", every_minute);
    world.run(2);
    assert_eq!(
        (world.starts("report"), world.reason(id)),
        (1, String::new())
    );
    world.restore();
    world.submit("report", "ok 901", every_minute);
    world.elect();
    world.submit("report", "ok 902", every_minute);
    world.run(70);
    assert_eq!(world.commands("report"), ["ok 900"]);
}

#[test]
fn schedules_report_skipped_and_failed_runs() {
    let mut world = World::new(&[4]);
    let hangs = world.submit("hangs", "ok 900", every_minute);
    let fails = world.submit("fails", "fail 1", every_minute);
    world.run(190);
    world.elect();
    let expected = "skipped the last run: the previous run, job 3, has not finished";
    assert_eq!(world.reason(hangs), expected);
    assert!(
        world
            .reason(fails)
            .starts_with("the last 3 runs failed (job 6: ")
    );
    let schedule = world.jobs.detail("hangs").unwrap().schedule.unwrap();
    assert_eq!((schedule.skipped, schedule.next_starts.len()), (2, 3));
    world.submit("fails", "ok 1", every_minute);
    world.run(60);
    assert_eq!(world.reason(fails), "");
}

#[test]
fn paused_schedule_runs_only_on_request_and_does_not_catch_up() {
    let mut world = World::new(&[4]);
    let id = world.submit("mail", "ok 5", every_minute);
    world.act(id, Action::Pause).unwrap();
    world.elect();
    world.run(130);
    assert_eq!(
        world.jobs.act(world.now, id, Action::Run, "k"),
        Ok(JobId(2))
    );
    assert_eq!(
        world.jobs.act(world.now, id, Action::Run, "k"),
        Ok(JobId(2))
    );
    assert!(world.act(id, Action::Run).is_err(), "runs must not overlap");
    world.act(id, Action::Resume).unwrap();
    world.run(40);
    assert_eq!(world.starts("mail"), 1);
    world.run(20);
    assert_eq!(world.starts("mail"), 2);
}

#[test]
fn disabled_runner_cancels_jobs_and_removes_corrupt_ones() {
    let mut world = World::new(&[4]);
    let bad = world.submit("bad", "ok 900", |_| {});
    let dependent = world.submit_all(vec![after("next", "bad")]).unwrap()[0];
    world.submit("corrupt", "ok 900", |_| {});
    world.submit("good", "ok 900", |_| {});
    world.run(3);
    world.records.insert("job/3".to_owned(), b"{".to_vec());
    let records = world.records.iter();
    let records = records.map(|(key, value)| (key.as_str(), value.as_slice()));
    world.jobs = Jobs::restore_disabled(world.now, records, "disabled".to_owned());
    assert!(world.submit_all(vec![spec("new", "ok 1")]).is_err());
    assert_eq!(world.jobs.cancel(world.now, "bad"), Ok(bad));
    assert_eq!(world.jobs.cancel(world.now, "3"), Ok(JobId(3)));
    world.apply_effects();
    assert_eq!(world.state(dependent), State::Blocked);
    world.elect();
    world.run(3);
    assert_eq!(world.state(dependent), State::Failed);
    assert_eq!(world.lives(), ["good.4.0.1"]);
}

#[test]
fn late_success_of_a_lost_task_is_accepted_before_the_next_attempt() {
    for fails_over in [false, true] {
        let mut world = World::new(&[1]);
        let id = world.submit("work", "ok 2000", |_| {});
        let next = world.submit("next", "ok 1", |spec| spec.after = vec!["work".to_owned()]);
        world.run(5);
        world.lose("a1");
        world.run(610);
        assert_eq!(world.state(id), State::Queued);
        if fails_over {
            world.elect();
        }
        world.finish("work.1.0.1");
        world.lost.clear();
        world.run_until_over(next);
        assert_eq!(world.state(id), State::Succeeded);
        assert_eq!(world.state(next), State::Succeeded);
        assert_eq!(world.starts("work"), 1);
    }
}
