//! The holds of administrators, and more time for running tasks.

use caprock_jobs::JobId;
use caprock_jobs::api::Amendment;
use caprock_jobs::spec::Span;
use caprock_leader::{JobCall, LeaderView};
use caprock_model::Millis;

use super::access::{act, by, in_team, submit};
use super::world::{World, spec};
use crate::runner::Action;
use crate::runner::access::Edit;

/// Starts a job of `ann` that has a limit of a minute.
fn running_job() -> (World, JobId) {
    let (mut world, mut job) = (World::new(&[1]), in_team("shop", spec("long", "ok 900")));
    job.time_limit = Some(Span::secs(60));
    let id = submit(&mut world, "ann", job).unwrap();
    world.run(3);
    (world, id)
}

fn time_limit(seconds: i64) -> Action {
    Action::Update(Amendment {
        priority: None,
        time_limit: Some(Span::secs(seconds)),
    })
}

fn planned_seconds(world: &World, id: JobId) -> i64 {
    let job = &world.jobs.jobs[&id];
    job.time_limit_of(job.live().next().unwrap()).unwrap().0 / 1000
}

fn sends_order(world: &mut World) -> bool {
    let calls = world.jobs.take_effects().claims;
    calls.iter().any(|it| matches!(it, JobCall::Extend(_)))
}

#[test]
fn only_an_administrator_extends_a_task_and_a_new_leader_can_shorten_it_again() {
    let (mut world, id) = running_job();
    for (principal, seconds, expected) in [
        ("ann", 300, 60),
        ("ops", 300, 300),
        ("ann", 400, 300),
        ("ann", 90, 90),
    ] {
        act(&mut world, principal, id, time_limit(seconds)).unwrap();
        world.elect();
        assert_eq!(planned_seconds(&world, id), expected);
    }
    world.run(80);
    assert_eq!(world.serving("long").len(), 1);
    world.run(15);
    assert_eq!(world.reason(id), "it exceeded its time limit");
}

#[test]
fn extension_is_sent_immediately_and_whenever_the_agent_has_attached() {
    let (mut world, id) = running_job();
    act(&mut world, "ops", id, time_limit(300)).unwrap();
    world.jobs.tick(world.now);
    assert!(sends_order(&mut world));
    world.elect();
    for (attached_at, expected) in [(1, true), (1, false), (2, true)] {
        let mut view = LeaderView::default();
        view.attached_at
            .insert_mut("a1".into(), Millis(attached_at));
        world.jobs.repeat_extensions(&view);
        assert_eq!(sends_order(&mut world), expected);
    }
}

#[test]
fn legacy_agent_causes_a_warning_and_nothing_new_is_stored() {
    let (mut world, id) = running_job();
    world.agent("a1").is_legacy = true;
    world.run(1);
    let answer = by(&mut world, "ops", |jobs, now| {
        jobs.act(now, id, time_limit(300), &Edit::default())
    });
    let warning = answer.unwrap().warning.unwrap();
    assert!(warning.contains("cannot give a task more time"));
    let job = &world.jobs.jobs[&id];
    assert_eq!((&job.held_by, job.runs[0].extension), (&None, None));
}

#[test]
fn owner_cannot_end_the_hold_of_an_administrator() {
    let (mut world, id) = running_job();
    act(&mut world, "ops", id, Action::Hold).unwrap();
    act(&mut world, "ann", id, Action::Hold).unwrap();
    let task = world.lives()[0].clone();
    world.crash(&task);
    world.run_until_over(id);
    world.elect();
    world.jobs.retry(id, None, "").unwrap();
    let refusal = act(&mut world, "ann", id, Action::Release).unwrap_err();
    assert!(refusal.to_string().contains("'ops'"), "{refusal}");
    world.run(30);
    assert!(world.reason(id).ends_with("held by ops"));
    assert_eq!(world.starts("long"), 1);
    for (principal, action) in [
        ("ops", Action::Release),
        ("ann", Action::Hold),
        ("ann", Action::Release),
    ] {
        act(&mut world, principal, id, action).unwrap();
    }
    world.run(3);
    assert_eq!(world.starts("long"), 2);
}
