//! Tests sets of indexes, and the requests that change single tasks.

use caprock_jobs::spec::{IndexSet, Spec};
use caprock_jobs::view::{LogName, LogSource, NoLog, State};
use caprock_jobs::{Index, JobId, QueueLimits};
use caprock_model::DurationMs;

use super::service;
use super::world::{World, spec};
use crate::runner::{Action, Refusal};

fn set(text: &str) -> IndexSet {
    IndexSet::parse(text).unwrap()
}

fn array(world: &mut World, command: &str, indexes: &str) -> JobId {
    world.submit("a", command, |spec| spec.array = Some(set(indexes)))
}

/// Returns the changed tasks or the refusal.
fn said(world: &mut World, result: Result<Option<IndexSet>, Refusal>) -> String {
    world.apply_effects();
    match result {
        Ok(indexes) => indexes.map(|it| it.to_string()).unwrap_or_default(),
        Err(refusal) => refusal.to_string(),
    }
}

fn cancel(world: &mut World, id: JobId, indexes: &str) -> String {
    let result = world.jobs.cancel_tasks(world.now, id, &set(indexes), "");
    said(world, result)
}

fn retry(world: &mut World, id: JobId, indexes: Option<&str>) -> String {
    let result = world.jobs.retry(id, indexes.map(set).as_ref(), "");
    said(world, result)
}

fn states(world: &World, id: JobId) -> Vec<String> {
    let runs = world.detail(id).runs.into_iter();
    runs.map(|it| format!("{} {}", it.index, it.state))
        .collect()
}

#[test]
fn tasks_have_their_own_indexes_also_after_a_failover() {
    let mut world = World::new(&[4]);
    let id = array(&mut world, "ok 9", "1,2,40");
    world.run(2);
    assert_eq!(world.lives(), ["a.1.1.1", "a.1.2.1", "a.1.40.1"]);
    for (task, _) in world.processes() {
        let command = task.command.as_ref().unwrap();
        let variables = &command.environment.as_ref().unwrap().variables;
        let value = |name| variables.iter().find(|it| it.name == name).unwrap().value();
        let id = format!("a.1.{}.1", value("CAPROCK_JOB_INDEX"));
        assert_eq!(
            (&id, value("CAPROCK_JOB_COUNT")),
            (&task.task_id.value, "3")
        );
    }
    world.elect();
    world.crash("a.1.2.1");
    world.run_until_over(id);
    assert_eq!(world.starts("a"), 3);
    let expected = ["1 succeeded", "2 failed", "40 succeeded"];
    assert_eq!(states(&world, id), expected);
    assert!(world.reason(id).starts_with("task 2: "));
    let log = |index: Option<u32>| {
        let name = LogName {
            index: index.map(Index),
            ..LogName::default()
        };
        world.jobs.log_source(id, &name).map(|source| match source {
            LogSource::File(file) => file.task,
            LogSource::None { .. } => String::new(),
        })
    };
    assert_eq!(log(None).unwrap(), "a.1.1.1");
    assert_eq!(log(Some(40)).unwrap(), "a.1.40.1");
    assert_eq!(log(Some(0)), Err(NoLog::Index(id, Index(0))));
}

#[test]
fn array_conflicts_with_another_count_a_gang_and_a_service() {
    let mut world = World::new(&[]);
    let mut submit = |change: fn(&mut Spec)| {
        let mut job = spec("a", "ok 1");
        job.array = Some(set("1-3"));
        change(&mut job);
        world.submit_all(vec![job]).is_ok()
    };
    assert!(!submit(|it| it.count = 2));
    assert!(!submit(|it| it.gang = true));
    assert!(!submit(service));
    assert!(submit(|it| it.count = 3));
}

#[test]
fn cancelled_tasks_stop_and_the_others_continue() {
    let mut world = World::new(&[2]);
    let id = array(&mut world, "ok 9", "1-3");
    let next = world.submit("next", "ok 1", |it| it.after = vec!["a".into()]);
    world.run(2);
    assert!(cancel(&mut world, id, "0-1").contains("no task with the index 0"));
    assert_eq!(cancel(&mut world, id, "2-3"), "2-3");
    assert_eq!(cancel(&mut world, id, "2"), "");
    world.run_until_over(id);
    let expected = ["1 succeeded", "2 cancelled", "3 cancelled"];
    assert_eq!(states(&world, id), expected);
    assert_eq!(world.starts("a"), 2);
    assert_eq!(world.reason(id), "task 2 was cancelled");
    let results = [id, next].map(|id| world.state(id));
    assert_eq!(results, [State::Cancelled, State::Failed]);
}

#[test]
fn cancellation_of_a_task_survives_the_loss_of_its_kill_or_of_its_agent() {
    for loses_agent in [false, true] {
        let mut world = World::new(&[1]);
        let id = array(&mut world, "ok 900", "5");
        world.run(2);
        world.stop_time = DurationMs::from_secs(5);
        world.dies_after = Some(0);
        cancel(&mut world, id, "5");
        if loses_agent {
            let host = world.remove("a1");
            world.agents.insert("a2".to_owned(), host);
            world.elect();
        }
        world.run(10);
        assert_eq!((world.state(id), world.starts("a")), (State::Cancelled, 1));
    }
}

#[test]
fn blocked_job_is_cancelled_with_its_last_task() {
    let mut world = World::new(&[]);
    world.submit("first", "ok 1", |_| {});
    let id = world.submit("a", "ok 1", |it| {
        (it.count, it.after) = (2, vec!["first".into()]);
    });
    cancel(&mut world, id, "0");
    assert_eq!(world.state(id), State::Blocked);
    cancel(&mut world, id, "1");
    assert_eq!(world.state(id), State::Cancelled);
}

#[test]
fn retry_runs_only_the_failed_tasks_and_the_job_can_then_succeed() {
    let mut world = World::new(&[3]);
    let id = array(&mut world, "ok 9", "1-3");
    world.run(2);
    world.crash("a.1.2.1");
    cancel(&mut world, id, "3");
    world.run_until_over(id);
    assert_eq!(retry(&mut world, id, None), "2");
    assert_eq!(world.detail(id).summary.ended_at, None);
    world.elect();
    assert!(retry(&mut world, id, None).contains("no failed task"));
    world.run_until_over(id);
    assert_eq!((world.state(id), world.starts("a")), (State::Cancelled, 4));
    assert_eq!(retry(&mut world, id, Some("3")), "3");
    world.run_until_over(id);
    assert_eq!((world.state(id), world.starts("a")), (State::Succeeded, 5));
    assert_eq!(world.reason(id), "");
}

#[test]
fn retry_in_a_running_array_saves_its_dependents() {
    let mut world = World::new(&[2]);
    let id = array(&mut world, "ok 9", "1-2");
    let next = world.submit("next", "ok 1", |it| it.after = vec!["a".into()]);
    world.run(2);
    world.crash("a.1.1.1");
    world.run(2);
    assert!(retry(&mut world, id, Some("2")).contains("has not finished"));
    assert_eq!(retry(&mut world, id, None), "1");
    world.run_until_over(next);
    assert_eq!(world.state(next), State::Succeeded);
}

#[test]
fn retry_grants_all_retries_again_and_is_not_repeated_under_its_key() {
    let mut world = World::new(&[1]);
    let id = world.submit("a", "fail 1", |it| it.retries = 1);
    for _ in 0..3 {
        world.run_until_over(id);
        world.elect();
        world.jobs.retry(id, None, "key").unwrap();
        world.apply_effects();
    }
    assert_eq!((world.state(id), world.starts("a")), (State::Failed, 4));
}

#[test]
fn retried_job_waits_for_the_dependency_that_failed_it() {
    let mut world = World::new(&[2]);
    let first = world.submit("a", "ok 9", |_| {});
    let next = world.submit("next", "ok 1", |it| it.after = vec!["a".into()]);
    world.run(2);
    world.crash("a.1.0.1");
    world.run_until_over(next);
    for indexes in [None, Some("0")] {
        assert!(retry(&mut world, next, indexes).contains("retry that job first"));
    }
    retry(&mut world, first, None);
    assert_eq!(retry(&mut world, next, None), "0");
    world.run(3);
    assert_eq!(world.state(next), State::Blocked);
    world.run_until_over(next);
    assert_eq!(world.state(next), State::Succeeded);
}

#[test]
fn retry_bypasses_neither_a_singleton_nor_a_dependency_on_a_failure() {
    let mut world = World::new(&[2]);
    let singleton = |it: &mut Spec| it.slurm.get_or_insert_default().singleton = true;
    let first = world.submit("a", "fail 1", singleton);
    world.run_until_over(first);
    let second = world.submit("a", "ok 1", singleton);
    let cleanup = world.submit("b", "ok 1", |it| it.after = vec!["a:failed".into()]);
    assert!(retry(&mut world, first, None).contains("is a singleton"));
    world.run_until_over(second);
    assert!(retry(&mut world, cleanup, None).contains("had to fail"));
    assert_eq!(retry(&mut world, first, None), "0");
}

#[test]
fn gang_is_cancelled_and_retried_only_as_a_whole() {
    let mut world = World::new(&[2]);
    let id = world.submit("a", "ok 9", |it| (it.count, it.gang) = (2, true));
    world.run(2);
    assert!(cancel(&mut world, id, "1").contains("is a gang"));
    world.crash("a.1.1.1");
    world.run_until_over(id);
    assert!(retry(&mut world, id, Some("1")).contains("is a gang"));
    assert_eq!(retry(&mut world, id, None), "0-1");
    world.run_until_over(id);
    assert_eq!((world.state(id), world.starts("a")), (State::Succeeded, 4));
}

#[test]
fn retry_is_admitted_like_a_submission() {
    let mut world = World::new(&[1]);
    let schedule = world.submit("a", "fail 1", |it| it.schedule = Some("@yearly".into()));
    let first = world.act(schedule, Action::Run).unwrap();
    world.run_until_over(first);
    assert!(retry(&mut world, schedule, None).contains("is a schedule"));
    let second = world.act(schedule, Action::Run).unwrap();
    assert!(retry(&mut world, first, None).contains("must not overlap"));
    world.run_until_over(second);
    let (jobs, tasks) = (1, 10);
    world.jobs.set_queue_limits(QueueLimits { jobs, tasks });
    assert!(retry(&mut world, first, None).contains("the queue is full"));
    world.jobs.set_queue_limits(QueueLimits::default());
    assert_eq!(retry(&mut world, first, None), "0");
    assert!(world.act(schedule, Action::Run).is_err());
}

#[test]
fn task_that_a_new_leader_has_not_seen_does_not_share_its_id_with_its_retry() {
    let mut world = World::new(&[2]);
    let id = array(&mut world, "ok 9", "5");
    world.run(2);
    world.restore();
    cancel(&mut world, id, "5");
    retry(&mut world, id, Some("5"));
    world.elect();
    world.run_until_over(id);
    assert_eq!(world.state(id), State::Succeeded);
    assert_eq!(world.detail(id).runs[0].id.as_deref(), Some("a.1.5.2"));
}

#[test]
fn excerpt_prefers_failed_and_running_tasks_and_counts_all() {
    let mut world = World::new(&[3]);
    let id = world.submit("sweep", "ok 100", |spec| spec.count = 50);
    world.run(2);
    world.finish("sweep.1.0.1");
    world.crash("sweep.1.2.1");
    world.run(3);
    for (max, expected) in [(0, &[][..]), (1, &[2]), (5, &[1, 2, 3, 4, 5])] {
        let excerpt = super::access::by(&mut world, "ops", |jobs, _| {
            jobs.find("sweep").unwrap().excerpt(Some(max)).unwrap()
        });
        assert_eq!(
            Vec::from_iter(excerpt.runs.iter().map(|it| it.index.0)),
            expected
        );
        assert_eq!(excerpt.timeline.len(), max.min(1));
        assert_eq!(excerpt.summary.tasks, world.detail(id).summary.tasks);
    }
}
