//! Tests the copies from which readers list and explain jobs.

use caprock_access::{Common, Rights};
use caprock_jobs::spec::{Service, Span, Spec};
use caprock_jobs::view::{Filter, State, Summary};
use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Millis, Resources};
use caprock_registry::{Limits, Registry};

use super::world::{World, spec};
use crate::runner::access::{Guarded, Judge};
use crate::runner::queue::need::Need;
use crate::runner::view::published::EXACT_JOBS_MAX;
use crate::runner::view::samples::Samples;
use crate::runner::{Explainer, View};

fn read<T>(view: &View, read: impl FnOnce(&Guarded<'_>) -> T) -> T {
    let file = r#"{"role_bindings": [{"role": "admin", "principals": ["ops"]}]}"#;
    let file: Common = serde_json::from_str(file).unwrap();
    let judge = Judge {
        rights: &Rights::new(file, Some("ops")),
        registry: &Registry::new(Limits::default()),
        root_submissions: true,
    };
    view.read(judge, read)
}

fn status(view: &View, id: JobId) -> Summary {
    read(view, |jobs| {
        let job = jobs.find(&id.to_string()).unwrap();
        job.with_outlook(job.detail().unwrap().summary)
    })
}

#[test]
fn list_explains_only_the_jobs_that_are_asked_for() {
    let mut world = World::new(&[1]);
    world.submit_all(vec![spec("work", "ok 100"); 2]).unwrap();
    world.run(2);
    read(&View::new(world.now, world.jobs.clone(), None), |jobs| {
        let (brief, whole) = (
            jobs.list(|_| true),
            jobs.select(&Filter::default(), |_| true),
        );
        assert_eq!((brief[1].reason.as_str(), brief[1].position), ("", None));
        assert!(whole[1].reason.starts_with("no agent has room"));
        assert_eq!(Vec::from_iter(brief.iter().map(jobs.explainer())), whole);
    });
}

#[test]
fn states_and_positions_are_current_even_in_a_long_queue() {
    for length in [3, EXACT_JOBS_MAX + 1] {
        let mut world = World::new(&[]);
        let ids = world
            .submit_all(vec![spec("work", "ok 1"); length])
            .unwrap();
        world.run(1);
        let first = View::new(world.now, world.jobs.clone(), None);
        assert_eq!(status(&first, ids[1]).position, Some(2));
        world.jobs.cancel_id(world.now, ids[0], false);
        let new = world.submit("new", "ok 1", |_| {});
        assert_eq!(status(&first, ids[0]).state, State::Queued);

        let second = View::new(world.now, world.jobs.clone(), Some(&first));
        let cancelled = status(&second, ids[0]);
        assert_eq!(
            (cancelled.state, cancelled.position),
            (State::Cancelled, None)
        );
        assert_eq!(status(&second, new).position, Some(length));
        assert_eq!(status(&second, ids[1]).position, Some(1));
    }
}

#[test]
fn new_job_in_a_long_queue_waits_for_the_next_shared_forecast() {
    let mut world = World::new(&[1]);
    let mut work = spec("work", "ok 100");
    work.time_limit = Some(Span::secs(3_600));
    let ids = world.submit_all(vec![work; EXACT_JOBS_MAX + 1]).unwrap();
    world.run(2);
    let first = View::new(world.now, world.jobs.clone(), None);
    assert!(status(&first, ids[1]).expected_start.is_some());

    let new = world.submit("new", "ok 1", |it| it.priority = 5);
    for (seconds, is_forecast) in [(0, false), (5, true)] {
        let now = world.now + DurationMs::from_secs(seconds);
        let shown = status(&View::new(now, world.jobs.clone(), Some(&first)), new);
        assert_eq!(shown.position, Some(1));
        assert_eq!(shown.expected_start.is_some(), is_forecast);
    }
}

#[test]
fn status_of_a_job_behind_the_plan_needs_no_forecast() {
    let mut world = World::new(&[1]);
    let work = vec![spec("work", "ok 100"); EXACT_JOBS_MAX + 1];
    let ids = world.submit_all(work).unwrap();
    world.run(2);
    let view = View::new(world.now, world.jobs.clone(), None);
    assert_eq!(status(&view, ids[500]).position, Some(500));
    assert!(!view.has_forecast());
    status(&view, ids[1]);
    assert!(view.has_forecast());
}

#[test]
fn explanation_examines_one_agent_of_each_kind_unless_their_number_matters() {
    let mut world = World::new(&[2, 2, 2, 4, 4]);
    let single = world.submit("single", "ok 1", |it| it.cpus = 9.0);
    let gang = world.submit("gang", "ok 1", |it| {
        (it.cpus, it.count, it.gang) = (9.0, 2, true);
    });
    world.run(1);
    let examined = [single, gang].map(|id| {
        let need = Need::new(&world.jobs, &world.jobs.jobs[&id], Index(0));
        Samples::default().for_run(&world.jobs, &need).len()
    });
    assert_eq!(examined, [2, 5]);
}

#[test]
fn list_examines_the_agents_once_for_all_roles_without_reservations() {
    let mut world = World::new(&[1]);
    world.agent("a1").total += Resources::parse("cpus(gold):2", "*").unwrap();
    let in_role = |role: &str| Spec {
        role: Some(role.to_owned()),
        cpus: 3.0,
        count: 2,
        ..spec("work", "ok 100")
    };
    let ids = world.submit_all(["a", "gold/x", "b"].map(in_role).into());
    world.run(3);
    let explainer = Explainer::new(&world.jobs);
    let reason = |id: JobId| explainer.why_waiting(&world.jobs.jobs[&id]).unwrap();
    let reasons = Vec::from_iter(ids.unwrap().into_iter().map(reason));
    assert!(reasons[0].starts_with("no agent is large"), "{reasons:?}");
    assert!(reasons[1].starts_with("no agent has room"), "{reasons:?}");
    assert_eq!(reasons[2], reasons[0]);
    assert_eq!(explainer.samples.requests.get(), 2);
}

#[test]
fn periodic_checks_visit_the_jobs_only_after_a_change() {
    let mut world = World::new(&[2]);
    let troubled = |world: &World, since| {
        let jobs = world.jobs.services_and_failures(since);
        Vec::from_iter(jobs.iter().map(|job| job.id))
    };
    let old = world.submit("old", "fail 1", |_| {});
    world.submit("nightly", "ok 1", |it| {
        it.schedule = Some("0 3 29 2 *".into());
    });
    world.run(5);
    assert_eq!(troubled(&world, Millis(0)), [old]);
    assert!(!world.jobs.is_busy());
    world.run(5);
    assert!(world.jobs.jobs.has_surveys());

    let since = world.now;
    let web = world.submit("web", "ok 900", |it| it.service = Some(Service::default()));
    let new = world.submit("new", "fail 1", |_| {});
    assert!(!world.jobs.jobs.has_only_idle_schedules());
    assert_eq!(troubled(&world, since), [web]);
    world.run(5);
    assert_eq!(troubled(&world, since), [web, new]);
    assert_eq!(troubled(&world, Millis(0)), [old, web, new]);
}

#[test]
fn census_lists_services_and_failures_and_only_counts_the_queue() {
    let mut world = World::new(&[2]);
    let failed = world.submit("broken", "fail 1", |_| {});
    let web = world.submit("web", "ok 900", |it| it.service = Some(Service::default()));
    world.run(3);
    world.submit_all(vec![spec("work", "ok 100"); 4]).unwrap();
    world.run(2);
    let view = View::new(world.now, world.jobs.clone(), None);
    let census = read(&view, |jobs| jobs.census(|_| true));
    let listed = Vec::from_iter(census.listed.iter().map(|job| job.id));
    assert_eq!(listed, [failed, web]);
    assert_eq!(census.others, [(State::Running, 1), (State::Queued, 3)]);
    let hidden = read(&view, |jobs| jobs.census(|_| false));
    assert!(hidden.listed.is_empty() && hidden.others.is_empty());
}
