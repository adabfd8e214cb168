//! Schedules that read the results of other schedules.

use caprock_jobs::JobId;
use caprock_jobs::spec::{IndexSet, Spec};
use caprock_jobs::view::State;
use caprock_jobs::view::dry_run::DryRunAction;
use caprock_model::DurationMs;
use caprock_registry::{Accounts, OLDEST_REVISION};

use super::super::standby::Follower;
use super::super::world::{World, spec};
use super::{assert_inputs, fail, is_recorded, producer, reading, refusal, start, succeed};
use crate::Action;

const RARELY: &str = "0 0 1 1 *";
const HOURLY: &str = "0 * * * *";
/// The reader has the lower ID, so the order of the IDs would start it first.
const TRAIN: JobId = JobId(1);
const PREPARE: JobId = JobId(2);

fn scheduled(cron: &str, spec: Spec) -> Spec {
    let schedule = Some(cron.to_owned());
    Spec { schedule, ..spec }
}

fn pipeline(cron: &str) -> Vec<Spec> {
    let train = reading("prepare", producer("train"));
    Vec::from([train, producer("prepare")].map(|it| scheduled(cron, it)))
}

fn world_with_pipeline(cron: &str) -> World {
    let mut world = World::new(&[4]);
    world.submit_all(pipeline(cron)).unwrap();
    world
}

fn run(world: &mut World, schedule: JobId) -> JobId {
    let id = world.act(schedule, Action::Run).unwrap();
    world.run(3);
    id
}

fn prepare(world: &mut World, files: &str) -> JobId {
    let id = run(world, PREPARE);
    succeed(world, &format!("prepare.{id}.0.1"), files);
    id
}

#[track_caller]
fn assert_trains_on(world: &mut World, id: JobId, files: &str) {
    let task = world.detail(id).runs.remove(0).id.unwrap();
    assert_inputs(world, &task, &[("inputs/prepare", files)]);
    succeed(world, &task, "model");
}

#[track_caller]
fn assert_next_run_fails(world: &mut World, expected: &str) -> JobId {
    let id = run(world, TRAIN);
    assert_eq!(world.state(id), State::Failed);
    for job in [id, TRAIN] {
        assert!(
            world.reason(job).contains(expected),
            "{}",
            world.reason(job)
        );
    }
    id
}

fn pass_hours(world: &mut World, hours: i64) {
    world.now += DurationMs(hours * 3_600_000);
    world.run(3);
}

#[test]
fn each_run_waits_for_the_run_that_is_due_with_it_through_a_failover_at_any_step() {
    for failover in 0..=6 {
        let (mut world, mut follower) = (world_with_pipeline(HOURLY), Follower::new());
        let mut steps = 0..;
        let mut step = |world: &mut World| {
            follower.follow(world).unwrap();
            if steps.next() == Some(failover) {
                world.elect();
            }
        };
        assert_eq!(world.state(TRAIN), State::Scheduled);
        for (data, train, files) in [(3, 4, "monday"), (5, 6, "tuesday")] {
            step(&mut world);
            pass_hours(&mut world, 1);
            assert_eq!(
                world.reason(JobId(train)),
                format!("waiting for job {data}")
            );
            step(&mut world);
            succeed(&mut world, &format!("prepare.{data}.0.1"), files);
            step(&mut world);
            let shown = [TRAIN, JobId(train)].map(|id| world.detail(id).inputs[0].to_string());
            let newest = format!("prepare (its newest run, now job {data})");
            assert_eq!(shown, [newest, format!("prepare (job {data})")]);
            assert_trains_on(&mut world, JobId(train), files);
        }
    }
}

#[test]
fn run_fails_instead_of_reading_older_results() {
    let mut world = world_with_pipeline(RARELY);
    let first = assert_next_run_fails(&mut world, "its input 'prepare' has had no run");
    let text = world.jobs.retry(first, None, "").unwrap_err().to_string();
    assert!(text.contains("start a new one"), "{text}");

    prepare(&mut world, "monday");
    let broken = run(&mut world, PREPARE);
    fail(&mut world, &format!("prepare.{broken}.0.1"), Some("half"));
    let stopped = assert_next_run_fails(&mut world, &format!("job {broken}: retry that job"));
    for id in [broken, stopped] {
        world.jobs.retry(id, None, "").unwrap();
    }
    world.run(3);
    succeed(&mut world, &format!("prepare.{broken}.0.2"), "tuesday");
    assert_trains_on(&mut world, stopped, "tuesday");

    // The history deletes this run, and keeps the one before it for its results.
    let cancelled = run(&mut world, PREPARE);
    world.jobs.cancel_id(world.now, cancelled, false);
    world.run(10);
    start(&mut world, spec("last", "ok 1"));
    world.jobs.set_state_space(Accounts::default(), 1);
    world.run(1);
    world.elect();
    assert!(world.jobs.spec(cancelled).is_none());
    assert_next_run_fails(&mut world, "has left no results in its last run");

    world.jobs.cancel(world.now, "prepare").unwrap();
    assert_next_run_fails(&mut world, "is no longer a schedule");
    let again = start(&mut world, scheduled(RARELY, producer("prepare")));
    let data = run(&mut world, again);
    let train = run(&mut world, TRAIN);
    succeed(&mut world, &format!("prepare.{data}.0.1"), "friday");
    assert_trains_on(&mut world, train, "friday");
}

#[test]
fn skipped_run_fails_its_reader_until_another_one_starts() {
    let mut world = world_with_pipeline(RARELY);
    start(&mut world, scheduled(HOURLY, producer("prepare")));
    pass_hours(&mut world, 1);
    pass_hours(&mut world, 1);
    succeed(&mut world, "prepare.3.0.1", "late");
    world.elect();
    assert_next_run_fails(&mut world, "has skipped its last run: the previous run");
    prepare(&mut world, "fresh");
    let train = run(&mut world, TRAIN);
    assert_trains_on(&mut world, train, "fresh");
}

#[test]
fn only_the_newest_results_outlast_the_retention_while_a_schedule_names_them() {
    let mut world = world_with_pipeline(RARELY);
    prepare(&mut world, "old");
    let newest = prepare(&mut world, "new");
    world.elect();
    pass_hours(&mut world, 30 * 24);
    assert_eq!(
        ["old", "new"].map(|it| is_recorded(&world, it)),
        [false, true]
    );
    let first = IndexSet::parse("0").unwrap();
    world.jobs.retry(newest, Some(&first), "").unwrap();
    let train = run(&mut world, TRAIN);
    succeed(&mut world, &format!("prepare.{newest}.0.2"), "repeated");
    assert_trains_on(&mut world, train, "repeated");
    world.jobs.cancel(world.now, "train").unwrap();
    world.run(1);
    pass_hours(&mut world, 8 * 24);
    assert!(!is_recorded(&world, "repeated"));
}

#[test]
fn batch_job_and_the_id_of_a_run_are_resolved_once() {
    let mut world = world_with_pipeline(RARELY);
    let once = || reading("prepare", spec("once", "ok 9000"));
    assert!(refusal(&mut world, once()).contains("has no run to read"));
    let first = prepare(&mut world, "monday");
    let plain = start(&mut world, producer("words"));
    succeed(&mut world, &format!("words.{plain}.0.1"), "english");
    let once = start(&mut world, once());
    let mut fixed = scheduled(RARELY, spec("fixed", "ok 9000"));
    fixed.inputs = vec![first.to_string(), "words".to_owned(), PREPARE.to_string()];
    let fixed = start(&mut world, fixed);
    prepare(&mut world, "tuesday");
    let later = start(&mut world, producer("words"));
    succeed(&mut world, &format!("words.{later}.0.1"), "german");
    let task = format!("once.{once}.0.1");
    assert_inputs(&world, &task, &[("inputs/prepare", "monday")]);
    let task = format!("fixed.{}.0.1", run(&mut world, fixed));
    let expected = [
        ("inputs/3", "monday"),
        ("inputs/words", "english"),
        ("inputs/2", "tuesday"),
    ];
    assert_inputs(&world, &task, &expected);
}

#[test]
fn cycles_are_refused_within_a_submission_and_across_several() {
    let link = |name: &str, input: &str| scheduled(RARELY, reading(input, producer(name)));
    let mut world = world_with_pipeline(RARELY);
    start(&mut world, link("report", "train"));
    for specs in [
        vec![link("a", "b"), link("b", "a")],
        vec![link("prepare", "prepare")],
        vec![link("prepare", "report")],
        vec![link("prepare", "3")],
        vec![link("c", "report"), link("prepare", "c")],
    ] {
        let text = world.submit_all(specs).unwrap_err().to_string();
        assert!(
            text.contains("inputs: the schedules form a cycle"),
            "{text}"
        );
    }
    let reversed = vec![
        scheduled(RARELY, producer("train")),
        link("prepare", "train"),
    ];
    world.submit_all(reversed).unwrap();
}

#[test]
fn waiting_reader_stays_through_a_resubmission_and_follows_a_replaced_run() {
    let mut world = World::new(&[]);
    let plan = world.jobs.clone().dry_run(world.now, pipeline(HOURLY));
    let shown = plan.unwrap()[0].inputs[0].to_string();
    assert_eq!(shown, "prepare (its newest run, none yet)");
    world.submit_all(pipeline(HOURLY)).unwrap();
    pass_hours(&mut world, 1);
    let plan = world.jobs.clone().dry_run(world.now, pipeline(HOURLY));
    let plan = plan.unwrap().remove(0);
    assert_eq!(
        (plan.action, plan.inputs[0].job),
        (DryRunAction::Unchanged, Some(JobId(3)))
    );
    world.submit_all(pipeline(HOURLY)).unwrap();
    assert_eq!(world.state(JobId(4)), State::Blocked);
    let mut changed = pipeline(HOURLY);
    changed[1].retries = 1;
    world.submit_all(changed).unwrap();
    assert_eq!(world.state(JobId(4)), State::Cancelled);
    assert_eq!(world.reason(JobId(6)), "waiting for job 5");
}

#[test]
fn previous_revision_stores_a_run_and_its_schedule_is_followed_all_the_same() {
    let mut world = World::new(&[4]);
    start(&mut world, spec("first", "ok 1"));
    world.jobs.set_common_revision(OLDEST_REVISION);
    let text = world.submit_all(pipeline(RARELY)).unwrap_err().to_string();
    assert!(text.contains("finish the upgrade"), "{text}");
    assert_eq!(start(&mut world, pipeline(RARELY).remove(1)), PREPARE);
    let first = prepare(&mut world, "monday");
    let train = start(&mut world, pipeline(RARELY).remove(0));
    assert!(world.jobs.spec(train).unwrap().input_jobs().eq([first]));
    prepare(&mut world, "tuesday");
    let mut records = world.records.values().map(|it| String::from_utf8_lossy(it));
    assert!(!records.any(|it| it.contains("last_run")));
    world.elect();
    let train = run(&mut world, train);
    assert_trains_on(&mut world, train, "tuesday");
}
