//! States that are too rare for a seed to keep. Each test shows the oracle a legal case, and then
//! the nearest illegal one.

use caprock_jobs::spec::{IndexSet, Megabytes, Service};
use caprock_proto::mesos::v1::scheduler::call::Kill;

use super::*;

/// A request with the number of an earlier one counts as its retry.
fn submit(number: usize, spec: Spec) -> Vec<Planned<Request>> {
    let (at, what) = (0, Request::Submit(vec![spec]));
    vec![Planned { number, at, what }]
}

fn service(command: &str) -> Spec {
    Spec {
        user: "user".to_owned(),
        cpus: 0.01,
        mem: Megabytes(1.0),
        service: Some(Service::default()),
        ..Spec::new("web", command)
    }
}

#[test]
fn kill_is_legal_only_if_it_was_decided_while_the_replacement_ran() {
    let mut world = World::calm(submit(0, service("serve 0")));
    world.run_until(world.now + 60_000);
    let leader = world.quorum.leader.unwrap();
    let without_replacement = world.members[leader].registry.clone();

    world.request_jobs(submit(1, service("serve 1")));
    let decided = (0..60_000).find_map(|_| {
        world.run_until(world.now + 1);
        world.oracles.jobs.replaced.first().cloned()
    });
    let task = decided.expect("the runner decides to kill the old task");
    // The replacement is lost between the decision and the call.
    world.members[leader].registry = without_replacement;
    let mut kill = Kill::default();
    kill.task_id.value.clone_from(&task);
    let call = Call {
        kill: Some(kill),
        ..Call::default()
    };
    let judge = |world: &mut World| {
        world.oracles.jobs.killed.clear();
        world.observe_job_call(leader, &call);
        world.violation.take().map(|violation| violation.text)
    };
    assert_eq!(judge(&mut world), None);

    let violation = format!("{task} is killed before its replacement runs");
    world.note_replacements(leader, &[task]);
    assert_eq!(judge(&mut world), Some(violation));
}

#[test]
fn kill_that_was_decided_before_the_task_ran_needs_no_replacement() {
    let mut world = World::calm(submit(0, service("serve 0")));
    let launched = (0..60_000).find_map(|_| {
        world.run_until(world.now + 1);
        let leader = world.quorum.leader?;
        let task = world.members[leader].registry.job_tasks().next()?;
        Some((leader, task.id.as_str().to_owned()))
    });
    let (leader, task) = launched.expect("the service is launched");
    world.note_replacements(leader, std::slice::from_ref(&task));
    world.run_until(world.now + 60_000);
    let mut kill = Kill::default();
    kill.task_id.value = task;
    let call = Call {
        kill: Some(kill),
        ..Call::default()
    };
    world.observe_job_call(leader, &call);
    assert!(world.violation.is_none());

    world.oracles.jobs.killed.clear();
    world.oracles.jobs.killed_while_starting.clear();
    world.observe_job_call(leader, &call);
    assert!(world.violation.is_some());
}

#[test]
fn kill_without_a_replacement_is_legal_only_from_a_deposed_leader() {
    let mut world = World::calm(submit(0, service("serve 0")));
    world.run_until(world.now + 60_000);
    let leader = world.quorum.leader.unwrap();
    let mut kill = Kill::default();
    kill.task_id.value = "web.1.0.1".to_owned();
    let call = Call {
        kill: Some(kill),
        ..Call::default()
    };
    let term = world.quorum.term;
    let mut judge_in = |term| {
        world.quorum.term = term;
        world.observe_job_call(leader, &call);
        world.violation.take().map(|violation| violation.text)
    };
    assert_eq!(judge_in(term + 1), None);

    let violation = "web.1.0.1 is killed before its replacement runs";
    assert_eq!(judge_in(term).as_deref(), Some(violation));
}

#[test]
fn rank_may_start_after_the_end_of_its_gang_only_in_the_same_attempt() {
    let mut world = World::calm(submit(
        0,
        Spec {
            count: 2,
            gang: true,
            ends_with_rank_0: true,
            ..Spec::new("gang", "lead")
        },
    ));
    let start = |world: &mut World, task| {
        world.judge_job_start(task, 0, "agent");
        world.violation.take().map(|violation| violation.text)
    };
    assert_eq!(start(&mut world, "gang.1.0.1"), None);
    world.oracles.jobs.note_success("gang.1.0.1");

    assert_eq!(start(&mut world, "gang.1.1.1"), None);
    for task in ["gang.1.1.2", "gang.1.0.2"] {
        let violation = format!("{task} repeats work that succeeded");
        assert_eq!(start(&mut world, task), Some(violation));
    }
}

#[test]
fn each_accepted_retry_allows_one_more_success() {
    let what = Request::Retry("sweep".to_owned(), IndexSet::parse("4").ok());
    let (number, at) = (7, 0);
    let mut world = World::calm(vec![Planned { number, at, what }]);
    world.run_until(world.now + 60_000);
    assert!(
        world.user.pending.is_empty(),
        "it names no job, so it is refused"
    );
    let leader = world.quorum.leader.unwrap();
    let (_, (id, _)) = parse("sweep.1.4.1").unwrap();
    let may_start = |world: &mut World, task| {
        world.oracles.jobs.retries.note_launch(task);
        world.judge_job_start(task, 0, "agent");
        world.violation.take().is_none()
    };
    for task in ["sweep.1.4.1", "sweep.1.5.1"] {
        assert!(may_start(&mut world, task));
        world.oracles.jobs.note_success(task);
    }
    assert!(!may_start(&mut world, "sweep.1.4.2"), "a refused retry");

    world.observe_accepted_request(leader, number, &[id]);
    assert!(!may_start(&mut world, "sweep.1.5.2"), "another index");
    assert!(may_start(&mut world, "sweep.1.4.3"));
    assert!(may_start(&mut world, "sweep.1.4.4"), "the attempt was lost");
    world.oracles.jobs.note_success("sweep.1.4.4");

    world.observe_accepted_request(leader, number, &[id]);
    assert!(!may_start(&mut world, "sweep.1.4.5"), "the same request");
}
