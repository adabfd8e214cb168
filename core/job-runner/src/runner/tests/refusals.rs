//! A submission that would not do what it says is refused. Stored jobs are not checked again.

use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::record::Key;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::State;
use caprock_model::team::{Team, Teams};

use super::forced_updates::force;
use super::rollouts::{deploy, web};
use super::volumes::stateful;
use super::world::{World, spec};
use crate::runner::Action;

fn refusal(world: &mut World, spec: Spec) -> String {
    let planned = world.jobs.clone().dry_run(world.now, vec![spec.clone()]);
    let refusal = world.submit_all(vec![spec]).unwrap_err();
    assert_eq!(planned.unwrap_err(), refusal);
    refusal.to_string()
}

#[test]
fn refusals_name_their_remedies_in_submissions_and_plans() {
    let mut world = World::new(&[2]);
    let mut teams = Teams::default();
    let shop = Team {
        name: "shop".to_owned(),
        ..Team::default()
    };
    teams.insert(&shop.to_record());
    world.jobs.set_teams(&Arc::new(teams));
    let overlapping = Spec {
        overlap: Some(false),
        ..web("ok 900", 1)
    };
    let scheduled = Spec {
        schedule: Some("*/90 * * * *".to_owned()),
        ..spec("sync", "ok 1")
    };
    let confined = Spec {
        team: Some("shop".to_owned()),
        output: Some("/tmp/%j.out".to_owned()),
        ..spec("report", "ok 1")
    };
    for (spec, remedy) in [
        (overlapping, "'service.stop_first: true'"),
        (scheduled, "use a step of up to 60"),
        (confined, "another directory"),
    ] {
        let text = refusal(&mut world, spec);
        assert!(text.contains(remedy), "{text}");
    }
}

/// Gives a job a definition that a submission would be refused for, and loads it from the log.
fn store_invalid(world: &mut World, id: JobId, change: fn(&mut Spec)) {
    let spec = Arc::make_mut(&mut world.jobs.jobs[&id].spec);
    change(spec);
    assert!(caprock_jobs::check(spec).is_err());
    world.jobs.changed.insert(Key::Job(id));
    world.apply_effects();
    world.elect();
    assert!(caprock_jobs::check(&world.jobs.jobs[&id].spec).is_err());
}

fn name_secret(spec: &mut Spec) {
    let placeholder = "{{ secret.db }}".to_owned();
    spec.env.insert("A".to_owned(), placeholder.into());
}

#[test]
fn stored_service_still_scales_and_rolls_back() {
    let mut world = World::new(&[8]);
    let id = deploy(&mut world, web("ok 90000", 1));
    store_invalid(&mut world, id, name_secret);
    world.act(id, Action::Scale(2)).unwrap();
    world.run(60);
    assert_eq!(world.commands("web"), ["ok 90000"; 2]);
    world.submit_all(vec![web("ok 90001", 2)]).unwrap();
    world.run(1);
    world.act(id, Action::Rollback(None)).unwrap();
    world.run(60);
    assert_eq!(world.commands("web"), ["ok 90000"; 2]);
    assert!(world.jobs.jobs[&id].spec.env.contains_key("A"));
}

#[test]
fn stored_batch_job_can_still_be_retried() {
    let mut world = World::new(&[2]);
    let id = world.submit("report", "fail 5", |_| {});
    store_invalid(&mut world, id, name_secret);
    world.run_until_over(id);
    assert_eq!(world.state(id), State::Failed);
    world.jobs.retry(id, None, "").unwrap();
    world.apply_effects();
    world.run_until_over(id);
    assert_eq!(world.starts("report"), 2);
}

#[test]
fn stored_schedule_with_a_large_step_still_runs() {
    let mut world = World::new(&[2]);
    let id = world.submit("sync", "ok 1", |it| it.schedule = Some("@yearly".into()));
    store_invalid(&mut world, id, |it| {
        it.schedule = Some("*/90 * * * * *".into());
    });
    world.run(130);
    assert!(world.starts("sync") >= 2);
}

fn database(name: &str, path: &str) -> Spec {
    let mut spec = stateful("ok 90000", 1);
    spec.volumes[0].name = Some(name.to_owned());
    path.clone_into(&mut spec.volumes[0].path);
    spec
}

#[test]
fn renamed_volume_is_refused_unless_the_update_is_forced() {
    let mut world = World::new(&[2]);
    let id = deploy(&mut world, database("data", "/a"));
    deploy(&mut world, database("data", "/db"));
    for path in ["/db", "/db/"] {
        let text = refusal(&mut world, database("pgdata", path));
        assert!(text.contains("keep the name 'data'"), "{text}");
    }
    // `submit || rollback` must not undo the update before the refused one.
    world.act(id, Action::Rollback(None)).unwrap_err();
    force(&mut world, database("pgdata", "/db")).unwrap();
    world.run(60);
    assert_eq!(world.jobs.volumes_of_service(id).len(), 2);
    world.submit_all(vec![database("pgdata", "/db")]).unwrap();
    world.act(id, Action::Rollback(Some(2))).unwrap();
}

#[test]
fn renamed_volume_is_refused_after_a_cancellation() {
    let mut world = World::new(&[2]);
    let id = deploy(&mut world, database("data", "/db"));
    world.jobs.cancel_id(world.now, id, false);
    world.apply_effects();
    world.run_until_over(id);
    let text = refusal(&mut world, database("pgdata", "/db"));
    assert!(text.contains("--force"), "{text}");
}

#[test]
fn volume_that_was_never_created_can_be_renamed() {
    let mut world = World::new(&[]);
    for name in ["data", "pgdata"] {
        world.submit_all(vec![database(name, "/db")]).unwrap();
        world.run(2);
    }
}
