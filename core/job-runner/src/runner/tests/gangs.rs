//! Gangs start, stop and retry as a whole.

use caprock_jobs::changes::Change;
use caprock_jobs::spec::{Span, Spec};
use caprock_jobs::view::State;
use caprock_jobs::{JobId, Order, Rules};
use caprock_leader::AgentState;
use caprock_model::{DurationMs, Scalar};
use proptest::prelude::*;

use super::world::{World, spec};

fn gang(world: &mut World, name: &str, command: &str, count: u32) -> JobId {
    world.submit(name, command, |spec| {
        (spec.gang, spec.count) = (true, count);
    })
}

fn variable(world: &World, task: usize, name: &str) -> String {
    let info = &world.processes()[task].0;
    let environment = info.command.as_ref().unwrap().environment.as_ref().unwrap();
    let variable = environment.variables.iter().find(|it| it.name == name);
    variable.unwrap().value().to_owned()
}

#[test]
fn tasks_learn_their_rank_and_the_addresses_of_all() {
    let mut world = World::new(&[2, 1]);
    world.submit("mpi", "ok 9", |spec| {
        (spec.gang, spec.count, spec.ports) = (true, 3, 1);
    });
    world.run(1);
    let (mut hosts, mut ports) = (Vec::new(), Vec::new());
    for task in 0..3 {
        assert_eq!(
            variable(&world, task, "CAPROCK_JOB_INDEX"),
            task.to_string()
        );
        hosts.push(world.processes()[task].0.agent_id.value.clone());
        ports.push(variable(&world, task, "PORT0"));
    }
    for task in 0..3 {
        assert_eq!(
            variable(&world, task, "CAPROCK_GANG_HOSTS"),
            hosts.join(",")
        );
        assert_eq!(
            variable(&world, task, "CAPROCK_GANG_PORTS"),
            ports.join(",")
        );
    }
}

#[test]
fn gang_names_lost_after_while_it_waits_for_a_silent_agent() {
    let mut world = World::new(&[1, 1]);
    let id = gang(&mut world, "mpi", "ok 9000", 2);
    world.run(2);
    assert_eq!(world.reason(id), "");
    let (agent, now) = (world.processes()[1].0.agent_id.value.clone(), world.now);
    world.agent(&agent).silent_since = Some(now);
    world.run(2);
    let expected = "no contact with the agent of task 1; the gang waits for it for up to 10m, \
                    which 'lost_after' sets; if the machine is dead, 'caprock job retry 1 --index \
                    1' continues elsewhere";
    assert_eq!(world.reason(id), expected);
}

/// Two jobs that each needed all nodes got half of them (volcano-sh/volcano#3373).
#[test]
fn two_gangs_that_each_need_the_cluster_run_in_turn() {
    let mut world = World::new(&[2, 2, 2]);
    let ids = ["one", "two"].map(|name| gang(&mut world, name, "ok 9", 6));
    world.run(4);
    assert_eq!([world.starts("one"), world.starts("two")], [6, 0]);
    let reason = "the gang needs room for 6 tasks at once, and the agents have room for 0";
    assert_eq!(world.reason(ids[1]), reason);
    world.run(30);
    assert_eq!(ids.map(|id| world.state(id)), [State::Succeeded; 2]);
    assert_eq!(world.started.len(), 12);
}

/// Small jobs kept taking what a large one waited for (volcano-sh/volcano#748).
#[test]
fn small_jobs_do_not_starve_a_gang() {
    for backfill in [false, true] {
        let mut world = World::new(&[2, 2]);
        let order = Order::Fcfs;
        world.jobs.set_rules(Rules { order, backfill });
        world.submit("early", "ok 20", |_| {});
        world.run(1);
        gang(&mut world, "large", "ok 5", 4);
        world.submit("small", "ok 7", |spec| spec.count = 100);
        world.run(22);
        assert_eq!([world.starts("large"), world.starts("small")], [4, 0]);
    }
}

/// A job beyond its quota blocked those that would have fit (volcano-sh/volcano#2534).
#[test]
fn gang_that_can_never_start_says_why_and_blocks_nothing() {
    let mut world = World::new(&[2, 2]);
    world.limits.insert("cpus".into(), Scalar::from_f64(2.0));
    let (large, limited) = (
        gang(&mut world, "a", "ok 1", 5),
        gang(&mut world, "b", "ok 1", 3),
    );
    let apart = world.submit("c", "ok 1", |spec| {
        (spec.gang, spec.count, spec.one_per_agent, spec.cpus) = (true, 3, true, 0.1);
    });
    let small = world.submit("small", "ok 1", |_| {});
    world.run(5);
    assert_eq!(
        (world.state(small), world.started.len()),
        (State::Succeeded, 1)
    );
    assert!(
        world
            .reason(large)
            .ends_with("room for 4 even without other batch tasks")
    );
    assert!(
        world
            .reason(limited)
            .ends_with("limits cpus to 2: 0 in use, 3 needed")
    );
    assert!(
        world
            .reason(apart)
            .ends_with("room for 2 even without other batch tasks")
    );
}

#[test]
fn gang_takes_the_offer_that_a_framework_keeps_for_too_long() {
    let mut world = World::new(&[1]);
    // With this task, the jobs have a higher share than the framework, whose offer therefore stays.
    world.submit("long", "ok 9000", |_| {});
    world.run(2);
    let idle = ["a2", "a3"].map(|id| (id.to_owned(), super::world::host(2)));
    world.agents.extend(idle);
    world.withheld.insert("a2".to_owned());
    let id = gang(&mut world, "mpi", "ok 5", 4);
    let small = world.submit("small", "ok 1", |_| {});
    world.run(4);
    // The gang has booked the idle agents, and the small job the one that is busy.
    assert_eq!((world.state(small), world.booked.len()), (State::Queued, 3));
    assert!(
        world
            .reason(id)
            .contains("offered to a framework in role 'other'")
    );
    world.run(15);
    assert_eq!((world.starts("mpi"), world.withheld.len()), (0, 1));
    world.run(3);
    assert_eq!((world.starts("mpi"), world.withheld.len()), (4, 0));
    world.run_until_over(small);
}

#[test]
fn gang_avoids_an_agent_on_which_any_of_its_tasks_has_failed() {
    let mut world = World::new(&[1; 6]);
    world.submit("mpi", "ok 100", |spec| {
        (spec.gang, spec.count, spec.retries) = (true, 4, 1);
    });
    world.run(2);
    assert_eq!(world.places("mpi"), ["a1", "a2", "a3", "a4"]);
    world.crash("mpi.1.0.1");
    world.run(5);
    world.elect();
    world.run(10);
    assert_eq!(world.places("mpi"), ["a2", "a3", "a4", "a5"]);
}

#[test]
fn gang_keeps_its_room_during_its_backoff() {
    for (role, backfill) in [(None, false), (None, true), (Some("other"), false)] {
        let mut world = World::new(&[2, 2]);
        let order = Order::Fcfs;
        world.jobs.set_rules(Rules { order, backfill });
        world.stop_time = DurationMs::from_secs(3);
        world.submit("mpi", "ok 100", |spec| {
            (spec.gang, spec.count, spec.retries) = (true, 4, 1);
        });
        world.run(2);
        world.submit("later", "ok 100", |spec| {
            spec.role = role.map(str::to_owned);
        });
        world.crash("mpi.1.3.1");
        world.run(6);
        assert_eq!(world.booked, ["a1", "a2"]);
        world.run(6);
        assert_eq!([world.starts("mpi"), world.starts("later")], [8, 0]);
        assert!(world.booked.is_empty());
    }
}

#[test]
fn stopped_gang_does_not_wait_long_for_a_task_on_a_silent_agent() {
    let mut world = World::new(&[1, 1, 1]);
    let id = gang(&mut world, "mpi", "ok 900", 2);
    world.run(3);
    world.agent("a1").silent_since = Some(world.now);
    world.run(60);
    assert_eq!(
        world.starts("mpi"),
        2,
        "a gang that is running may be intact"
    );
    world.crash("mpi.1.1.1");
    world.run(4);
    assert_eq!((world.starts("mpi"), world.state(id)), (4, State::Running));
}

#[test]
fn failure_beside_a_task_that_an_operator_kills_uses_no_retry() {
    let mut world = World::new(&[2]);
    let id = gang(&mut world, "mpi", "ok 900", 2);
    world.run(3);
    world.jobs.note_kill("mpi.1.0.1");
    world.crash("mpi.1.1.1");
    world.run(1);
    assert!(world.reason(id).contains("a task of the gang was killed"));
    world.crash("mpi.1.0.1");
    world.run(4);
    assert_eq!((world.starts("mpi"), world.state(id)), (4, State::Running));
}

#[test]
fn evicted_gang_whose_tasks_all_finish_in_time_is_not_repeated() {
    let mut world = World::new(&[2]);
    world.stop_time = DurationMs::from_secs(30);
    let id = world.submit("mpi", "ok 900", |spec| {
        (spec.gang, spec.count, spec.preemptible) = (true, 2, true);
    });
    world.run(2);
    world.finish("mpi.1.0.1");
    world.run(1);
    world.submit("urgent", "ok 1", |spec| {
        (spec.cpus, spec.priority) = (2.0, 1);
    });
    world.run(1);
    world.finish("mpi.1.1.1");
    world.run(5);
    assert_eq!(
        (world.starts("mpi"), world.state(id)),
        (2, State::Succeeded)
    );
}

#[test]
fn small_jobs_of_another_role_do_not_starve_a_gang() {
    let mut world = World::new(&[2, 2]);
    for seconds in 3..7 {
        world.submit(
            &format!("small{seconds}"),
            &format!("ok {seconds}"),
            |spec| {
                (spec.count, spec.max_running) = (100, 1);
            },
        );
    }
    world.run(2);
    world.submit("mpi", "ok 5", |spec| {
        (spec.gang, spec.count, spec.role) = (true, 4, Some("training".to_owned()));
    });
    world.run(10);
    assert_eq!(world.starts("mpi"), 4);
}

#[test]
fn gang_keeps_its_room_from_another_role_through_a_failover() {
    let mut world = World::new(&[4]);
    let limit = Some(Span::secs(200));
    world.submit("early", "ok 40", |it| it.time_limit = limit);
    world.run(1);
    world.submit("mpi", "ok 100", |it| (it.gang, it.count) = (true, 4));
    world.run(1);
    world.submit("long", "ok 900", |it| it.role = Some("other".to_owned()));
    world.run(2);
    world.elect();
    world.run(45);
    assert_eq!((world.starts("mpi"), world.starts("long")), (4, 0));
}

#[test]
fn room_held_for_a_gang_is_used_by_work_that_does_not_delay_it() {
    let mut world = World::new(&[2, 2, 2]);
    let (order, backfill) = (Order::Fcfs, true);
    world.jobs.set_rules(Rules { order, backfill });
    world.submit("long", "ok 60", |spec| spec.duration = Some(Span::secs(60)));
    world.run(1);
    world.submit("mpi", "ok 9", |spec| {
        (spec.gang, spec.count, spec.cpus) = (true, 3, 2.0);
    });
    world.submit("unknown", "ok 90", |_| {});
    world.submit("short", "ok 5", |spec| {
        spec.time_limit = Some(Span::secs(20));
    });
    world.submit("spot", "ok 900", |spec| {
        (spec.preemptible, spec.priority) = (true, -1);
    });
    world.run(2);
    assert_eq!(
        ["unknown", "short", "spot"].map(|it| world.starts(it)),
        [0, 1, 1]
    );
    world.run(62);
    assert_eq!(world.starts("mpi"), 3);
}

#[test]
fn failure_repeats_every_task_and_uses_one_retry_of_the_gang() {
    let mut world = World::new(&[4]);
    world.stop_time = DurationMs::from_secs(3);
    let id = world.submit("mpi", "ok 100", |spec| {
        (spec.gang, spec.count, spec.retries) = (true, 4, 1);
        spec.backoff = Some(Span::secs(1));
    });
    world.run(3);
    world.finish("mpi.1.0.1");
    world.run(1);
    world.crash("mpi.1.1.1");
    world.crash("mpi.1.2.1");
    world.run(1);
    let reason = "the gang was stopped: task 1: ended with TASK_FAILED";
    assert_eq!(
        world.reason(id),
        format!("{reason}; waiting for its tasks to exit")
    );
    world.elect();
    world.run(5);
    assert_eq!(
        world.lives(),
        ["mpi.1.0.2", "mpi.1.1.2", "mpi.1.2.2", "mpi.1.3.2"]
    );
    assert!(matches!(&world.changes[..], [Change::Evicted { reason: it, .. }] if it == reason));
    world.crash("mpi.1.3.2");
    world.run_until_over(id);
    assert_eq!(world.reason(id), "task 3: ended with TASK_FAILED");
    assert_eq!((world.state(id), world.started.len()), (State::Failed, 8));
    assert!(world.lives().is_empty() && !world.jobs.is_busy());
}

/// A gang stayed below its size after a node was drained (volcano-sh/volcano#5805).
#[test]
fn gang_restarts_without_a_retry_when_an_agent_leaves() {
    let mut world = World::new(&[1, 1, 1]);
    let id = gang(&mut world, "mpi", "ok 20", 2);
    world.run(3);
    world.agent("a1").state = AgentState::Draining;
    world.run(1);
    world.crash("mpi.1.1.1");
    world.run(6);
    assert_eq!(world.places("mpi"), ["a2", "a3"]);
    world.run_until_over(id);
    assert_eq!(world.state(id), State::Succeeded);
}

#[test]
fn failure_of_a_gang_counts_while_a_drain_only_waits_for_it() {
    let mut world = World::new(&[1, 1, 1]);
    let id = gang(&mut world, "mpi", "ok 20", 2);
    world.run(3);
    world.agent("a1").state = AgentState::Draining;
    world.agent("a1").is_drain_postponed = true;
    world.run(1);
    world.crash("mpi.1.1.1");
    world.run_until_over(id);
    assert_eq!((world.state(id), world.starts("mpi")), (State::Failed, 2));
}

#[test]
fn gang_that_a_failover_has_split_is_stopped_and_launched_again() {
    let mut world = World::new(&[1, 1, 1]);
    let id = gang(&mut world, "mpi", "ok 20", 3);
    world.dies_after = Some(2);
    world.run(1);
    assert_eq!(world.starts("mpi"), 2);
    world.run(4);
    assert_eq!(world.lives(), ["mpi.1.0.2", "mpi.1.1.2", "mpi.1.2.2"]);
    world.run_until_over(id);
    assert_eq!(world.state(id), State::Succeeded);
}

#[test]
fn dry_run_places_a_whole_gang_or_nothing() {
    let world = World::new(&[2, 2]);
    for (count, expected) in [(4, (2, 0)), (5, (0, 5))] {
        let job = Spec {
            gang: true,
            count,
            ..spec("mpi", "ok 1")
        };
        let dry_runs = world.jobs.clone().dry_run(world.now, vec![job]).unwrap();
        assert_eq!((dry_runs[0].starts.len(), dry_runs[0].unplaced), expected);
    }
}

#[test]
fn invalid_gangs_are_rejected() {
    type Edit = fn(&mut Spec);
    let cases: [(Edit, &str); 4] = [
        (super::service, "gang: it cannot be combined with 'service'"),
        (
            |spec| spec.max_running = 1,
            "gang: it cannot be combined with 'max_running'",
        ),
        (
            |spec| spec.count = 501,
            "count: a gang can have up to 500 tasks",
        ),
        (
            |spec| (spec.count, spec.command) = (500, "x".repeat(9_000)),
            "more than 8388",
        ),
    ];
    for (edit, expected) in cases {
        let mut job = Spec {
            gang: true,
            ..spec("mpi", "ok 1")
        };
        edit(&mut job);
        let text = caprock_jobs::check(&job).unwrap_err().to_string();
        assert!(text.contains(expected), "{text}");
    }
}

proptest! {
    /// Tasks that have not been killed always form whole gangs, and every gang finishes.
    #[test]
    fn no_gang_runs_in_part_through_crashes_and_failovers(
        sizes in prop::collection::vec(1u32..7, 1..4),
        faults in prop::collection::vec((0usize..8, 0usize..6), 0..30),
    ) {
        let mut world = World::new(&[2, 2, 2]);
        world.stop_time = DurationMs::from_secs(2);
        let mut ids = Vec::new();
        for (number, count) in sizes.iter().enumerate() {
            ids.push(world.submit(&format!("g{number}"), "ok 12", |spec| {
                (spec.gang, spec.count, spec.retries) = (true, *count, 100);
                spec.backoff = Some(Span(DurationMs::ZERO));
            }));
        }
        for (fault, choice) in faults {
            match (fault, world.lives().get(choice).map(|id| (*id).clone())) {
                (0, Some(task)) => world.crash(&task),
                (1, _) => world.elect(),
                (2 | 3, _) => world.dies_after = Some(choice),
                _ => {}
            }
            world.run(1);
            for (number, count) in sizes.iter().enumerate() {
                let tasks = world.processes().into_iter();
                let kept = tasks.filter(|(it, killed)| it.name == format!("g{number}") && !killed);
                let done = world.detail(ids[number]).summary.tasks.succeeded;
                let present = kept.count() + done;
                prop_assert!([0, *count as usize].contains(&present), "{:?}", world.lives());
            }
        }
        world.dies_after = None;
        world.run(100);
        for id in ids {
            prop_assert_eq!(world.state(id), State::Succeeded, "{:?}", world.detail(id));
        }
    }
}
