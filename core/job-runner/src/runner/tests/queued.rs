//! Holds, updates of batch jobs, and the time limits of teams.

use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::api::Amendment;
use caprock_jobs::spec::{Service, Span, Spec};
use caprock_jobs::view::State;
use caprock_model::DurationMs;
use caprock_model::team::Teams;
use caprock_proto::caprock::registry::{TeamPolicy, TeamRecord};

use super::world::{World, spec};
use crate::runner::Action;
use crate::runner::view::reason::Reader;

fn priority(priority: i32) -> Action {
    Action::Update(Amendment {
        priority: Some(priority),
        time_limit: None,
    })
}

fn time_limit(seconds: i64) -> Action {
    Action::Update(Amendment {
        priority: None,
        time_limit: Some(Span::secs(seconds)),
    })
}

/// Gives the default team these limits in seconds, where 0 means none.
fn set_team_limits(world: &mut World, default: i64, maximum: i64) {
    let mut teams = Teams::default();
    teams.insert(&TeamRecord {
        name: "default".to_owned(),
        policy: Some(TeamPolicy {
            default_time_limit_ms: default * 1000,
            max_time_limit_ms: maximum * 1000,
            ..TeamPolicy::default()
        }),
        ..TeamRecord::default()
    });
    world.jobs.set_teams(&Arc::new(teams));
}

fn limit_of(world: &World, id: JobId) -> Option<Span> {
    world.detail(id).spec.time_limit
}

#[test]
fn held_job_is_passed_and_regains_its_place_and_dependents_after_a_failover() {
    let mut world = World::new(&[1]);
    let first = world.submit("first", "ok 5", |spec| spec.priority = 3);
    let after = world.submit("after", "ok 5", |spec| {
        spec.after = vec!["first".to_owned()];
    });
    let others = ["second", "third"].map(|name| world.submit(name, "ok 5", |_| {}));
    let revision = world.detail(first).revision;
    world.act(first, Action::Hold).unwrap();
    assert_ne!(world.detail(first).revision, revision);
    world.elect();
    world.run(2);
    assert_eq!(world.reason(first), "on hold until 'caprock job release 1'");
    assert_eq!(world.state(others[0]), State::Running);
    world.act(first, Action::Release).unwrap();
    assert_eq!(world.detail(first).revision, revision);
    world.run_until_over(after);
    let order = world
        .started
        .iter()
        .map(|it| it.0.split('.').next().unwrap());
    assert_eq!(Vec::from_iter(order)[..3], ["second", "first", "after"]);
}

#[test]
fn summary_follows_the_queue_through_an_update_and_a_hold() {
    let mut world = World::new(&[1]);
    let ids = ["running", "first", "second"].map(|name| {
        world.submit(name, "ok 1000", |spec| {
            spec.time_limit = Some(Span::secs(3600));
        })
    });
    let summaries = |world: &mut World| {
        world.run(2);
        let mut summaries = ids.map(|id| world.detail(id).summary);
        world.jobs.add_outlooks(Reader::Cluster, &mut summaries);
        summaries
    };
    let [running, first, second] = summaries(&mut world);
    assert_eq!(
        [running.position, first.position, second.position],
        [None, Some(1), Some(2)]
    );
    assert_eq!(
        first.obstacle.unwrap().to_string(),
        "job 1, which is running"
    );
    let wait = first.expected_start.unwrap() - world.now;
    assert!((3590..3620).contains(&(wait.0 / 1000)), "{wait}");
    world.act(ids[2], priority(1)).unwrap();
    assert_eq!(
        summaries(&mut world).map(|it| it.position),
        [None, Some(2), Some(1)]
    );
    world.act(ids[2], Action::Hold).unwrap();
    assert_eq!(
        summaries(&mut world).map(|it| it.position),
        [None, Some(1), None]
    );
}

#[test]
fn hold_lets_running_tasks_finish_and_stops_their_retries() {
    let mut world = World::new(&[2]);
    let id = world.submit("sweep", "fail 3", |spec| {
        (spec.count, spec.retries) = (3, 1);
    });
    world.run(1);
    world.act(id, Action::Hold).unwrap();
    world.run(60);
    assert_eq!((world.starts("sweep"), world.lives().len()), (2, 0));
    world.act(id, Action::Release).unwrap();
    world.run_until_over(id);
    assert_eq!(world.starts("sweep"), 6);
}

#[test]
fn held_gang_still_stops_as_a_whole() {
    let mut world = World::new(&[2]);
    let id = world.submit("train", "ok 100", |spec| {
        (spec.gang, spec.count, spec.retries) = (true, 2, 1);
    });
    world.run(2);
    world.act(id, Action::Hold).unwrap();
    world.crash("train.1.0.1");
    world.run(60);
    assert_eq!((world.starts("train"), world.lives().len()), (2, 0));
    world.act(id, Action::Release).unwrap();
    world.run(2);
    assert_eq!(world.lives().len(), 2);
}

#[test]
fn hold_outlasts_a_dependency_but_not_the_job() {
    let mut world = World::new(&[1]);
    let first = world.submit("first", "ok 1", |_| {});
    let id = world.submit("next", "ok 1", |spec| spec.after = vec!["first".to_owned()]);
    world.act(id, Action::Hold).unwrap();
    world.run_until_over(first);
    world.run(5);
    assert_eq!(world.starts("next"), 0);
    world.jobs.cancel(world.now, "next").unwrap();
    assert!(!world.detail(id).summary.on_hold);
    assert!(world.act(id, Action::Hold).is_err());
}

#[test]
fn new_priority_reorders_the_queue_and_the_victims() {
    let mut world = World::new(&[1]);
    let running = world.submit("running", "ok 100", |spec| spec.preemptible = true);
    let waiting = ["a", "b"].map(|name| world.submit(name, "ok 5", |_| {}));
    world.run(2);
    world.act(running, priority(9)).unwrap();
    world.act(waiting[1], priority(5)).unwrap();
    world.run(5);
    assert_eq!(world.starts("b"), 0);
    world.act(running, priority(-1)).unwrap();
    world.run(4);
    assert_eq!([world.starts("a"), world.starts("b")], [0, 1]);
    world.elect();
    assert_eq!(world.detail(waiting[1]).summary.priority, 5);
}

#[test]
fn shorter_limit_stops_running_tasks_whichever_leader_sees_their_end() {
    for (gang, fails_over) in [(false, false), (false, true), (true, false)] {
        let mut world = World::new(&[2]);
        world.stop_time = DurationMs::from_secs(3);
        let id = world.submit("long", "ok 1000", |spec| {
            (spec.gang, spec.count) = (gang, 2);
        });
        world.run(5);
        world.act(id, time_limit(20)).unwrap();
        assert_eq!(world.jobs.jobs[&id].note_on_earlier_limits(), None);
        world.run(5);
        world.elect();
        world.run(10);
        assert_eq!(world.serving("long").len(), 2);
        world.run(3);
        assert_eq!(world.serving("long").len(), 0);
        if fails_over {
            world.run_without_leader(5);
        }
        world.run(5);
        assert_eq!((world.state(id), world.starts("long")), (State::Failed, 2));
        assert_eq!(world.reason(id), "task 0: it exceeded its time limit");
    }
}

#[test]
fn longer_limit_reaches_only_later_tasks_and_says_so() {
    let mut world = World::new(&[1]);
    let id = world.submit("sweep", "ok 5", |spec| {
        (spec.count, spec.time_limit) = (2, Some(Span::secs(60)));
    });
    world.run(2);
    world.act(id, time_limit(120)).unwrap();
    let warning = world.jobs.jobs[&id].note_on_earlier_limits().unwrap();
    assert!(warning.starts_with("1 running task keeps"), "{warning}");
    world.run(7);
    let limit = world.serving("sweep")[0].max_completion_time;
    assert_eq!(limit, Some(DurationMs::from_secs(120).to_proto()));
    assert_eq!(world.detail(id).notes, [""; 0]);
}

#[test]
fn late_retry_of_an_action_changes_nothing() {
    let mut world = World::new(&[1]);
    let id = world.submit("a", "ok 1", |_| {});
    world.act(id, Action::Hold).unwrap();
    assert_eq!(
        world.jobs.act(world.now, id, Action::Release, "key"),
        Ok(id)
    );
    world.run_until_over(id);
    world.elect();
    assert_eq!(
        world.jobs.act(world.now, id, Action::Release, "key"),
        Ok(id)
    );
    assert!(world.act(id, Action::Release).is_err());
}

#[test]
fn shorter_limit_says_that_running_tasks_get_no_warning() {
    let mut world = World::new(&[1]);
    let id = world.submit("a", "ok 900", |spec| {
        (spec.time_limit, spec.warn_before) = (Some(Span::secs(600)), Some(Span::secs(30)));
    });
    world.run(3);
    assert_eq!(world.jobs.jobs[&id].note_on_earlier_limits(), None);
    world.act(id, time_limit(60)).unwrap();
    let note = world.jobs.jobs[&id].note_on_earlier_limits().unwrap();
    assert!(note.contains("without a warning signal"), "{note}");
}

#[test]
fn invalid_changes_are_refused() {
    let mut world = World::new(&[1]);
    let service = world.submit("web", "ok 9", |it| it.service = Some(Service::default()));
    let schedule = world.submit("tick", "ok 9", |it| it.schedule = Some("@daily".to_owned()));
    let id = world.submit("a", "ok 9", |spec| {
        (spec.time_limit, spec.warn_before) = (Some(Span::secs(60)), Some(Span::secs(30)));
    });
    let plain = world.submit("b", "ok 9", |_| {});
    for (id, action, expected) in [
        (service, priority(1), "is a service"),
        (schedule, Action::Hold, "pause it"),
        (id, Action::Update(Amendment::default()), "set one of them"),
        (plain, time_limit(0), "must be positive"),
        (id, time_limit(30), "choose a longer limit"),
    ] {
        let text = world.act(id, action).unwrap_err().to_string();
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn team_gives_its_default_or_else_its_maximum_to_batch_jobs_only() {
    for (default, maximum, expected) in [(60, 0, 60), (60, 90, 60), (0, 90, 90)] {
        let mut world = World::new(&[1]);
        set_team_limits(&mut world, default, maximum);
        let batch = world.submit("a", "ok 1", |spec| spec.warn_before = Some(Span::secs(5)));
        let own = world.submit("b", "ok 1", |spec| spec.time_limit = Some(Span::secs(70)));
        let service = world.submit("web", "ok 9", |it| it.service = Some(Service::default()));
        let expected = [Some(Span::secs(expected)), Some(Span::secs(70)), None];
        assert_eq!(
            [batch, own, service].map(|id| limit_of(&world, id)),
            expected
        );
    }
}

#[test]
fn no_request_gets_past_the_maximum_of_a_team() {
    let mut world = World::new(&[1]);
    let long = |spec: &mut Spec| spec.time_limit = Some(Span::secs(100));
    let failed = world.submit("failed", "fail 1", long);
    let schedule = world.submit("tick", "ok 1", |spec| {
        (spec.schedule, spec.stop_grace) = (Some("@yearly".to_owned()), Some(Span::secs(9999)));
        long(spec);
    });
    world.run_until_over(failed);
    set_team_limits(&mut world, 0, 90);
    let (mut too_long, mut lingering) = (spec("a", "ok 1"), spec("b", "ok 1"));
    long(&mut too_long);
    lingering.stop_grace = Some(Span::secs(601));
    let refusals = [
        world.submit_all(vec![too_long]).err(),
        world.submit_all(vec![lingering]).err(),
        world.act(failed, time_limit(91)).err(),
        world.jobs.retry(failed, None, "").err(),
    ];
    for refusal in refusals {
        let text = refusal.unwrap().to_string();
        assert!(text.contains("the team 'default'"), "{text}");
    }
    world.act(failed, time_limit(90)).unwrap();
    world.jobs.retry(failed, None, "").unwrap();
    let run = world.act(schedule, Action::Run).unwrap();
    assert_eq!(limit_of(&world, run), Some(Span::secs(90)));
    assert_eq!(world.detail(run).spec.stop_grace, Some(Span::secs(600)));
}

#[test]
fn warning_needs_a_time_limit() {
    let mut job = spec("a", "ok 1");
    job.warn_before = Some(Span::secs(5));
    let refusal = World::new(&[1]).submit_all(vec![job]).unwrap_err();
    assert!(refusal.to_string().contains("there is no 'time_limit'"));
}

/// Returns the summaries of a sweep and of a later job, beside a notebook that may take 8 hours.
fn beside_a_notebook(limit: Option<Span>, cpus_of_next: f64) -> [caprock_jobs::view::Summary; 2] {
    let mut world = World::new(&[3]);
    world.submit("notebook", "ok 9000", |spec| {
        spec.time_limit = Some(Span::secs(8 * 3600));
    });
    world.run(2);
    let sweep = world.submit("sweep", "ok 20", |spec| {
        spec.count = 18;
        spec.time_limit = limit;
    });
    world.run(2);
    let next = world.submit("next", "ok 20", |spec| {
        spec.priority = 1;
        spec.cpus = cpus_of_next;
    });
    world.run(2);
    let mut summaries = [sweep, next].map(|id| world.detail(id).summary);
    world.jobs.add_outlooks(Reader::Cluster, &mut summaries);
    summaries
}

#[test]
fn running_array_has_no_expected_start_and_does_not_wait_for_itself() {
    for limit in [None, Some(Span::secs(3600))] {
        let mut world = World::new(&[2]);
        let id = world.submit("sweep", "ok 20", |spec| {
            spec.count = 18;
            spec.time_limit = limit;
        });
        world.run(2);
        let mut summaries = [world.detail(id).summary];
        world.jobs.add_outlooks(Reader::Cluster, &mut summaries);
        let [sweep] = summaries;
        assert_eq!(sweep.position, Some(1));
        assert_eq!((sweep.expected_start, sweep.obstacle), (None, None));
    }
}

#[test]
fn time_limit_is_no_forecast_if_a_task_of_unknown_length_may_free_the_room() {
    let [sweep, next] = beside_a_notebook(None, 1.0);
    assert_eq!((sweep.expected_start, next.expected_start), (None, None));
    assert_eq!(next.obstacle.unwrap().job, Some(sweep.id));
    let [_, large] = beside_a_notebook(Some(Span::secs(60)), 3.0);
    assert!(large.expected_start.is_some());
}
