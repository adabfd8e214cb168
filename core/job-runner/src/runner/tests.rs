//! Tests of the job runner on an in-memory cluster whose leader can die at any moment.

mod access;
mod accounting;
mod administrators;
mod arrays;
mod bookings;
mod canaries;
mod changes;
mod contacts;
mod containers;
mod defaults;
mod deployments;
mod drain_dry_runs;
mod drain_waits;
mod dry_runs;
mod fairness;
mod fields;
mod files;
mod fixed_ports;
mod forced_updates;
mod gangs;
mod interruptions;
mod kinds;
mod large_jobs;
mod lifecycle;
mod limits;
mod lists;
mod long_queues;
mod losses;
mod names;
mod outcomes;
mod overlap;
mod owners;
mod placement;
mod places;
mod plans;
mod predecessors;
mod preemption;
mod programs;
mod queued;
mod rank_zero;
mod records;
mod refusals;
mod retries;
mod returns;
mod roles;
mod rollouts;
mod routes;
mod rules;
mod scripts;
mod secrets;
mod sequences;
mod sizes;
mod stacks;
mod standby;
mod starts;
mod stops;
mod store;
mod sweeps;
mod task_values;
mod teams;
mod time_zones;
mod timeline;
mod views;
mod volumes;
mod world;
mod writers;

use caprock_jobs::spec::{Service, Span, Spec};
use caprock_jobs::view::State;
use caprock_model::DurationMs;
use proptest::prelude::*;

use super::*;
use world::World;

#[test]
fn fifty_jobs_run_once_each_without_overcommitting() {
    let mut world = World::new(&[3, 2]);
    let ids: Vec<JobId> = (0..50)
        .map(|n| world.submit(&format!("job-{n}"), "ok 3", |_| {}))
        .collect();
    assert_eq!(ids, (1..=50).map(JobId).collect::<Vec<_>>());
    for id in ids {
        world.run_until_over(id);
        assert_eq!(world.state(id), State::Succeeded);
    }
    assert_eq!(world.started.len(), 50);
    assert!(!world.jobs.is_busy());
}

#[test]
fn an_array_counts_its_tasks_and_a_failure_fails_the_job() {
    let mut world = World::new(&[4]);
    let good = world.submit("good", "ok 2", |spec| spec.count = 10);
    let bad = world.submit("bad", "fail 2", |spec| (spec.count, spec.retries) = (2, 2));
    world.run_until_over(good);
    assert_eq!(world.detail(good).summary.tasks.succeeded, 10);
    world.run_until_over(bad);
    let detail = world.detail(bad);
    assert_eq!(detail.summary.state, State::Failed);
    assert_eq!(detail.summary.reason, "task 0: ended with TASK_FAILED");
    assert_eq!(world.starts("bad"), 6, "each is tried three times");
}

#[test]
fn backoff_doubles_with_each_attempt() {
    let mut world = World::new(&[4]);
    let begun = world.now;
    let id = world.submit("bad", "fail 1", |spec| {
        (spec.retries, spec.backoff) = (3, Some(Span::secs(100)));
    });
    world.run_until_over(id);
    let took = (world.now - begun).0 / 1000;
    assert!(
        (700..760).contains(&took),
        "100 + 200 + 400 and some seconds: {took}"
    );
}

#[test]
fn jobs_wait_for_their_dependencies() {
    let mut world = World::new(&[4]);
    world.submit("first", "ok 20", |_| {});
    let second = world.submit("second", "ok 1", |spec| {
        spec.after = vec!["first".to_owned()];
    });
    world.run(10);
    assert_eq!(world.state(second), State::Blocked);
    assert_eq!(world.detail(second).summary.reason, "waiting for job 1");
    world.elect();
    world.run_until_over(second);
    assert_eq!(world.state(second), State::Succeeded);

    let bad = world.submit("bad", "fail 1", |_| {});
    let never = world.submit("never", "ok 1", |spec| spec.after = vec!["bad".to_owned()]);
    let after_all = world.submit("clean", "ok 1", |spec| {
        spec.after = vec!["bad:any".to_owned()];
    });
    let last = world.submit("last", "ok 1", |spec| spec.after = vec![never.to_string()]);
    world.run_until_over(after_all);
    assert_eq!(world.state(after_all), State::Succeeded);
    let reason = world.detail(never).summary.reason;
    assert_eq!(reason, format!("its dependency, job {bad} (bad), failed"));
    assert_eq!(world.state(last), State::Failed);
    assert_eq!(world.starts("never") + world.starts("last"), 0);
}

#[test]
fn cancel_kills_running_tasks_and_drops_queued_ones() {
    let mut world = World::new(&[2]);
    let id = world.submit("long", "ok 1000", |spec| spec.count = 4);
    world.run(5);
    assert_eq!(world.jobs.cancel(world.now, "long"), Ok(id));
    // The leader dies before it has killed anything.
    world.dies_after = Some(0);
    world.run_until_over(id);
    assert_eq!(world.state(id), State::Cancelled);
    assert_eq!(world.starts("long"), 2);
    assert_eq!(world.detail(id).summary.tasks.cancelled, 4);
    assert_eq!(
        world.jobs.cancel(world.now, "long"),
        Ok(id),
        "cancelling is idempotent"
    );
    assert!(world.jobs.cancel(world.now, "unknown").is_err());
}

#[test]
fn a_schedule_starts_jobs_once_each_time_and_catches_up_once() {
    let mut world = World::new(&[4]);
    let id = world.submit("tick", "ok 5", |spec| {
        spec.schedule = Some("* * * * *".to_owned());
    });
    assert_eq!(world.state(id), State::Scheduled);
    world.run(181);
    assert_eq!(world.starts("tick"), 3);
    world.elect();
    world.run(60);
    assert_eq!(world.starts("tick"), 4);
    // There was no leader for ten minutes.
    world.now += DurationMs::from_secs(600);
    world.elect();
    world.run(10);
    assert_eq!(world.starts("tick"), 5);
    world.jobs.cancel(world.now, &id.to_string()).unwrap();
    world.run(120);
    assert_eq!(world.starts("tick"), 5);
    assert_eq!(world.state(id), State::Cancelled);
}

#[test]
fn a_schedule_follows_steps_of_the_wall_clock() {
    let mut world = World::new(&[4]);
    world.jobs.set_wall_clock(world.now, world.now);
    let id = world.submit("tick", "ok 5", |spec| {
        spec.schedule = Some("* * * * *".to_owned());
    });
    // The step forward adds one catch-up run; the step back must not stall the schedule.
    for (offset, starts) in [(3_600, 3), (-3_600, 5)] {
        let offset = DurationMs::from_secs(offset);
        world.jobs.set_wall_clock(world.now, world.now + offset);
        world.run(121);
        assert_eq!(world.starts("tick"), starts);
        let wait = world.jobs.jobs[&id].next_start.unwrap() - (world.now + offset);
        assert!((0..=60_000).contains(&wait.0), "{wait}");
    }
}

#[test]
fn scheduled_runs_overlap_only_if_allowed() {
    let mut world = World::new(&[4]);
    let every_minute = |spec: &mut Spec| spec.schedule = Some("* * * * *".to_owned());
    world.submit("slow", "ok 150", every_minute);
    world.submit("pile", "ok 150", |spec| {
        every_minute(spec);
        spec.overlap = Some(true);
    });
    world.run(200);
    assert_eq!((world.starts("slow"), world.starts("pile")), (1, 3));
}

#[test]
fn shortest_first_learns_from_earlier_runs() {
    let mut world = World::new(&[1]);
    for (name, command) in [("slow", "ok 50"), ("quick", "ok 5")] {
        let id = world.submit(name, command, |_| {});
        world.run_until_over(id);
    }
    let order = caprock_jobs::Order::Sjf;
    world.jobs.set_rules(Rules {
        order,
        backfill: false,
    });
    world.submit("blocker", "ok 10", |_| {});
    world.run(3);
    for name in ["slow", "quick"] {
        world.submit(name, "ok 2", |_| {});
    }
    world.elect();
    let declared = world.submit("declared", "ok 1", |spec| {
        spec.duration = Some(Span::secs(1));
    });
    world.run_until_over(declared);
    world.run(60);
    let names = world
        .started
        .iter()
        .map(|(id, _)| id.split('.').next().unwrap());
    let names: Vec<&str> = names.collect();
    assert_eq!(names[3..], ["declared", "quick", "slow"]);
}

#[test]
fn task_on_a_lost_agent_restarts_elsewhere_once() {
    let mut world = World::new(&[1, 1]);
    let id = world.submit("work", "ok 2000", |_| {});
    world.run(5);
    let agent = world.detail(id).runs[0].agent.clone().unwrap().id;
    world.lose(&agent);
    world.run(590);
    assert_eq!(world.starts("work"), 1);
    world.run(20);
    assert_eq!(world.starts("work"), 2);
    // The agent comes back, and its task is still there.
    world.lost.clear();
    world.reconcile();
    world.run(5);
    let live = world.detail(id).runs[0].clone();
    assert_ne!(live.agent.unwrap().id, agent);
    world.run_until_over(id);
    assert_eq!(world.starts("work"), 2);
}

fn service(spec: &mut Spec) {
    spec.service = Some(Service {
        parallel: 1,
        ..Service::default()
    });
}

#[test]
fn a_service_keeps_running_across_failovers() {
    let mut world = World::new(&[4, 4]);
    let id = world.submit("web", "ok 30", |spec| {
        service(spec);
        spec.count = 3;
        spec.backoff = Some(Span::secs(1));
    });
    for _ in 0..20 {
        world.run(17);
        world.elect();
        let tasks = world.detail(id).summary.tasks;
        assert_eq!(tasks.waiting + tasks.running, 3);
    }
    assert!(world.starts("web") > 20, "{}", world.starts("web"));
    assert_eq!(world.jobs.cancel(world.now, "web"), Ok(id));
    world.run_until_over(id);
}

#[test]
fn an_update_replaces_instances_one_by_one_without_downtime() {
    let mut world = World::new(&[8]);
    let id = world.submit("web", "ok 5000", |spec| {
        service(spec);
        spec.count = 3;
    });
    world.run(10);
    let again = world.submit("web", "ok 6000", |spec| {
        service(spec);
        spec.count = 3;
    });
    assert_eq!(again, id, "it keeps its number");
    for second in 0..60 {
        world.run(1);
        if second % 13 == 0 {
            world.elect();
        }
        let running = world
            .detail(id)
            .runs
            .iter()
            .filter(|run| run.started_at.is_some())
            .count();
        assert!(running >= 2, "only {running} run after {second} s");
    }
    let new = world
        .started
        .iter()
        .filter(|(_, command)| command == "ok 6000");
    assert_eq!(new.count(), 3);
    assert_eq!(world.started.len(), 6);
    assert!(
        world.jobs.jobs[&id].fallback.is_none(),
        "the update is complete"
    );
}

#[test]
fn failing_update_is_rolled_back() {
    let mut world = World::new(&[8]);
    let change = |spec: &mut Spec| {
        service(spec);
        (spec.count, spec.backoff) = (2, Some(Span::secs(1)));
    };
    let id = world.submit("web", "ok 5000", change);
    world.run(10);
    world.submit("web", "fail 1", change);
    world.run(100);
    let detail = world.detail(id);
    let expected = "version 2 was rolled back: new instances keep failing: ended with TASK_FAILED";
    assert_eq!(detail.summary.reason, expected);
    assert_eq!(detail.spec.command, "ok 5000");
    assert_eq!(detail.summary.tasks.running, 2);
    let old = world
        .started
        .iter()
        .filter(|(_, command)| command == "ok 5000");
    assert_eq!(old.count(), 2, "the old instances were never touched");
    assert_eq!(world.starts("web"), 5);
}

#[test]
fn a_service_shrinks_and_grows() {
    let mut world = World::new(&[8]);
    for count in [4, 1, 3] {
        let id = world.submit("web", "ok 5000", |spec| {
            service(spec);
            spec.count = count;
        });
        world.run(60);
        assert_eq!(world.detail(id).summary.tasks.running, count as usize);
        world.elect();
    }
}

#[test]
fn a_repeated_submission_counts_once() {
    let mut world = World::new(&[1]);
    let mut spec = Spec::new("a", "ok 1");
    spec.user = "me".to_owned();
    let submission = |key: &str| Submission {
        specs: vec![spec.clone(), spec.clone()],
        principal: None,
        key: key.to_owned(),
    };
    let now = world.now;
    assert_eq!(
        world.jobs.submit(now, submission("k")),
        Ok(vec![JobId(1), JobId(2)])
    );
    world.run(1);
    world.elect();
    assert_eq!(
        world.jobs.submit(now, submission("k")),
        Ok(vec![JobId(1), JobId(2)])
    );
    assert_eq!(
        world.jobs.submit(now, submission("l")),
        Ok(vec![JobId(3), JobId(4)])
    );
}

#[test]
fn removed_framework_continues_with_a_new_id() {
    let mut world = World::new(&[1]);
    assert_eq!(world.jobs.framework_id(), "caprock-jobs-1");
    world.jobs.framework_removed(world.now);
    world.run(1);
    world.elect();
    assert_eq!(world.jobs.framework_id(), "caprock-jobs-2");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    /// Crashes leaders between any two calls. Every job must finish as it would with one leader,
    /// and must start the same number of tasks.
    #[test]
    fn failovers_neither_repeat_nor_lose_tasks(
        jobs in prop::collection::vec((any::<bool>(), 1u32..4, 0u32..3, 1u32..9), 1..12),
        deaths in prop::collection::vec((0usize..12, 1usize..6), 0..25),
    ) {
        let mut world = World::new(&[3, 2]);
        let mut deaths = deaths.into_iter();
        let mut expected = 0;
        let mut ids = Vec::new();
        for (number, (good, count, retries, seconds)) in jobs.into_iter().enumerate() {
            let command = format!("{} {seconds}", if good { "ok" } else { "fail" });
            let id = world.submit(&format!("j{number}"), &command, |spec| {
                (spec.count, spec.retries, spec.backoff) = (count, retries, Some(Span::secs(2)));
            });
            expected += count * if good { 1 } else { retries + 1 };
            ids.push((id, good));
            if let Some((calls, seconds)) = deaths.next() {
                world.dies_after = Some(calls);
                world.run(seconds);
            }
        }
        for (calls, seconds) in deaths {
            world.dies_after = Some(calls);
            world.run(seconds);
        }
        for (id, good) in ids {
            world.run_until_over(id);
            let state = if good { State::Succeeded } else { State::Failed };
            prop_assert_eq!(world.state(id), state);
        }
        prop_assert_eq!(world.started.len(), expected as usize);
    }
}

#[test]
fn jobs_tolerate_clock_skew_between_leaders() {
    let mut world = World::new(&[1]);
    let id = world.submit("bad", "fail 1", |spec| {
        (spec.retries, spec.backoff) = (1, Some(Span::secs(100)));
    });
    world.run(10);
    assert_eq!(world.starts("bad"), 1);
    // The clock of the next leader is a day behind.
    world.now = world.now - DurationMs::from_secs(86_400);
    world.elect();
    world.run(99);
    assert_eq!(world.starts("bad"), 1);
    world.run(5);
    assert_eq!(world.starts("bad"), 2);
    assert_eq!(world.state(id), State::Failed);
}

#[test]
fn records_of_newer_releases_are_left_alone() {
    let records = [("new/1", &b"?"[..]), ("job/1/2/3", b"?")];
    assert!(Jobs::restore(Millis(0), records).is_ok());
    let broken = Jobs::restore(Millis(0), [("job/1", &b"?"[..])]).unwrap_err();
    assert!(
        broken
            .to_string()
            .starts_with("cannot read the job record 'job/1'")
    );
}

#[test]
fn a_service_on_a_lost_agent_runs_elsewhere_and_can_be_cancelled() {
    let mut world = World::new(&[1, 1]);
    let id = world.submit("web", "ok 5000", service);
    world.run(10);
    let agent = world.detail(id).runs[0].agent.clone().unwrap().id;
    world.lose(&agent);
    world.run(70);
    let now = world.detail(id).runs[0].clone();
    assert_eq!((now.state.as_str(), world.starts("web")), ("running", 2));
    world.jobs.cancel(world.now, "web").unwrap();
    world.run(5);
    assert_eq!(world.state(id), State::Cancelled);
    // The agent comes back with an instance that is no longer wanted.
    world.lost.clear();
    world.reconcile();
    world.run(5);
    assert!(world.lives().is_empty(), "{:?}", world.lives());
}
