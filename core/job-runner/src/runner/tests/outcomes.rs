//! Tests what remains of the jobs that have left the history.

use caprock_jobs::spec::Spec;
use caprock_jobs::view::{Filter, LogName, NoLog, State};
use caprock_jobs::{JobId, QueueLimits};

use super::access::{by, in_team, submit};
use super::world::{World, spec};
use crate::runner::access::Edit;
use crate::runner::history::JOBS_MIN;
use crate::runner::{Action, Refusal, Submission};

const QUEUE: QueueLimits = QueueLimits {
    jobs: 2 * JOBS_MIN,
    tasks: 100_000,
};

fn with_short_history(agents: &[u32]) -> World {
    let mut world = World::new(agents);
    world.jobs.set_queue_limits(QUEUE);
    world
}

fn has_details(world: &World, id: JobId) -> bool {
    !world.detail(id).details_expired
}

/// Submits jobs as a user, and cancels them.
fn finish_jobs(world: &mut World, user: &str, count: usize) -> Vec<JobId> {
    let mut job = spec("other", "ok 1");
    job.user = user.to_owned();
    let ids = world.submit_all(vec![job; count]).unwrap();
    for id in &ids {
        world.jobs.cancel_id(world.now, *id, false);
    }
    world.run(1);
    ids
}

#[test]
fn outcome_serves_status_dependencies_and_keys_after_a_failover() {
    let mut world = with_short_history(&[4]);
    let mut good = spec("good", "ok 1");
    good.labels.insert("sweep".to_owned(), "7".to_owned());
    good.env.insert("A".to_owned(), "x".repeat(50_000).into());
    let mut wide = spec("wide", "fail 1");
    wide.count = 2;
    let submission = Submission {
        specs: vec![good, spec("bad", "fail 1"), wide],
        key: "key".to_owned(),
        ..Submission::default()
    };
    let ids = world.jobs.submit(world.now, submission.clone()).unwrap();
    world.run(10);
    let before = Vec::from_iter(ids.iter().map(|id| world.detail(*id)));
    finish_jobs(&mut world, "me", JOBS_MIN);
    world.elect();

    for (id, before) in ids.iter().zip(&before) {
        let after = world.detail(*id);
        assert!(after.details_expired && !before.details_expired);
        assert_eq!(after.summary, before.summary);
    }
    assert_eq!(world.detail(ids[1]).runs, before[1].runs);
    assert!(world.records["job/1"].len() < 512);
    assert!(!world.records.contains_key("run/3/0"));
    let log = world.jobs.log_source(ids[2], &LogName::default());
    assert_eq!(log, Err(NoLog::Expired(ids[2])));
    let filter = Filter {
        all: true,
        labels: vec!["sweep=7".to_owned()],
        ..Filter::default()
    };
    assert_eq!(world.jobs.select(&filter, |_| true).len(), 1);
    assert!(world.jobs.retry(ids[1], None, "").is_err());
    assert_eq!(world.jobs.submit(world.now, submission).unwrap(), ids);

    let after = |name: &str| Spec {
        after: vec![name.to_owned()],
        ..spec("next", "ok 1")
    };
    let refused = world.submit_all(vec![after("bad")]);
    assert!(matches!(refused, Err(Refusal::Invalid { .. })));
    for name in ["good", "1", "bad:any"] {
        let id = world.submit_all(vec![after(name)]).unwrap()[0];
        world.run_until_over(id);
        assert_eq!(world.state(id), State::Succeeded);
    }
}

#[test]
fn outcomes_cover_the_queue_are_bounded_and_a_busy_owner_displaces_only_its_own_jobs() {
    let mut world = with_short_history(&[]);
    let rare = finish_jobs(&mut world, "rare", 200);
    let sweeps = [0; 4].map(|_| finish_jobs(&mut world, "busy", QUEUE.jobs));
    assert!(sweeps[3].iter().all(|id| world.jobs.state(*id).is_some()));
    assert!(rare.iter().all(|id| has_details(&world, *id)));
    assert_eq!(world.jobs.list(true).len(), JOBS_MIN);
    assert_eq!(world.jobs.list(true)[200].id, sweeps[3][1_200]);
    let stored = world.records.keys().filter(|key| key.starts_with("job/"));
    let kept = JOBS_MIN + 3 * QUEUE.jobs;
    assert_eq!([stored.count(), world.jobs.jobs.len()], [kept; 2]);
}

#[test]
fn results_of_many_owners_never_keep_a_job_out() {
    let mut world = World::new(&[]);
    for user in 0..20 {
        finish_jobs(&mut world, &format!("user{user}"), 800);
    }
    finish_jobs(&mut world, "late", 1);
    assert_eq!(world.jobs.jobs.len(), 16_001);
}

#[test]
fn older_successes_of_a_schedule_go_before_an_earlier_failure() {
    let mut world = with_short_history(&[100]);
    let failed = world.submit("nightly", "fail 1", |spec| spec.count = 4);
    world.run_until_over(failed);
    finish_jobs(&mut world, "me", JOBS_MIN - 21);
    let schedule = world.submit("minutely", "ok 1", |spec| {
        (spec.schedule, spec.overlap) = (Some("@yearly".to_owned()), Some(true));
    });
    for _ in 0..2 {
        let runs = [0; 30].map(|_| world.act(schedule, Action::Run).unwrap());
        world.run_until_over(runs[29]);
        assert!(!has_details(&world, runs[9]) && has_details(&world, runs[10]));
        world.elect();
        world.jobs.set_queue_limits(QUEUE);
    }
    world.jobs.retry(failed, None, "").unwrap();
}

#[test]
fn new_array_keeps_its_details_although_its_owner_is_the_largest() {
    let mut world = with_short_history(&[]);
    let mut finish = |user: &str, count| {
        let id = world.submit("a", "ok 1", |it| {
            (it.user, it.count) = (user.to_owned(), count);
        });
        world.jobs.cancel_id(world.now, id, false);
        world.run(1);
        id
    };
    let old = ["a", "b", "c", "d", "e"].map(|user| finish(user, 50_000));
    let (large, report) = (finish("f", 87_500), finish("f", 1));
    let kept = Vec::from_iter(world.jobs.list(true).iter().map(|it| it.id));
    assert_eq!(kept, [old[2], old[3], old[4], large, report]);
}

#[test]
fn retry_of_a_teams_outcome_says_that_the_details_are_gone() {
    let mut world = with_short_history(&[]);
    let jobs = (0..=JOBS_MIN).map(|_| {
        let id = submit(&mut world, "ann", in_team("shop", spec("a", "ok 1"))).unwrap();
        world.jobs.cancel_id(world.now, id, false);
        id
    });
    let oldest = jobs.min().unwrap();
    world.run(1);
    let refusal = by(&mut world, "ann", |jobs, _| {
        jobs.retry(oldest, None, &Edit::default())
    });
    let text = refusal.unwrap_err().to_string();
    assert!(text.contains("only its outcome is still known"), "{text}");
}
