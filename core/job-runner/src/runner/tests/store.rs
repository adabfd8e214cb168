//! Workspaces, results and inputs: what a task gets, and how long the records stay.

mod paths;
mod retention;
mod schedules;
mod spare;
mod unsaved;

use caprock_jobs::api::{Amendment, Precondition};
use caprock_jobs::record::Key;
use caprock_jobs::spec::{IndexSet, Span, Spec};
use caprock_jobs::view::State;
use caprock_jobs::view::dry_run::DryRunAction;
use caprock_jobs::{Index, JobId};
use caprock_model::job_task::{Saving, Transfers};
use caprock_model::tree::{Digest, TreeId};
use caprock_registry::Accounts;

use super::access::{self, in_team};
use super::rollouts::{deploy, web};
use super::world::{World, host, spec};
use crate::runner::access::{Forbidden, Rejection};
use crate::{Action, NotStored};

const SIZE: u64 = 1_000;

fn tree(text: &str) -> TreeId {
    TreeId(Digest::of(text.as_bytes()))
}

/// Uploads a tree, and returns its name.
fn upload(world: &mut World, owner: &str, text: &str) -> String {
    let added = world.jobs.add_tree(world.now, owner, tree(text), SIZE);
    assert_eq!(added, Ok(()));
    world.apply_effects();
    tree(text).to_string()
}

/// Returns whether the log has a tree of the user `me`.
fn is_recorded(world: &World, text: &str) -> bool {
    let key = Key::Tree("me".to_owned(), tree(text));
    world.records.contains_key(&key.text())
}

fn in_workspace(text: &str, spec: Spec) -> Spec {
    let workspace = Some(tree(text).to_string());
    Spec { workspace, ..spec }
}

/// Returns a job with results, whose tasks run until the test ends them.
fn producer(name: &str) -> Spec {
    Spec {
        results: vec!["./out/".to_owned()],
        backoff: Some(Span::secs(1)),
        ..spec(name, "ok 9000000")
    }
}

fn reading(input: &str, spec: Spec) -> Spec {
    let inputs = vec![input.to_owned()];
    Spec { inputs, ..spec }
}

fn start(world: &mut World, spec: Spec) -> JobId {
    let id = world.submit_all(vec![spec]).unwrap()[0];
    world.run(3);
    id
}

fn refusal(world: &mut World, spec: Spec) -> String {
    world.submit_all(vec![spec]).unwrap_err().to_string()
}

fn transfers(world: &World, task: &str) -> Transfers {
    let mut all = world.processes().into_iter();
    let (info, _) = all.find(|it| it.0.task_id.value == task).expect(task);
    let environment = info.command.as_ref().unwrap().environment.as_ref();
    let mut variables = environment.unwrap().variables.iter();
    variables.find_map(Transfers::decode).unwrap()
}

/// Commits the logs of a task on the first agent, and these files.
fn save(world: &mut World, task: &str, files: Option<&str>) -> Result<(), NotStored> {
    let (files, logs) = (files.map(|it| (tree(it), SIZE)), (tree("logs"), SIZE));
    let saved = world
        .jobs
        .add_result(world.now, ("a1", task), files, logs, None);
    world.apply_effects();
    saved
}

fn succeed(world: &mut World, task: &str, files: &str) {
    save(world, task, Some(files)).unwrap();
    world.finish(task);
    world.run(3);
}

fn fail(world: &mut World, task: &str, files: Option<&str>) {
    save(world, task, files).unwrap();
    world.crash(task);
    world.run(10);
}

#[track_caller]
fn assert_inputs(world: &World, task: &str, expected: &[(&str, &str)]) {
    assert!(transfers(world, task).has_inputs, "{task}");
    let expected = expected.iter();
    let expected = expected.map(|(path, text)| ((*path).to_owned(), tree(text)));
    let inputs = world.jobs.inputs_of("a1", task).map(|it| it.trees);
    assert_eq!(inputs, Ok(expected.collect()));
}

#[test]
fn pipeline_passes_its_files_on_through_a_failover_at_any_step() {
    let steps: [fn(&mut World); 8] = [
        |world| drop(upload(world, "me", "code")),
        |world| {
            let mut prepare = in_workspace("code", producer("prepare"));
            prepare.set_array(IndexSet::parse("3,5").unwrap());
            let train = reading("prepare", in_workspace("code", producer("train")));
            world.submit_all(vec![prepare, train]).unwrap();
            world.run(3);
        },
        |world| save(world, "prepare.1.3.1", Some("three")).unwrap(),
        |world| succeed(world, "prepare.1.3.1", "three"),
        |world| assert_eq!(world.state(JobId(2)), State::Blocked),
        |world| succeed(world, "prepare.1.5.1", "five"),
        |world| {
            let expected = [("inputs/prepare/3", "three"), ("inputs/prepare/5", "five")];
            assert_inputs(world, "train.2.0.1", &expected);
            let got = transfers(world, "train.2.0.1");
            assert_eq!((&*got.owner, got.workspace), ("me", Some(tree("code"))));
            assert_eq!(got.results, ["out"]);
        },
        |world| succeed(world, "train.2.0.1", "model"),
    ];
    for failover in 0..=steps.len() {
        let mut world = World::new(&[4]);
        for (at, step) in steps.iter().enumerate() {
            step(&mut world);
            if at == failover {
                world.elect();
            }
        }
        let detail = world.detail(JobId(2));
        assert_eq!(detail.summary.state, State::Succeeded, "{failover}");
        let files = detail.results[0].files.clone().unwrap();
        assert_eq!((files.id, &*files.task), (tree("model"), "train.2.0.1"));
        let trees = world.records.keys().filter(|it| it.starts_with("tree/"));
        assert_eq!(trees.count(), 5, "all tasks share one record of their logs");
    }
}

#[test]
fn submission_needs_a_tree_of_its_own_owner() {
    let mut world = World::new(&[4]);
    let job = || in_workspace("code", spec("fit", "ok 1"));
    upload(&mut world, "you", "code");
    assert!(refusal(&mut world, job()).contains("has not uploaded"));
    let plan = world.jobs.clone().dry_run(world.now, vec![job()]).unwrap();
    assert_eq!((plan[0].starts.len(), plan[0].unplaced), (1, 0));
    let workspace = Some(".".to_owned());
    assert!(refusal(&mut world, Spec { workspace, ..job() }).contains("POST /trees"));
    upload(&mut world, "me", "code");
    world.elect();
    let id = start(&mut world, job());
    assert_eq!(world.state(id), State::Succeeded);
}

#[test]
fn inputs_must_have_results_of_the_same_owner() {
    let mut world = World::new(&[4]);
    let reader = |input: &str| reading(input, spec("reader", "ok 1"));
    start(&mut world, spec("plain", "ok 900"));
    let user = "you".to_owned();
    let foreign = Spec {
        user,
        ..producer("foreign")
    };
    start(&mut world, foreign);
    start(&mut world, producer("broken"));
    fail(&mut world, "broken.3.0.1", Some("half"));
    for (input, expected) in [
        ("plain", "inputs: job 'plain' has no 'results'"),
        ("foreign", "belong to another team or user"),
        ("broken", "remove it from 'inputs'"),
        ("none", "inputs: there is no job 'none'"),
    ] {
        let text = refusal(&mut world, reader(input));
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn teams_cannot_use_the_files_of_each_other() {
    let mut world = World::new(&[4]);
    let first = access::submit(&mut world, "ann", in_team("shop", producer("fit"))).unwrap();
    upload(&mut world, "team:shop", "code");
    let reader = in_team("blog", reading(&first.to_string(), spec("next", "ok 1")));
    let hidden = access::submit(&mut world, "ben", reader.clone()).unwrap_err();
    assert!(matches!(
        hidden,
        Rejection::Forbidden(Forbidden::Awaited(_))
    ));
    let of_member = access::submit(&mut world, "cat", reader).unwrap_err();
    assert!(of_member.to_string().contains("another team"));
    let job = in_workspace("code", spec("next", "ok 1"));
    assert!(access::submit(&mut world, "cat", in_team("blog", job.clone())).is_err());
    assert!(access::submit(&mut world, "cat", in_team("shop", job)).is_ok());
    let cleaned = access::by(&mut world, "ben", |jobs, now| {
        jobs.clean(now, first, &Precondition::None)
    });
    assert!(matches!(cleaned, Err(Rejection::Forbidden(_))));
}

#[test]
fn next_attempt_finds_the_last_files_of_its_own_index() {
    let mut world = World::new(&[4]);
    let (count, retries) = (2, 3);
    let sweep = Spec {
        count,
        retries,
        ..producer("fit")
    };
    let id = start(&mut world, sweep);
    assert!(!transfers(&world, "fit.1.0.1").has_inputs);
    fail(&mut world, "fit.1.0.1", Some("epoch 1"));
    fail(&mut world, "fit.1.1.1", None);
    assert_inputs(&world, "fit.1.0.2", &[("inputs/fit", "epoch 1")]);
    assert_inputs(&world, "fit.1.1.2", &[]);
    fail(&mut world, "fit.1.0.2", None);
    assert_inputs(&world, "fit.1.0.3", &[("inputs/fit", "epoch 1")]);
    let late = save(&mut world, "fit.1.0.1", Some("late"));
    assert!(matches!(late, Err(NotStored::Superseded(_))));
    succeed(&mut world, "fit.1.0.3", "epoch 2");
    let recorded = ["epoch 1", "late", "epoch 2"].map(|it| is_recorded(&world, it));
    assert_eq!(recorded, [false, false, true]);
    assert_eq!(world.detail(id).results[0].expires_at, None);
}

#[test]
fn own_files_replace_those_of_an_earlier_job_of_the_same_name() {
    let mut world = World::new(&[4]);
    start(&mut world, producer("fit"));
    succeed(&mut world, "fit.1.0.1", "monday");
    let mut next = reading("fit", producer("fit"));
    next.retries = 1;
    start(&mut world, next);
    assert_inputs(&world, "fit.2.0.1", &[("inputs/fit", "monday")]);
    fail(&mut world, "fit.2.0.1", Some("tuesday"));
    assert_inputs(&world, "fit.2.0.2", &[("inputs/fit", "tuesday")]);
}

#[test]
fn only_the_agent_of_a_task_stores_its_results_and_lists_its_inputs() {
    let mut world = World::new(&[4]);
    start(&mut world, producer("fit"));
    let (now, logs) = (world.now, (tree("logs"), SIZE));
    let foreign = world
        .jobs
        .add_result(now, ("a2", "fit.1.0.1"), None, logs, None);
    assert!(matches!(foreign, Err(NotStored::Superseded(_))));
    assert!(world.jobs.inputs_of("a2", "fit.1.0.1").is_err());
    world.restore();
    let early = world
        .jobs
        .add_result(now, ("a1", "fit.1.0.1"), None, logs, None);
    assert!(matches!(early, Err(NotStored::Unavailable(_))));
    world.elect();
    world.jobs.set_state_space(Accounts::default(), 100);
    let full = save(&mut world, "fit.1.0.1", Some("out"));
    assert!(matches!(full, Err(NotStored::Full(_))));
    assert!(!is_recorded(&world, "out"));
}

#[test]
fn task_succeeds_only_with_a_record_of_its_own_files() {
    let mut world = World::new(&[4]);
    let mut job = producer("fit");
    job.retries = 1;
    let id = start(&mut world, job);
    fail(&mut world, "fit.1.0.1", Some("checkpoint"));
    world.finish("fit.1.0.2");
    world.run(3);
    assert_eq!(world.state(id), State::Failed);
    assert!(world.reason(id).contains("do not have its results"));
}

#[test]
fn gang_needs_the_results_of_rank_0_only() {
    let mut world = World::new(&[4]);
    let mut gang = producer("fit");
    (gang.gang, gang.count) = (true, 2);
    let id = start(&mut world, gang);
    let is_optional = |task: &str| transfers(&world, task).are_results_optional;
    assert_eq!(["fit.1.0.1", "fit.1.1.1"].map(is_optional), [false, true]);
    save(&mut world, "fit.1.1.1", None).unwrap();
    world.finish("fit.1.1.1");
    succeed(&mut world, "fit.1.0.1", "model");
    assert_eq!(world.state(id), State::Succeeded);
    start(&mut world, reading("fit", spec("next", "ok 900")));
    assert_inputs(&world, "next.2.0.1", &[("inputs/fit/0", "model")]);
}

#[test]
fn rank_0_saves_its_results_although_a_peer_has_failed_after_its_exit() {
    let mut world = World::new(&[4]);
    let mut gang = producer("fit");
    (gang.gang, gang.ends_with_rank_0, gang.count) = (true, true, 2);
    let id = start(&mut world, gang);
    world.report("fit.1.0.1", &Saving { obstacle: None }.to_string());
    world.crash("fit.1.1.1");
    world.run(600);
    assert_eq!(world.serving("fit").len(), 1);
    succeed(&mut world, "fit.1.0.1", "model");
    assert_eq!(world.state(id), State::Succeeded);
}

#[test]
fn waiting_result_is_explained_and_trips_no_time_limit() {
    let mut world = World::new(&[4]);
    let id = start(&mut world, producer("fit"));
    let obstacle = Some("the store is full");
    world.report("fit.1.0.1", &Saving { obstacle }.to_string());
    let expected = "its results wait in the sandbox: the store is full";
    assert_eq!(world.reason(id), expected);
    world.elect();
    assert_eq!(world.reason(id), expected);
    let shorter = Amendment {
        priority: None,
        time_limit: Some(Span::secs(5)),
    };
    world.act(id, Action::Update(shorter)).unwrap();
    world.run(60);
    succeed(&mut world, "fit.1.0.1", "model");
    assert_eq!(world.state(id), State::Succeeded);
}

#[test]
fn job_waits_for_an_agent_that_can_transfer_its_files() {
    let mut world = World::new(&[4]);
    world.agent("a1").is_legacy = true;
    let id = start(&mut world, producer("fit"));
    let plain = start(&mut world, spec("plain", "ok 1"));
    assert_eq!(world.state(plain), State::Succeeded);
    let reason = world.reason(id);
    assert!(
        reason.contains("a1: it runs Mesos or an outdated release"),
        "{reason}"
    );
    world.agents.insert("a2".into(), host(4));
    world.run(3);
    assert_eq!(world.places("fit"), ["a2"]);
}

#[test]
fn new_files_update_a_service_and_a_rollback_restores_the_old_ones() {
    let mut world = World::new(&[4]);
    let service = |code: &str| reading("fit", in_workspace(code, web("ok 9000", 1)));
    let assert_files = |world: &World, code: &str, model: &str| {
        let task = world.serving("web")[0].task_id.value.clone();
        assert_eq!(transfers(world, &task).workspace, Some(tree(code)));
        assert_inputs(world, &task, &[("inputs/fit", model)]);
    };
    let first = start(&mut world, producer("fit"));
    succeed(&mut world, "fit.1.0.1", "model 1");
    upload(&mut world, "me", "old");
    let id = deploy(&mut world, service("old"));
    deploy(&mut world, service("old"));
    assert_eq!(world.detail(id).version, 1);

    start(&mut world, producer("fit"));
    succeed(&mut world, "fit.3.0.1", "model 2");
    let plan = world.jobs.clone().dry_run(world.now, vec![service("old")]);
    let plan = plan.unwrap().remove(0);
    assert_eq!(plan.action, DryRunAction::Update);
    assert_eq!(plan.changes[0].field, "inputs");
    deploy(&mut world, service("old"));
    assert_files(&world, "old", "model 2");
    upload(&mut world, "me", "new");
    deploy(&mut world, service("new"));
    assert_files(&world, "new", "model 2");
    let history = world.detail(id).history;
    assert_eq!(history[1].changes, ["inputs"]);
    assert_eq!(history[2].changes, ["workspace"]);

    world.elect();
    assert_eq!(world.detail(first).results[0].expires_at, None);
    world.act(id, Action::Rollback(Some(1))).unwrap();
    world.run(60);
    assert_files(&world, "old", "model 1");
}

#[test]
fn administrator_edits_a_service_without_uploading_its_workspace() {
    let mut world = World::new(&[4]);
    upload(&mut world, "robot", "code");
    let service = |command: &str| in_workspace("code", web(command, 1));
    access::submit(&mut world, "robot", service("ok 9000")).unwrap();
    world.run(60);
    access::submit(&mut world, "ops", service("ok 9001")).unwrap();
    world.run(60);
    assert_eq!(transfers(&world, "web.1.0.2").owner, "robot");
    let batch = in_workspace("code", spec("other", "ok 1"));
    assert!(access::submit(&mut world, "ops", batch).is_err());
}

#[test]
fn same_content_with_other_times_replaces_a_lost_workspace() {
    let mut world = World::new(&[4]);
    let submit = |world: &mut World, times: &str, content: &str| {
        let name = format!("{}+{}", upload(world, "me", times), tree(content).0);
        let mut spec = spec(times, "ok 1");
        spec.workspace = Some(name);
        spec.after = vec!["gate".to_owned()];
        start(world, spec)
    };
    start(&mut world, spec("gate", "ok 9000000"));
    let ids = [("old", "code"), ("other", "edited")].map(|it| submit(&mut world, it.0, it.1));
    let lost = ["old", "other"].map(|it| ("me".to_owned(), tree(it), true));
    world.jobs.set_trees_lost(lost.into());
    submit(&mut world, "new", "code");
    world.finish("gate.1.0.1");
    world.run(3);
    world.elect();
    world.run(3);
    assert_eq!(world.state(ids[0]), State::Succeeded);
    assert!(world.reason(ids[1]).starts_with("its workspace is lost"));
}

#[test]
fn tasks_wait_while_their_files_are_lost() {
    let mut world = World::new(&[4]);
    start(&mut world, producer("fit"));
    upload(&mut world, "me", "code");
    let reader = || reading("fit", in_workspace("code", spec("next", "ok 1")));
    let id = start(&mut world, reader());
    save(&mut world, "fit.1.0.1", Some("model")).unwrap();
    let mark = |world: &mut World, text: &str, is_lost: bool| {
        let trees = vec![("me".to_owned(), tree(text), is_lost)];
        world.jobs.set_trees_lost(trees);
        world.run(3);
    };
    mark(&mut world, "code", true);
    mark(&mut world, "model", true);
    assert_eq!(world.jobs.inputs_of("a1", "fit.1.0.1").unwrap().trees, []);
    world.finish("fit.1.0.1");
    world.run(3);
    world.elect();
    assert!(world.reason(id).starts_with("its workspace is lost"));
    assert!(refusal(&mut world, reader()).contains("has not uploaded"));
    upload(&mut world, "me", "code");
    world.run(3);
    assert!(
        world
            .reason(id)
            .starts_with("the results of job 1 are lost")
    );
    let result = world.detail(JobId(1)).results.remove(0);
    assert_eq!(result.index, Index(0));
    assert!(result.files.unwrap().lost && !result.logs.lost);
    assert_eq!(world.starts("next"), 0);
    mark(&mut world, "model", false);
    world.run(3);
    assert_eq!(world.state(id), State::Succeeded);
}
