//! The timeline says why each attempt has ended and who asked, also across a failover.

use caprock_jobs::JobId;
use caprock_jobs::api::Precondition;
use caprock_jobs::spec::{IndexSet, Span, Spec};
use caprock_jobs::timeline::{Cause, EndReason};
use caprock_leader::AgentState;
use caprock_model::DurationMs;

use super::access::{act, by, detail, in_team, submit};
use super::rollouts::{deploy, web};
use super::world::{World, spec};
use crate::runner::Action;
use crate::runner::access::Edit;

/// Returns the ID, the reason and the requester of each attempt.
fn story(world: &World, id: JobId) -> Vec<String> {
    let attempts = world.detail(id).timeline.into_iter();
    let words = attempts.map(|it| {
        [
            it.id,
            it.reason.name(),
            it.end.requested_by.unwrap_or_default(),
        ]
    });
    words.map(|it| it.join(" ").trim_end().to_owned()).collect()
}

/// Lets a change take its course, with a new leader in each second if `fails_over` is set.
fn settle(world: &mut World, fails_over: bool) {
    for _ in 0..40 {
        world.run(1);
        if fails_over {
            world.elect();
        }
    }
    world.run(40);
}

#[test]
fn each_request_that_stops_an_instance_is_named_with_its_principal() {
    for fails_over in [false, true] {
        let mut world = World::new(&[8]);
        world.stop_time = DurationMs::from_secs(3);
        // Without a health check, a new leader does not start the wait for stability again.
        let version = |command, count| {
            let mut spec = in_team("shop", web(command, count));
            spec.service.as_mut().unwrap().health = None;
            spec
        };
        let id = submit(&mut world, "ops", version("ok 9000", 2)).unwrap();
        world.run(60);
        act(&mut world, "ann", id, Action::Scale(1)).unwrap();
        settle(&mut world, fails_over);
        act(&mut world, "ops", id, Action::Restart).unwrap();
        settle(&mut world, fails_over);
        submit(&mut world, "ann", version("ok 9001", 1)).unwrap();
        settle(&mut world, fails_over);
        act(&mut world, "ops", id, Action::Rollback(None)).unwrap();
        settle(&mut world, fails_over);
        by(&mut world, "ann", |jobs, now| {
            jobs.cancel(now, id, false, &Precondition::None).unwrap()
        });
        settle(&mut world, fails_over);
        let expected = [
            "web.1.1.1 scale ann",
            "web.1.0.1 restart ops",
            "web.1.0.2 update ann",
            "web.1.0.3 rollback ops",
            "web.1.0.4 cancel ann",
        ];
        assert_eq!(story(&world, id), expected, "{fails_over}");
        let status = world.detail(id);
        assert_eq!(status.cancelled_by.as_deref(), Some("ann"));
        let message = status.attempt("web.1.1.1").unwrap().message;
        assert_eq!(message, "stopped by scaling down, requested by ann");
        let events = world.stops.iter().map(|(tasks, it)| (*tasks, it.reason));
        let reasons = status.timeline.iter().map(|it| (1, it.reason));
        assert_eq!(Vec::from_iter(events), Vec::from_iter(reasons));
    }
}

#[test]
fn instance_that_exits_while_there_is_no_leader_is_explained() {
    let mut world = World::new(&[8]);
    world.stop_time = DurationMs::from_secs(3);
    let id = deploy(&mut world, web("ok 9000", 2));
    world.act(id, Action::Scale(1)).unwrap();
    world.run(1);
    world.run_without_leader(10);
    world.run(5);
    assert_eq!(story(&world, id), ["web.1.1.1 scale"]);
}

#[test]
fn drains_and_lost_agents_are_told_apart() {
    let mut world = World::new(&[2, 2, 2]);
    let id = deploy(&mut world, web("ok 9000", 1));
    let first = world.places("web").remove(0);
    world.agent(&first).state = AgentState::Draining;
    world.run(60);
    let second = world.places("web").remove(0);
    world.lose(&second);
    world.run(200);
    assert_eq!(
        story(&world, id),
        ["web.1.0.1 drain", "web.1.0.2 lost_agent"]
    );
}

#[test]
fn automatic_rollback_is_nobodys_request_and_ends_the_crash_loop() {
    let mut world = World::new(&[8]);
    let id = submit(&mut world, "ann", in_team("shop", web("ok 9000", 1))).unwrap();
    world.run(60);
    submit(&mut world, "ann", in_team("shop", web("fail 2", 1))).unwrap();
    world.run(60);
    let expected = ["web.1.0.2 exit", "web.1.0.3 exit", "web.1.0.4 exit"];
    assert_eq!(story(&world, id), expected);
    assert_eq!(world.detail(id).summary.crashes, None);
    submit(&mut world, "ann", in_team("shop", web("sick 9000", 1))).unwrap();
    world.run(900);
    assert_eq!(story(&world, id)[3..], ["web.1.0.5 rollback"]);
}

#[test]
fn service_is_crashing_from_its_third_failure_until_they_are_old() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 9000", 1));
    for attempt in 1..=3 {
        assert_eq!(world.detail(id).summary.crashes, None);
        world.crash(&format!("web.1.0.{attempt}"));
        // That is long enough to reset the backoff.
        world.run(90);
    }
    world.elect();
    let summary = world.detail(id).summary;
    assert_eq!(
        (summary.tasks.running, summary.crashes.unwrap().count),
        (1, 3)
    );
    let reason = "3 crashes in the last 15 minutes: ended with TASK_FAILED";
    assert_eq!(summary.reason, reason);
    world.run(15 * 60);
    assert_eq!(world.reason(id), "");
}

#[test]
fn scattered_failures_of_a_large_service_are_no_crash_loop() {
    let mut world = World::new(&[20]);
    let id = deploy(&mut world, web("ok 9000", 20));
    for index in 0..10 {
        assert_eq!(world.detail(id).summary.crashes, None);
        world.crash(&format!("web.1.{index}.1"));
        world.run(10);
    }
    assert_eq!(world.detail(id).summary.crashes.unwrap().count, 10);
}

#[test]
fn records_stop_growing_however_often_a_service_crashes_or_is_scaled() {
    let mut world = World::new(&[8]);
    let mut crashing = web("fail 1", 1);
    crashing.backoff = Some(Span::secs(0));
    let id = deploy(&mut world, crashing);
    for count in [8, 1].repeat(20) {
        world.act(id, Action::Scale(count)).unwrap();
        world.run(10);
    }
    // The remaining run keeps more attempts than each of eight.
    world.run(60);
    assert!(world.starts("web") > 200, "{}", world.starts("web"));
    world.elect();
    assert_eq!(world.jobs.jobs[&id].attempts().count(), 50 + 20);
}

#[test]
fn successes_of_an_array_do_not_hide_its_failure_and_store_no_reason() {
    let mut world = World::new(&[50]);
    let id = world.submit("sweep", "ok 5", |it| it.count = 150);
    world.run(3);
    world.crash("sweep.1.7.1");
    world.run_until_over(id);
    let story = story(&world, id);
    assert_eq!((story.len(), story[0].as_str()), (100, "sweep.1.7.1 exit"));
    let record = String::from_utf8_lossy(&world.records["run/1/0"]);
    assert!(!record.contains("cause"), "{record}");
    let status = world.detail(id);
    assert_eq!(
        status.attempt("sweep.1.0.1").unwrap().reason,
        EndReason::Completed
    );
}

#[test]
fn eviction_names_only_a_job_that_the_reader_may_see() {
    let mut world = World::new(&[1]);
    let filler = Spec {
        preemptible: true,
        ..in_team("blog", spec("filler", "ok 9000"))
    };
    let id = submit(&mut world, "ben", filler).unwrap();
    world.run(5);
    let urgent = Spec {
        priority: 10,
        ..in_team("shop", spec("urgent", "ok 9000"))
    };
    let urgent = submit(&mut world, "ops", urgent).unwrap();
    world.run(60);
    world.elect();
    for (reader, named) in [("ben", None), ("ops", Some(urgent))] {
        let status = detail(&mut world, reader, id);
        let (attempt, run) = (&status.timeline[0], &status.runs[0]);
        assert_eq!(attempt.reason, EndReason::Eviction);
        assert_eq!(
            [attempt.end.evicted_for_job, run.end.evicted_for_job],
            [named; 2]
        );
        assert!(attempt.message.contains("a job of another owner"));
    }
}

#[test]
fn single_tasks_remember_who_cancelled_or_killed_them() {
    let mut world = World::new(&[2]);
    let array = in_team("shop", spec("sweep", "ok 9000")).with_count(2);
    let id = submit(&mut world, "ops", array).unwrap();
    world.run(5);
    by(&mut world, "ann", |jobs, now| {
        let indexes = IndexSet::of([1].into()).unwrap();
        jobs.cancel_tasks(now, id, &indexes, &Edit::default())
            .unwrap()
    });
    world.elect();
    world.run(5);
    let cause = Cause::requested(EndReason::Kill, Some("ops"));
    world.jobs.jobs.note_killer("sweep.1.0.1", cause);
    world.jobs.outbox.kill("sweep.1.0.1", "a1");
    world.apply_effects();
    world.run(5);
    world.elect();
    assert_eq!(
        story(&world, id),
        ["sweep.1.1.1 cancel ann", "sweep.1.0.1 kill ops"]
    );
}
