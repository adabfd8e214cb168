//! Waiting jobs book room from a predicted time, and whatever does not delay them may start.

mod successors;

use caprock_jobs::spec::{Port, Span, Spec};
use caprock_jobs::view::State;
use caprock_jobs::{JobId, Order, Rules};
use caprock_leader::Window;
use caprock_model::{DurationMs, Millis, Resources, Scalar};

use super::world::{World, spec};
use crate::runner::{Obstacle, Outlook};

fn limited(world: &mut World, name: &str, seconds: i64, change: impl FnOnce(&mut Spec)) -> JobId {
    world.submit(name, &format!("ok {seconds}"), |spec| {
        spec.time_limit = Some(Span::secs(seconds));
        change(spec);
    })
}

fn outlook(world: &World, id: JobId) -> Outlook {
    world.jobs.outlooks().remove(&id).unwrap()
}

fn after(time: Millis, seconds: i64) -> Millis {
    time + DurationMs::from_secs(seconds)
}

fn on(agent: &str) -> Vec<String> {
    vec![format!("hostname == {agent}")]
}

fn strict(world: &mut World) {
    let (order, backfill) = (Order::Fcfs, false);
    world.jobs.set_rules(Rules { order, backfill });
}

#[test]
fn outlook_has_the_position_the_start_and_the_job_in_the_way() {
    let mut world = World::new(&[2]);
    let running = limited(&mut world, "running", 100, |_| {});
    world.run(1);
    let launched_at = world.now;
    let small = limited(&mut world, "small", 200, |_| {});
    let large = limited(&mut world, "large", 50, |spec| {
        (spec.cpus, spec.priority) = (2.0, 1);
    });
    world.run(5);
    // A task may take a second to start, and has a grace period of three.
    let expected = Outlook {
        position: 1,
        expected_start: Some(after(launched_at, 104)),
        is_first: true,
        obstacle: Some(Obstacle::Running(running)),
    };
    assert_eq!(outlook(&world, large), expected);
    let expected = Outlook {
        position: 2,
        expected_start: Some(after(launched_at, 158)),
        is_first: false,
        obstacle: Some(Obstacle::Ahead(large)),
    };
    assert_eq!(outlook(&world, small), expected);
    assert_eq!(
        world.reason(small),
        "the free resources are booked for job 3"
    );
}

#[test]
fn first_job_of_a_cluster_waits_for_no_other() {
    let mut world = World::new(&[2]);
    let id = world.submit("first", "ok 1", |_| {});
    assert_eq!(world.reason(id), "waiting to be placed");
}

#[test]
fn large_job_books_the_agent_that_has_room_first() {
    for is_strict in [false, true] {
        let mut world = World::new(&[4, 4]);
        if is_strict {
            strict(&mut world);
        }
        limited(&mut world, "day", 86_400, |spec| {
            spec.constraints = on("a1");
        });
        for seconds in 5..9 {
            limited(&mut world, "stream", seconds, |spec| {
                (spec.count, spec.max_running, spec.constraints) = (100, 1, on("a2"));
                spec.role = Some("ci".to_owned());
            });
        }
        world.run(3);
        limited(&mut world, "whole", 100, |spec| spec.cpus = 4.0);
        world.run(14);
        assert_eq!(world.places("whole"), ["a2"]);
    }
}

#[test]
fn job_behind_one_that_waits_for_days_books_room_too() {
    let mut world = World::new(&[1, 3]);
    limited(&mut world, "day", 86_400, |spec| {
        spec.constraints = on("a1");
    });
    for seconds in 5..8 {
        world.submit(&format!("s{seconds}"), &format!("ok {seconds}"), |spec| {
            (spec.count, spec.max_running, spec.priority) = (100, 1, -1);
        });
    }
    world.run(3);
    limited(&mut world, "next", 100, |spec| spec.constraints = on("a1"));
    limited(&mut world, "whole", 100, |spec| spec.cpus = 3.0);
    world.run(14);
    assert_eq!(world.starts("whole"), 1);
}

#[test]
fn tasks_that_exceed_their_estimates_do_not_starve_a_large_job() {
    let mut world = World::new(&[3, 3]);
    for seconds in 20..26 {
        world.submit("stream", &format!("ok {seconds}"), |spec| {
            (spec.count, spec.max_running, spec.priority) = (100, 1, -1);
            spec.duration = Some(Span::secs(5));
        });
        world.run(3);
    }
    world.submit("whole", "ok 100", |spec| spec.cpus = 3.0);
    world.run(90);
    assert_eq!(world.starts("whole"), 1);
}

#[test]
fn only_jobs_that_state_their_length_pass_one_that_waits_for_a_task_without_a_limit() {
    let mut world = World::new(&[4, 4]);
    world.submit("notebook", "ok 900", |_| {});
    world.run(1);
    let gang = limited(&mut world, "gang", 60, |spec| {
        (spec.gang, spec.count, spec.cpus) = (true, 2, 4.0);
    });
    world.submit("endless", "ok 900", |_| {});
    limited(&mut world, "tests", 10, |spec| {
        spec.role = Some("ci".to_owned());
    });
    world.submit("declared", "ok 10", |spec| {
        spec.duration = Some(Span::secs(20));
    });
    world.run(2);
    assert_eq!(
        ["endless", "tests", "declared"].map(|it| world.starts(it)),
        [0, 1, 1]
    );
    assert_eq!(outlook(&world, gang).expected_start, None);
}

#[test]
fn other_roles_pass_a_gang_that_waits_for_a_task_without_an_end_but_only_once() {
    let mut world = World::new(&[4, 4]);
    world.submit("notebook", "ok 100", |spec| spec.cpus = 0.1);
    world.run(1);
    world.submit("gang", "ok 900", |spec| {
        (spec.gang, spec.count, spec.cpus) = (true, 2, 4.0);
    });
    world.run(2);
    world.submit("report", "ok 30", |spec| {
        (spec.count, spec.role) = (100, Some("shop".to_owned()));
    });
    world.run(2);
    assert_eq!(world.starts("report"), 7);
    world.run(130);
    assert_eq!(world.starts("gang"), 2);
}

#[test]
fn roles_with_equal_shares_take_turns_when_tasks_end_together() {
    let mut world = World::new(&[4, 4]);
    let roles = ["a", "b", "c"];
    for role in roles {
        limited(&mut world, role, 5, |spec| {
            (spec.count, spec.cpus, spec.role) = (100, 4.0, Some(role.to_owned()));
        });
    }
    world.run(180);
    let starts = roles.map(|it| world.starts(it));
    let (least, most) = (starts.iter().min().unwrap(), starts.iter().max().unwrap());
    assert!(*least >= 15 && most - least <= 1, "{starts:?}");
}

#[test]
fn no_start_is_announced_that_a_lower_share_keeps_moving_back() {
    let mut world = World::new(&[8]);
    limited(&mut world, "long", 9_000, |spec| spec.cpus = 5.0);
    limited(&mut world, "stream", 6, |spec| {
        (spec.count, spec.role) = (500, Some("lab".to_owned()));
    });
    world.run(2);
    let next = limited(&mut world, "next", 60, |_| {});
    for _ in 0..30 {
        world.run(1);
        assert_eq!(outlook(&world, next).expected_start, None);
    }
    assert_eq!(world.starts("next"), 0);
    world.jobs.cancel(world.now, "stream").unwrap();
    assert!(outlook(&world, next).expected_start.is_some());
}

#[test]
fn job_that_waits_for_a_gpu_or_a_port_leaves_the_other_resources() {
    let changes: [fn(&mut Spec); 2] = [
        |spec| spec.gpus = 1,
        |spec| spec.named_ports = [("http".into(), Port::Fixed(105))].into(),
    ];
    for change in changes {
        let mut world = World::new(&[8]);
        world.agent("a1").total += Resources::parse("gpus:1", "*").unwrap();
        limited(&mut world, "holder", 30, change);
        world.run(1);
        limited(&mut world, "next", 30, |spec| {
            change(spec);
            spec.cpus = 3.0;
        });
        world.submit("plain", "ok 900", |spec| spec.count = 7);
        world.run(32);
        assert_eq!([world.starts("next"), world.starts("plain")], [1, 5]);
    }
}

#[test]
fn gang_in_a_long_backoff_books_nothing() {
    for is_strict in [false, true] {
        let mut world = World::new(&[2, 2]);
        if is_strict {
            strict(&mut world);
        }
        world.submit("typo", "fail 1", |spec| {
            (spec.gang, spec.count, spec.retries) = (true, 4, 5);
            spec.backoff = Some(Span::secs(600));
        });
        world.run(6);
        let id = world.submit("mine", "ok 1", |_| {});
        world.run(5);
        assert_eq!((world.state(id), world.booked.len()), (State::Succeeded, 0));
    }
}

#[test]
fn gang_at_its_limit_keeps_nothing_from_other_roles() {
    let mut world = World::new(&[4, 4]);
    world.limits.insert("cpus".into(), Scalar::from_units(8));
    limited(&mut world, "long", 100, |_| {});
    world.run(1);
    let gang = world.submit("gang", "ok 9", |spec| (spec.gang, spec.count) = (true, 8));
    limited(&mut world, "own", 900, |_| {});
    limited(&mut world, "brief", 10, |_| {});
    let limit = Obstacle::Limit("jobs".into());
    assert_eq!(outlook(&world, gang).obstacle, Some(limit));
    let other = world.submit("other", "ok 900", |spec| {
        spec.role = Some("vision".to_owned());
    });
    world.run(2);
    assert_eq!(
        ["own", "brief", "other"].map(|it| world.starts(it)),
        [0, 1, 1]
    );
    assert_eq!(
        outlook(&world, gang).obstacle,
        Some(Obstacle::Running(other))
    );
}

#[test]
fn later_jobs_of_a_role_leave_an_agent_to_the_job_that_waits_for_its_limit() {
    for (role, starts) in [(None, 1), (Some("vision"), 2)] {
        let mut world = World::new(&[4, 4]);
        world.limits.insert("cpus".into(), Scalar::from_units(8));
        limited(&mut world, "first", 100, |it| {
            (it.cpus, it.count) = (3.0, 2);
        });
        world.run(1);
        let announced = Some(after(world.now, 104));
        let urgent = limited(&mut world, "urgent", 10, |it| {
            (it.cpus, it.priority) = (4.0, 10);
        });
        world.run(1);
        assert_eq!(outlook(&world, urgent).expected_start, announced);
        limited(&mut world, "later", 9_000, |it| {
            (it.count, it.role) = (2, role.map(str::to_owned));
        });
        world.run(2);
        assert_eq!(world.starts("later"), starts, "{role:?}");
        world.run(104);
        assert_eq!(world.starts("urgent"), usize::from(role.is_none()));
    }
}

#[test]
fn job_at_its_limit_is_not_expected_before_an_agent_has_room() {
    let mut world = World::new(&[4]);
    world.limits.insert("cpus".into(), Scalar::from_units(4));
    limited(&mut world, "own", 10, |it| it.cpus = 2.0);
    let other = limited(&mut world, "other", 1_000, |it| {
        (it.cpus, it.role) = (2.0, Some("vision".to_owned()));
    });
    world.run(2);
    let large = limited(&mut world, "large", 10, |it| it.cpus = 4.0);
    world.run(1);
    let while_limited = outlook(&world, large);
    assert_eq!(while_limited.obstacle, Some(Obstacle::Running(other)));
    world.run(20);
    let expected_start = outlook(&world, large).expected_start;
    assert!(expected_start > Some(after(world.now, 900)));
    assert_eq!(while_limited.expected_start, expected_start);
}

#[test]
fn jobs_at_their_limit_are_expected_in_turn_also_after_one_that_passes() {
    let mut world = World::new(&[8]);
    world.limits.insert("cpus".into(), Scalar::from_units(2));
    limited(&mut world, "running", 100, |_| {});
    world.run(1);
    let launched_at = world.now;
    let large = |world: &mut World, name| limited(world, name, 50, |spec| spec.cpus = 2.0);
    let first = large(&mut world, "first");
    limited(&mut world, "brief", 10, |_| {});
    let waiting = [
        first,
        large(&mut world, "second"),
        large(&mut world, "third"),
    ];
    assert_eq!(
        waiting.map(|id| outlook(&world, id).expected_start),
        [104, 158, 212].map(|seconds| Some(after(launched_at, seconds)))
    );
}

#[test]
fn preemptible_job_that_has_passed_does_not_move_the_booking() {
    let mut world = World::new(&[3]);
    limited(&mut world, "first", 30, |_| {});
    world.run(1);
    limited(&mut world, "whole", 30, |spec| {
        (spec.cpus, spec.priority) = (3.0, 1);
    });
    limited(&mut world, "spot", 9_000, |spec| spec.preemptible = true);
    world.run(2);
    limited(&mut world, "later", 900, |_| {});
    world.run(33);
    assert_eq!(
        ["spot", "later", "whole"].map(|it| world.starts(it)),
        [1, 0, 1]
    );
}

#[test]
fn maintenance_window_is_an_entry_of_the_plan() {
    let mut world = World::new(&[4]);
    let (start, end) = (after(world.now, 100), after(world.now, 200));
    world.agent("a1").maintenance = Some(Window {
        start,
        end: Some(end),
    });
    let long = limited(&mut world, "long", 150, |_| {});
    limited(&mut world, "short", 50, |_| {});
    world.submit("open", "ok 5", |_| {});
    world.run(2);
    assert_eq!(
        ["long", "short", "open"].map(|it| world.starts(it)),
        [0, 1, 1]
    );
    assert_eq!(
        world.reason(long),
        "it would not finish before the maintenance of a1"
    );
    assert_eq!(outlook(&world, long).expected_start, Some(end));
    world.run(198);
    assert_eq!(world.starts("long"), 1);
}

#[test]
fn work_without_a_length_prefers_agents_without_maintenance() {
    let mut world = World::new(&[4, 4]);
    let start = after(world.now, 100);
    world.agent("a1").maintenance = Some(Window { start, end: None });
    world.submit("open", "ok 900", |_| {});
    world.run(2);
    assert_eq!(world.places("open"), ["a2"]);
}

#[test]
fn durations_are_not_learnt_across_owners_or_from_default_names() {
    let mut world = World::new(&[8]);
    let job = |name: &str, user: &str, team: Option<&str>| Spec {
        user: user.to_owned(),
        team: team.map(str::to_owned),
        ..spec(name, "ok 3")
    };
    let earlier = [
        job("build", "a/b", None),
        job("ok", "ann", None),
        job("test", "ann", Some("shop")),
    ];
    world.submit_all(earlier.to_vec()).unwrap();
    world.run(8);
    world.elect();
    for (later, is_known) in [
        (job("build", "a/b", None), true),
        (job("build", "ben", None), false),
        (job("ok", "ann", None), false),
        (job("test", "ben", Some("shop")), true),
        (job("test", "ann", Some("blog")), false),
    ] {
        let id = world.submit_all(vec![later.clone()]).unwrap()[0];
        assert_eq!(
            world.jobs.queue.expected(&world.jobs.jobs[&id]).is_some(),
            is_known,
            "{later:?}"
        );
    }
}

#[test]
fn time_limit_goes_before_any_estimate() {
    let mut world = World::new(&[2]);
    let earlier = world.submit("train", "ok 2", |_| {});
    world.run_until_over(earlier);
    limited(&mut world, "first", 100, |_| {});
    world.run(1);
    limited(&mut world, "whole", 100, |spec| spec.cpus = 2.0);
    limited(&mut world, "train", 36_000, |_| {});
    world.run(2);
    assert_eq!(world.starts("train"), 1);
}
