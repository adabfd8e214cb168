//! A single writer runs once: only the report of its agent, an operator or an explicit `lost_after`
//! lets its successor start.

use caprock_jobs::JobId;
use caprock_jobs::spec::{Span, Spec};
use caprock_jobs::view::State;
use caprock_model::Millis;

use super::rollouts::{deploy, web};
use super::world::{World, host, spec};
use crate::runner::Action;

/// Longer than every default timeout.
const LONG: usize = 700;

fn ledger() -> Spec {
    let mut spec = web("ok 90000", 1);
    spec.service.as_mut().unwrap().stop_first = true;
    spec
}

fn migration() -> Spec {
    Spec {
        overlap: Some(false),
        ..spec("web", "ok 90000")
    }
}

/// Starts a job on `a1`, adds an idle agent, and lets `a1` fall silent.
fn cut_off(spec: Spec) -> (World, JobId) {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, spec);
    world.agents.insert("a2".into(), host(8));
    world.agent("a1").silent_since = Some(world.now);
    world.run(5);
    (world, id)
}

fn reconnect(world: &mut World) {
    world.agent("a1").silent_since = None;
    world.lost.clear();
    world.reconcile();
}

/// Runs for some time, during which there is never more than one task.
fn run_alone(world: &mut World, seconds: usize) {
    for _ in 0..seconds {
        world.run(1);
        let tasks = world.lives();
        assert!(tasks.len() <= 1, "a single writer runs twice: {tasks:?}");
    }
}

/// Lets the agent stay silent, then become unreachable, and then be missed by a new leader.
fn wait_in_vain(world: &mut World) {
    run_alone(world, LONG);
    world.lose("a1");
    run_alone(world, LONG);
    world.elect();
    run_alone(world, LONG);
}

#[test]
fn single_writer_waits_until_its_agent_returns_or_is_gone() {
    for spec in [ledger(), migration()] {
        let (mut world, id) = cut_off(spec);
        wait_in_vain(&mut world);
        let reason = world.reason(id);
        assert!(reason.contains("'caprock agent gone a1'"), "{reason}");
        let troubled = world.jobs.services_and_failures(Millis(0));
        assert_eq!(troubled[0].awaited_agent.as_deref(), Some("a1"));

        let mut repaired = world.clone();
        reconnect(&mut repaired);
        run_alone(&mut repaired, 30);
        assert_eq!(repaired.lives(), ["web.1.0.1"]);
        assert_eq!(repaired.detail(id).summary.awaited_agent, None);

        world.remove("a1");
        run_alone(&mut world, 30);
        assert_eq!(world.places("web"), ["a2"]);
    }
}

#[test]
fn changes_of_a_service_wait_for_the_exit_on_a_silent_agent() {
    let changes: [fn(&mut World, JobId); 5] = [
        |world, _| {
            let command = "ok 90001".to_owned();
            let update = Spec {
                command,
                ..ledger()
            };
            world.submit_all(vec![update]).unwrap();
        },
        |world, id| {
            world.act(id, Action::Restart).unwrap();
        },
        |world, id| {
            world.act(id, Action::Scale(0)).unwrap();
            world.run(5);
            world.act(id, Action::Scale(1)).unwrap();
        },
        |world, id| {
            world.act(id, Action::Scale(0)).unwrap();
            world.run(5);
            world.lose("a1");
            world.elect();
            world.run(5);
            world.act(id, Action::Scale(1)).unwrap();
        },
        |world, id| {
            world.jobs.cancel_id(world.now, id, false);
            world.submit_all(vec![ledger()]).unwrap();
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let (mut world, id) = cut_off(ledger());
        change(&mut world, id);
        wait_in_vain(&mut world);
        reconnect(&mut world);
        run_alone(&mut world, 90);
        let state = (world.starts("web"), world.serving("web").len());
        assert_eq!(state, (2, 1), "change {number}");
    }
}

#[test]
fn submission_that_ends_the_wait_warns_of_a_second_copy() {
    let (world, _) = cut_off(ledger());
    let warning = |spec| world.jobs.jobs.warning(&[spec], &world.jobs.teams);
    assert_eq!(warning(ledger()), None);
    let lost_after = Some(Span::secs(10));
    let limited = Spec {
        lost_after,
        ..ledger()
    };
    for spec in [limited, web("ok 90000", 1)] {
        assert!(warning(spec).unwrap().contains("a second copy"));
    }
}

#[test]
fn unfinished_update_without_stop_first_does_not_repeat_the_previous_version() {
    let (mut world, _) = cut_off(ledger());
    world.submit_all(vec![web("sick 90000", 1)]).unwrap();
    world.run(LONG);
    let old = world.started.iter().filter(|it| it.1 == "ok 90000");
    assert_eq!(old.count(), 1, "{:?}", world.started);
}

#[test]
fn cancelled_batch_job_holds_up_its_successor_until_it_has_exited() {
    let (mut world, first) = cut_off(migration());
    world.jobs.cancel_id(world.now, first, false);
    let second = world.submit_all(vec![migration()]).unwrap()[0];
    wait_in_vain(&mut world);
    assert_eq!(world.state(first), State::Cancelling);
    assert!(world.reason(first).contains("agent gone"));
    reconnect(&mut world);
    run_alone(&mut world, 5);
    let states = [first, second].map(|id| world.state(id));
    assert_eq!(states, [State::Cancelled, State::Running]);
}

#[test]
fn cancellation_waits_for_a_task_that_a_new_leader_does_not_know_yet() {
    for spec in [ledger(), migration()] {
        let (mut world, id) = cut_off(spec.clone());
        world.restore();
        world.jobs.cancel_id(world.now, id, false);
        world.apply_effects();
        world.elect();
        world.submit_all(vec![spec]).unwrap();
        run_alone(&mut world, 30);
        reconnect(&mut world);
        run_alone(&mut world, 30);
        assert_eq!(world.state(id), State::Cancelled);
        assert_eq!(world.starts("web"), 2);
    }
}

#[test]
fn stopped_gang_waits_for_its_task_on_a_silent_agent() {
    let mut world = World::new(&[1, 1]);
    let gang = Spec {
        gang: true,
        count: 2,
        ..migration()
    };
    deploy(&mut world, gang);
    world.agents.insert("a3".into(), host(8));
    let silent = world.processes()[1].0.agent_id.value.clone();
    world.agent(&silent).silent_since = Some(world.now);
    world.run(1);
    world.crash("web.1.0.1");
    world.run(LONG);
    assert_eq!(world.lives(), ["web.1.1.1"]);
    world.remove(&silent);
    world.run(30);
    assert_eq!(world.lives(), ["web.1.0.2", "web.1.1.2"]);
}

#[test]
fn explicit_lost_after_accepts_a_second_copy_only_after_that_time() {
    for (spec, is_cancelled) in [(ledger(), false), (ledger(), true), (migration(), true)] {
        let spec = Spec {
            lost_after: Some(Span::secs(100)),
            ..spec
        };
        let (mut world, id) = cut_off(spec.clone());
        if is_cancelled {
            world.jobs.cancel_id(world.now, id, false);
            world.submit_all(vec![spec]).unwrap();
        }
        run_alone(&mut world, 90);
        world.run(15);
        assert_eq!(world.starts("web"), 2);
    }
}

#[test]
fn adding_lost_after_replaces_only_an_instance_that_is_lost() {
    let movable = Spec {
        lost_after: Some(Span::secs(60)),
        ..ledger()
    };
    let mut world = World::new(&[8]);
    deploy(&mut world, ledger());
    deploy(&mut world, movable.clone());
    assert_eq!(world.lives(), ["web.1.0.1"]);

    let (mut world, _) = cut_off(ledger());
    run_alone(&mut world, LONG);
    world.submit_all(vec![movable]).unwrap();
    world.run(5);
    assert_eq!(world.starts("web"), 2);
}

#[test]
fn surplus_instance_on_a_silent_agent_does_not_hold_up_the_others() {
    let mut world = World::new(&[1, 1]);
    let id = deploy(&mut world, ledger().with_count(2));
    let silent = world.processes()[1].0.agent_id.value.clone();
    world.agent(&silent).silent_since = Some(world.now);
    world.act(id, Action::Scale(1)).unwrap();
    world.crash("web.1.0.1");
    world.run(10);
    assert_eq!(world.lives(), ["web.1.0.2", "web.1.1.1"]);
}

fn yearly(overlap: Option<bool>) -> Spec {
    Spec {
        schedule: Some("@yearly".to_owned()),
        overlap,
        ..migration()
    }
}

/// Starts a run of a schedule on `a1`, adds an idle agent, and lets `a1` fall silent.
fn cut_off_run(overlap: Option<bool>) -> (World, JobId) {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, yearly(overlap));
    world.elect();
    world.run(5);
    world.act(id, Action::Run).unwrap();
    world.run(5);
    world.agents.insert("a2".into(), host(8));
    world.agent("a1").silent_since = Some(world.now);
    (world, id)
}

#[test]
fn run_of_a_schedule_that_omits_overlap_moves_after_the_usual_time() {
    let (mut world, _) = cut_off_run(None);
    world.run(LONG);
    assert_eq!(world.starts("web"), 2);
}

#[test]
fn run_of_a_schedule_without_overlap_waits_for_its_agent() {
    let (mut world, id) = cut_off_run(Some(false));
    wait_in_vain(&mut world);
    assert!(world.act(id, Action::Run).is_err());
    world.remove("a1");
    run_alone(&mut world, 30);
    assert_eq!(world.places("web"), ["a2"]);
}

#[test]
fn schedule_without_overlap_waits_for_the_run_of_its_predecessor() {
    let (mut world, first) = cut_off_run(Some(false));
    world.jobs.cancel_id(world.now, first, false);
    let second = deploy(&mut world, yearly(Some(false)));
    assert!(world.act(second, Action::Run).is_err());
    run_alone(&mut world, 30);
}
