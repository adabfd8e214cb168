//! Tests that a dry run matches what the submission then does.

use caprock_jobs::spec::Spec;
use caprock_jobs::view::dry_run::{AgentTasks, DryRun, DryRunAction};
use caprock_model::Scalar;

use super::canaries::with_canary;
use super::rollouts::{deploy, web};
use super::volumes::stateful;
use super::world::{World, spec};

fn dry_run(world: &World, specs: Vec<Spec>) -> DryRun {
    let dry_runs = world.jobs.clone().dry_run(world.now, specs);
    dry_runs.unwrap().pop().unwrap()
}

fn agents(rows: &[AgentTasks]) -> Vec<String> {
    let each = rows.iter().map(|row| vec![row.agent_id.clone(); row.tasks]);
    each.flatten().collect()
}

#[test]
fn dry_run_predicts_the_placement_of_a_creation_and_of_an_update() {
    for version in [web, stateful] {
        let mut world = World::new(&[4, 4, 4]);
        for (command, action) in [
            ("ok 9000", DryRunAction::Create),
            ("ok 9001", DryRunAction::Update),
        ] {
            let (predicted, before) = (
                dry_run(&world, vec![version(command, 4)]),
                world.places("web"),
            );
            deploy(&mut world, version(command, 4));
            assert_eq!((predicted.action, predicted.unplaced), (action, 0));
            assert_eq!(agents(&predicted.starts), world.places("web"));
            assert_eq!(agents(&predicted.stops), before);
        }
        let predicted = dry_run(&world, vec![version("ok 9001", 4)]);
        assert_eq!(
            (predicted.action, predicted.starts.len()),
            (DryRunAction::Unchanged, 0)
        );
    }
}

#[test]
fn dry_run_lists_changed_fields_and_looks_past_dependencies_and_canaries() {
    let mut world = World::new(&[8]);
    deploy(&mut world, with_canary("ok 9000"));
    let mut update = with_canary("ok 9000");
    update.env.insert("A".to_owned(), "b".to_owned().into());
    update.after.push("migrate".to_owned());
    let predicted = dry_run(&world, vec![spec("migrate", "ok 1"), update]);
    let fields: Vec<&str> = predicted
        .changes
        .iter()
        .map(|it| it.field.as_str())
        .collect();
    assert_eq!(fields, ["after", "env.A"]);
    assert_eq!(
        (agents(&predicted.starts).len(), predicted.notes.len()),
        (3, 2)
    );
}

#[test]
fn dry_run_names_the_missing_resources() {
    let mut world = World::new(&[2]);
    deploy(&mut world, web("ok 9000", 2));
    let predicted = dry_run(&world, vec![web("ok 9001", 2)]);
    assert!(
        predicted.unplaced > 0 && predicted.reason.contains("free cpus"),
        "{predicted:?}"
    );
    world.agents.insert("a2".to_owned(), super::world::host(8));
    world.limits = [("cpus".into(), Scalar::from_units(3))].into();
    world.run(1);
    let predicted = dry_run(&world, vec![web("ok 9000", 5)]);
    assert!(
        predicted.unplaced == 2 && predicted.reason.contains("quota"),
        "{predicted:?}"
    );
}

#[test]
fn submission_reports_a_changed_count_unless_it_keeps_the_count() {
    let mut world = World::new(&[8]);
    let mut keeping = web("ok 9001", 1);
    keeping.service.as_mut().unwrap().keep_count = true;
    let id = deploy(&mut world, keeping.clone());
    assert_eq!(world.serving("web").len(), 1);
    world.act(id, crate::Action::Scale(4)).unwrap();
    world.run(20);
    let previous_count = |spec| dry_run(&world, vec![spec]).previous_count;
    assert_eq!(previous_count(web("ok 9002", 1)), Some(4));
    assert_eq!(previous_count(web("ok 9002", 4)), None);
    let kept = dry_run(&world, vec![keeping.clone()]);
    assert_eq!((kept.previous_count, kept.changes), (None, Vec::new()));
    keeping.command = "ok 9002".to_owned();
    deploy(&mut world, keeping);
    assert_eq!(world.commands("web"), ["ok 9002"; 4]);
}

#[test]
fn dry_run_neither_copies_nor_visits_finished_jobs() {
    let mut world = World::new(&[8]);
    let ids = ["a", "b", "c"].map(|name| world.submit(name, "ok 1", |_| {}));
    world.run(10);
    assert_eq!(world.jobs.jobs.open_len(), 0);
    // A job that is copied gets another reference to its definition.
    let definition = std::sync::Arc::clone(&world.jobs.jobs[&ids[0]].spec);
    let before = std::sync::Arc::strong_count(&definition);
    let mut simulation = crate::runner::dry_run::Simulation::new(world.jobs.clone(), world.now);
    let rights = caprock_access::Rights::default();
    let predicted = simulation.dry_run(world.now, &rights, vec![spec("d", "ok 1")]);
    assert_eq!(predicted.unwrap()[0].starts.len(), 1);
    assert_eq!(std::sync::Arc::strong_count(&definition), before);
}
