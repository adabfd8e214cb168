//! The usage totals equal the sum over all attempts, whatever happens to the leader.

use caprock_jobs::JobId;
use caprock_jobs::usage::{Day, Query};
use caprock_model::exit::ExitReport;
use caprock_model::{DurationMs, Millis};
use caprock_proto::mesos::v1::{TaskState, TaskStatus};
use proptest::prelude::*;

use super::rollouts::{deploy, web};
use super::world::World;
use crate::runner::{Action, Submission};

/// Returns the attempts, the allocated CPU seconds and the used ones. Each task has one CPU.
fn totals(world: &World) -> (u64, i64, Option<i64>) {
    let query = Query::parse(Day::of(world.now), [None, None, Some("team")]).unwrap();
    let ledger = world.jobs.usage_totals(world.now, &query.days);
    let row = ledger
        .report(&query, |_, _| true)
        .rows
        .pop()
        .unwrap_or_default();
    let seconds = |hours: f64| (hours * 3600.0).round() as i64;
    (
        row.attempts,
        seconds(row.cpu_hours_allocated),
        row.cpu_hours_used.map(seconds),
    )
}

fn expected(world: &World) -> (u64, i64, Option<i64>) {
    let ended = world.ended.len() as u64;
    (
        ended,
        world.time_held().0 / 1000,
        (ended > 0).then_some(ended as i64),
    )
}

fn stored_rows(world: &World) -> Vec<&str> {
    let keys = world.records.keys();
    keys.filter_map(|key| key.strip_prefix("totals/")).collect()
}

#[test]
fn service_counts_on_each_day_before_it_ends_and_writes_nothing() {
    let mut world = World::new(&[4]);
    deploy(&mut world, web("ok 900000", 2));
    world.now = Millis(50 * 3_600_000);
    world.run_without_leader(0);
    let query = Query::parse(Day::of(world.now), [None, None, Some("day")]).unwrap();
    let ledger = world.jobs.usage_totals(world.now, &query.days);
    let rows = ledger.report(&query, |_, _| true).rows;
    let cpus = rows
        .iter()
        .map(|it| (it.cpu_hours_unmeasured, it.cpu_hours_used));
    assert_eq!(Vec::from_iter(cpus)[1..], [(48.0, None), (4.0, None)]);
    assert_eq!(stored_rows(&world), [""; 0]);
}

#[test]
fn instance_stays_with_its_user_when_another_submits_the_service() {
    let mut world = World::new(&[4]);
    let submit = |world: &mut World, principal: &str, count| {
        let submission = Submission {
            specs: vec![web("ok 900000", count)],
            principal: Some(principal.to_owned()),
            ..Submission::default()
        };
        world.jobs.submit(world.now, submission).unwrap();
        world.apply_effects();
        world.run(100);
    };
    let minutes = |world: &World| {
        let query = Query::parse(Day::of(world.now), [None, None, Some("user")]).unwrap();
        let ledger = world.jobs.usage_totals(world.now, &query.days);
        let rows = ledger.report(&query, |_, _| true).rows.into_iter();
        let rows =
            rows.map(|it| format!("{} {:.0}", it.user.unwrap(), it.cpu_hours_allocated * 60.0));
        rows.collect::<Vec<_>>()
    };
    submit(&mut world, "ann", 1);
    submit(&mut world, "bob", 2);
    assert_eq!(minutes(&world), ["ann 3", "bob 2"]);
    world.elect();
    submit(&mut world, "eve", 0);
    assert_eq!(minutes(&world), ["ann 3", "bob 2"]);
}

#[test]
fn totals_outlive_the_jobs() {
    let mut world = World::new(&[4]);
    let id = world.submit("step", "ok 5", |spec| spec.count = 3);
    world.run_until_over(id);
    assert_eq!(world.detail(id).runs[0].end.cpu_ms, Some(1000));
    crate::runner::history::delete(id, &mut world.jobs.jobs, &mut world.jobs.changed);
    world.apply_effects();
    world.elect();
    assert_eq!(totals(&world), (3, 15, Some(3)));
    assert_eq!(stored_rows(&world), ["1970-01-01/default/me"]);
}

#[test]
fn instance_that_was_given_up_does_not_count_again_when_it_returns() {
    let mut world = World::new(&[1, 1]);
    deploy(&mut world, web("ok 900000", 1));
    let agent = world.places("web").remove(0);
    world.lose(&agent);
    world.run(900);
    let (attempts, before, used) = totals(&world);
    assert_eq!((attempts, used), (1, None));
    world.lost.clear();
    world.elect();
    world.run(10);
    assert_eq!(world.ended.len(), 1);
    assert_eq!(totals(&world), (1, before + 10, None));
}

/// Runs a task for 100 s, and delivers its terminal status an hour later. Returns the totals and
/// the recorded duration.
fn late_exit(agent_clock: DurationMs) -> (i64, i64) {
    let mut world = World::new(&[4]);
    let id = world.submit("step", "ok 900000", |_| {});
    world.run(100);
    let task = world.lives()[0].clone();
    let mut status = TaskStatus {
        task_id: task.as_str().into(),
        state: TaskState::TaskFinished as i32,
        timestamp: Some((world.now + agent_clock).seconds_f64()),
        ..TaskStatus::default()
    };
    let mut exit = ExitReport::default();
    exit.used.ran_ms = Some(90_000);
    exit.write(&mut status);
    world.run_without_leader(3600);
    world.jobs.update(world.now, &status);
    let last = world.jobs.jobs[&id].runs[0].attempts.last().unwrap();
    let recorded = last.ended_at - last.started_at.unwrap();
    (totals(&world).1, recorded.0 / 1000)
}

#[test]
fn use_of_gpu_memory_is_counted_only_with_its_revision() {
    for (revision, is_stored) in [(12, false), (13, true)] {
        let mut world = World::new(&[4]);
        world.submit("step", "ok 900000", |_| {});
        world.run(100);
        world.jobs.set_common_revision(revision);
        let mut status = TaskStatus {
            task_id: world.lives()[0].as_str().into(),
            state: TaskState::TaskFinished as i32,
            ..TaskStatus::default()
        };
        let mut exit = ExitReport::default();
        exit.used.gpu_mem_mb_ms = Some(1024 * 3_600_000);
        exit.write(&mut status);
        world.jobs.update(world.now, &status);
        let query = Query::parse(Day::of(world.now), [None, None, Some("team")]).unwrap();
        let ledger = world.jobs.usage_totals(world.now, &query.days);
        let used = ledger.report(&query, |_, _| true).rows[0].gpu_mem_gib_hours_used;
        assert_eq!(used, is_stored.then_some(1.0));
    }
}

#[test]
fn task_is_charged_until_its_exit_however_late_that_is_reported() {
    let (charged, recorded) = late_exit(DurationMs::ZERO);
    assert!((99..=100).contains(&charged), "{charged}");
    assert!((90..=100).contains(&recorded), "{recorded}");
    // The duration does not depend on the agent's clock.
    assert_eq!(late_exit(DurationMs::from_secs(-86_400)), (90, 90));
}

#[test]
fn task_that_is_lost_with_the_whole_site_is_not_charged_for_the_downtime() {
    let mut world = World::new(&[1]);
    world.submit("step", "ok 9000000", |_| {});
    world.run(2 * 3600);
    let before = totals(&world).1;
    world.now += DurationMs::from_secs(20 * 86_400);
    // The agent never returns, so the next leader gives its task up.
    world.lost.extend(world.agents.keys().cloned());
    world.elect();
    world.run(900);
    let (attempts, charged, _) = totals(&world);
    assert_eq!(attempts, 1);
    let longest = 20 * 60 + 900;
    assert!((0..=longest).contains(&(charged - before)), "{charged}");
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Submits a version of the service, with this count.
    Deploy(&'static str, u32),
    /// Submits an array, which may be a gang.
    Batch(&'static str, bool),
    Act(Action),
    Cancel(u64),
    Crash(usize),
    FailoverAfterCalls(usize),
    Outage(usize),
    Reconcile,
}

fn step() -> impl Strategy<Value = Step> {
    let version = prop::sample::select(vec!["ok 9000", "ok 9001", "fail 3", "sick 9000"]);
    let command = prop::sample::select(vec!["ok 2", "ok 9", "fail 3"]);
    let action = prop::sample::select(vec![Action::Rollback(None), Action::Restart]);
    prop_oneof![
        3 => (version, 1u32..4).prop_map(|(how, count)| Step::Deploy(how, count)),
        2 => (command, any::<bool>()).prop_map(|(how, gang)| Step::Batch(how, gang)),
        2 => (0u32..4).prop_map(|count| Step::Act(Action::Scale(count))),
        1 => action.prop_map(Step::Act),
        1 => (1u64..4).prop_map(Step::Cancel),
        2 => (0usize..8).prop_map(Step::Crash),
        2 => (0usize..4).prop_map(Step::FailoverAfterCalls),
        4 => (0usize..8).prop_map(Step::Outage),
        1 => Just(Step::Reconcile),
    ]
}

fn apply(world: &mut World, service: JobId, step: Step) {
    match step {
        // A refused request is as good a step as any other.
        Step::Deploy(command, count) => drop(world.submit_all(vec![web(command, count)])),
        Step::Act(action) => drop(world.act(service, action)),
        Step::Batch(command, gang) => {
            world.submit("array", command, |it| {
                (it.count, it.retries, it.gang) = (2, 1, gang);
            });
        }
        Step::Cancel(id) => {
            world.jobs.cancel_id(world.now, JobId(id), false);
            world.apply_effects();
        }
        Step::Crash(choice) => {
            let tasks = world.lives();
            if let Some(task) = choice.checked_rem(tasks.len()).map(|at| tasks[at].clone()) {
                world.crash(&task);
            }
        }
        Step::FailoverAfterCalls(calls) => world.dies_after = Some(calls),
        Step::Outage(seconds) => world.run_without_leader(seconds),
        Step::Reconcile => world.reconcile(),
    }
}

proptest! {
    #[test]
    fn totals_equal_the_sum_over_attempts_across_leader_changes(
        steps in prop::collection::vec((step(), prop_oneof![0usize..3, 0usize..25]), 1..20),
    ) {
        let mut world = World::new(&[4, 4]);
        // Midnight falls into most sequences.
        world.now = Millis(86_400_000 - 60_000);
        world.stop_time = DurationMs::from_secs(3);
        let service = deploy(&mut world, web("ok 9000", 2));
        for (step, seconds) in steps {
            apply(&mut world, service, step);
            world.run(seconds);
            prop_assert_eq!(totals(&world), expected(&world), "after {:?}", step);
        }
        world.elect();
        prop_assert_eq!(totals(&world), expected(&world));
    }
}
