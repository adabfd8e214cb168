//! What a task finds at each path in `inputs`: its checkpoint, and the further names of an input.

use caprock_jobs::JobId;
use caprock_jobs::spec::{IndexSet, Spec};
use caprock_model::job_task::Tally;
use caprock_registry::OLDEST_REVISION;

use super::super::world::{World, spec};
use super::{SIZE, assert_inputs, is_recorded, producer, reading, start, succeed, tree};

/// Ends a task that leaves a tree with so many files.
fn leave(world: &mut World, task: &str, (text, files): (&str, u64), has_succeeded: bool) {
    let (saved, logs) = (Some((tree(text), SIZE)), (tree("logs"), SIZE));
    let tally = Some(Tally {
        files,
        has_succeeded,
    });
    let saved = world
        .jobs
        .add_result(world.now, ("a1", task), saved, logs, tally);
    assert_eq!(saved, Ok(()));
    world.apply_effects();
    if has_succeeded {
        world.finish(task);
    } else {
        world.crash(task);
    }
    world.run(60);
}

fn patient(spec: Spec) -> Spec {
    Spec { retries: 9, ..spec }
}

fn stored(world: &World, id: JobId) -> String {
    let files = world.detail(id).results.remove(0).files;
    files.unwrap().task
}

#[test]
fn interrupted_attempt_with_fewer_files_leaves_the_checkpoint_as_it_was() {
    let mut world = World::new(&[4]);
    let id = start(&mut world, patient(producer("fit")));
    let attempts = [
        (("epoch 40", 3), "epoch 40"),
        (("settings", 1), "epoch 40"),
        (("half", 2), "epoch 40"),
        (("epoch 80", 3), "epoch 80"),
    ];
    for (number, (left, given)) in (1..).zip(attempts) {
        let task = format!("fit.1.0.{number}");
        leave(&mut world, &task, left, false);
        world.elect();
        let next = format!("fit.1.0.{}", number + 1);
        assert_inputs(&world, &next, &[("inputs/fit", given)]);
        assert_eq!(stored(&world, id), task, "its own results can be copied");
        assert_eq!(world.detail(id).notes.is_empty(), left.0 == given);
    }
    super::fail(&mut world, "fit.1.0.5", None);
    world.run(60);
    leave(&mut world, "fit.1.0.6", ("model", 1), true);
    let recorded = ["epoch 40", "settings", "epoch 80", "model"].map(|it| is_recorded(&world, it));
    assert_eq!(recorded, [false, false, false, true]);
}

#[test]
fn results_of_an_earlier_job_of_the_same_name_are_a_checkpoint_too() {
    let mut world = World::new(&[4]);
    start(&mut world, producer("fit"));
    leave(&mut world, "fit.1.0.1", ("monday", 2), true);
    start(&mut world, patient(reading("fit", producer("fit"))));
    leave(&mut world, "fit.2.0.1", ("settings", 1), false);
    assert_inputs(&world, "fit.2.0.2", &[("inputs/fit", "monday")]);
    let lost = vec![("me".to_owned(), tree("settings"), true)];
    world.jobs.set_trees_lost(lost);
    assert_inputs(&world, "fit.2.0.2", &[("inputs/fit", "monday")]);
}

#[test]
fn previous_revision_records_no_number_of_files() {
    let mut world = World::new(&[4]);
    world.jobs.set_common_revision(OLDEST_REVISION);
    start(&mut world, patient(producer("fit")));
    leave(&mut world, "fit.1.0.1", ("epoch 40", 3), false);
    assert!(!String::from_utf8_lossy(&world.records["result/1/0"]).contains("file_count"));
}

#[test]
fn input_has_its_name_and_an_index_unless_those_are_ambiguous() {
    let mut world = World::new(&[4]);
    for (id, name) in (1..).zip(["fit", "fit", "next", "sweep"]) {
        let mut job = producer(name);
        if name == "sweep" {
            job.set_array(IndexSet::parse("0").unwrap());
        }
        start(&mut world, job);
        succeed(&mut world, &format!("{name}.{id}.0.1"), name);
    }
    for (inputs, single_tasks, aliases) in [
        ("1 4", "1", "fit=1 sweep=4"),
        ("fit sweep", "fit", ""),
        ("1 2", "1 2", ""),
        ("1 fit", "1 fit", ""),
        ("3", "3", ""),
    ] {
        let mut job = spec("next", "ok 9");
        job.inputs = inputs.split(' ').map(str::to_owned).collect();
        let id = start(&mut world, job);
        let listed = world.jobs.inputs_of("a1", &format!("next.{id}.0.1"));
        let links = listed.unwrap().links;
        let pairs = links
            .aliases
            .iter()
            .map(|(name, id)| format!("{name}={id}"));
        let found = [
            links.single_tasks.join(" "),
            Vec::from_iter(pairs).join(" "),
        ];
        assert_eq!(found, [single_tasks, aliases], "{inputs}");
        world.run_until_over(id);
    }
}

#[test]
fn plan_names_the_job_of_each_input_but_invents_no_id() {
    let mut world = World::new(&[4]);
    start(&mut world, producer("fit"));
    let mut next = spec("next", "ok 1");
    next.inputs = vec!["1".to_owned(), "words".to_owned()];
    let plan = world
        .jobs
        .clone()
        .dry_run(world.now, vec![producer("words"), next]);
    let shown = Vec::from_iter(plan.unwrap()[1].inputs.iter().map(ToString::to_string));
    assert_eq!(shown, ["fit (job 1)", "words (of this submission)"]);
}
