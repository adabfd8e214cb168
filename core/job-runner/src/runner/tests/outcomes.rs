//! Tests what remains of the jobs that have left the history.

use caprock_jobs::spec::Spec;
use caprock_jobs::view::{Filter, LogName, NoLog, State};
use caprock_jobs::{JobId, QueueLimits};

use super::world::{World, spec};
use crate::runner::history::JOBS_MAX;
use crate::runner::{Refusal, Submission};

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
    let mut world = World::new(&[4]);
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
    finish_jobs(&mut world, "me", JOBS_MAX);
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
fn outcomes_cover_the_queue_are_bounded_and_survive_a_busy_owner() {
    let mut world = World::new(&[]);
    let (jobs, tasks) = (1_500, 100_000);
    world.jobs.set_queue_limits(QueueLimits { jobs, tasks });
    let rare = finish_jobs(&mut world, "rare", JOBS_MAX + 1);
    let mut sweep = Vec::new();
    for _ in 0..4 {
        sweep = finish_jobs(&mut world, "busy", jobs);
    }
    let is_known = |id: &JobId| world.jobs.state(*id).is_some();
    assert!(sweep.iter().all(is_known) && rare.iter().all(is_known));
    assert!(world.detail(rare[0]).details_expired);
    let kept = rare.len() + JOBS_MAX + jobs * 3 / 2 + JOBS_MAX;
    assert_eq!(world.jobs.jobs.len(), kept);
    let stored = world.records.keys().filter(|key| key.starts_with("job/"));
    assert_eq!(stored.count(), kept);
}

#[test]
fn no_outcome_is_kept_while_a_master_would_take_it_for_a_whole_job() {
    let mut world = World::new(&[]);
    world.jobs.set_common_revision(7);
    let ids = finish_jobs(&mut world, "me", JOBS_MAX + 1);
    assert_eq!(world.jobs.state(ids[0]), None);
    assert!(!world.records.contains_key("job/1"));
}
