//! Tests what a retry does to the jobs that depend on the retried one.

use caprock_jobs::JobId;
use caprock_jobs::api::{Dependent, Retried};
use caprock_jobs::spec::slurm::ENVIRONMENT_PREFIX;
use caprock_jobs::spec::{IndexSet, Spec};
use caprock_jobs::view::State;

use super::access::{by, in_team, submit};
use super::service;
use super::world::{World, spec};
use crate::runner::Action;
use crate::runner::access::Edit;

fn after(name: &str, others: &[&str]) -> Spec {
    Spec {
        after: others.iter().map(|it| (*it).to_owned()).collect(),
        ..spec(name, "ok 9")
    }
}

fn retry(world: &mut World, principal: &str, id: JobId, indexes: Option<&str>) -> Retried {
    let indexes = indexes.map(|it| IndexSet::parse(it).unwrap());
    let retried = by(world, principal, |jobs, _| {
        jobs.retry(id, indexes.as_ref(), &Edit::default())
    });
    retried.unwrap()
}

fn names(jobs: &[Dependent]) -> Vec<&str> {
    jobs.iter().map(|it| it.name.as_str()).collect()
}

fn fail(world: &mut World, task: &str, id: JobId) {
    world.run(2);
    world.crash(task);
    world.run_until_over(id);
}

#[test]
fn retry_requeues_a_whole_pipeline_in_any_order_of_ids() {
    let mut world = World::new(&[4]);
    let specs = vec![
        after("last", &["left", "right"]),
        after("left", &["first"]),
        after("first", &[]),
        after("right", &["left"]),
        after("cleanup", &["first:any"]),
    ];
    let ids = world.submit_all(specs).unwrap();
    fail(&mut world, "first.3.0.1", ids[4]);
    world.elect();
    let retried = retry(&mut world, "ops", ids[2], None);
    assert_eq!(names(&retried.requeued), ["last", "left", "right"]);
    assert!(retried.left.is_empty());
    world.elect();
    assert_eq!(world.state(ids[0]), State::Blocked);
    world.run_until_over(ids[0]);
    assert!(ids.iter().all(|id| world.state(*id) == State::Succeeded));
    assert_eq!(world.starts("cleanup"), 1);
}

#[test]
fn job_with_two_failed_dependencies_waits_for_the_retry_of_both() {
    let mut world = World::new(&[4]);
    let specs = vec![
        after("a", &[]),
        after("b", &[]),
        after("both", &["a", "b"]),
        after("then", &["both"]),
    ];
    let ids = world.submit_all(specs).unwrap();
    fail(&mut world, "a.1.0.1", ids[0]);
    fail(&mut world, "b.2.0.1", ids[1]);
    let retried = retry(&mut world, "ops", ids[0], None);
    assert_eq!(names(&retried.left), ["both", "then"]);
    let reason = retried.left[0].reason.as_deref().unwrap();
    assert!(reason.contains("waits for job 2"), "{reason}");
    let retried = retry(&mut world, "ops", ids[1], None);
    assert_eq!(names(&retried.requeued), ["both", "then"]);
}

#[test]
fn cancellation_hold_and_dropped_update_outlast_a_retry() {
    let mut world = World::new(&[8]);
    let web = world.submit("web", "ok 9000", service);
    world.run(30);
    let mut update = Spec {
        command: "ok 9001".to_owned(),
        ..after("web", &["first"])
    };
    service(&mut update);
    let specs = vec![
        after("first", &[]),
        after("unwanted", &["first"]),
        after("held", &["first"]),
        update,
    ];
    let ids = world.submit_all(specs).unwrap();
    world.jobs.cancel_id(world.now, ids[1], false);
    world.act(ids[2], Action::Hold).unwrap();
    fail(&mut world, "first.2.0.1", ids[0]);
    assert!(!world.detail(ids[2]).summary.on_hold);
    world.elect();
    let retried = retry(&mut world, "ops", ids[0], None);
    assert_eq!(names(&retried.requeued), ["held"]);
    assert_eq!(names(&retried.left), ["web", "unwanted"]);
    world.run(60);
    assert_eq!(world.state(ids[0]), State::Succeeded);
    assert_eq!(world.state(ids[1]), State::Cancelled);
    assert!(world.detail(ids[2]).summary.on_hold);
    assert_eq!(world.starts("held"), 0);
    assert_eq!(world.detail(web).spec.command, "ok 9000");
}

#[test]
fn retry_requeues_only_what_the_caller_may_retry_and_names_only_what_it_may_see() {
    let mut world = World::new(&[4]);
    let first = submit(&mut world, "ann", in_team("shop", after("first", &[]))).unwrap();
    let urgent = Spec {
        priority: 10,
        ..after("urgent", &["1"])
    };
    let others = [
        in_team("shop", after("own", &["1"])),
        in_team("shop", urgent),
        in_team("blog", after("foreign", &["1"])),
    ];
    let ids = others.map(|spec| submit(&mut world, "ops", spec).unwrap());
    fail(&mut world, "first.1.0.1", first);
    let retried = retry(&mut world, "ann", first, None);
    assert_eq!(names(&retried.requeued), ["own@shop"]);
    assert_eq!(names(&retried.left), ["urgent@shop"]);
    let expected = [State::Blocked, State::Failed, State::Failed];
    assert_eq!(ids.map(|id| world.state(id)), expected);
}

#[test]
fn task_that_has_succeeded_runs_again_only_by_its_index() {
    let mut world = World::new(&[4]);
    let array = Spec {
        count: 2,
        ..after("a", &[])
    };
    let specs = vec![array, after("next", &["a"]), after("alarm", &["a:failed"])];
    let ids = world.submit_all(specs).unwrap();
    world.run_until_over(ids[1]);
    assert!(world.jobs.retry(ids[0], None, "").is_err());
    let retried = retry(&mut world, "ops", ids[0], Some("1"));
    assert_eq!(names(&retried.requeued), ["alarm"]);
    world.elect();
    fail(&mut world, "a.1.1.2", ids[2]);
    let starts = ["a", "next", "alarm"].map(|name| world.starts(name));
    assert_eq!((world.state(ids[0]), starts), (State::Failed, [3, 1, 1]));
}

#[test]
fn rerun_of_a_successful_job_needs_the_rights_of_a_submission() {
    let mut world = World::new(&[4]);
    let urgent = Spec {
        priority: 10,
        ..in_team("shop", after("a", &[]))
    };
    let id = submit(&mut world, "ops", urgent).unwrap();
    world.run_until_over(id);
    let first = IndexSet::parse("0").unwrap();
    let refused = by(&mut world, "ann", |jobs, _| {
        jobs.retry(id, Some(&first), &Edit::default())
    });
    assert!(refused.unwrap_err().to_string().contains("priority 10"));
}

#[test]
fn successful_script_is_not_repeated_without_its_environment() {
    let mut world = World::new(&[4]);
    let id = world.submit("a", "ok 1", |spec| {
        let name = format!("{ENVIRONMENT_PREFIX}1");
        spec.slurm.get_or_insert_default().stored_environment = Some(name);
    });
    world.run_until_over(id);
    let first = IndexSet::parse("0").unwrap();
    let refused = by(&mut world, "ops", |jobs, _| {
        jobs.retry(id, Some(&first), &Edit::default())
    });
    let text = refused.unwrap_err().to_string();
    assert!(text.ends_with("is not kept: submit it again"), "{text}");
}
