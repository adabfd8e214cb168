//! How long trees and results stay, and what ends that earlier.

use caprock_jobs::spec::{IndexSet, Spec};
use caprock_jobs::view::State;
use caprock_jobs::{Index, JobId};
use caprock_model::DurationMs;
use caprock_registry::Accounts;

use super::super::standby::Follower;
use super::super::world::{World, spec};
use super::{
    SIZE, in_workspace, is_recorded, producer, reading, refusal, start, succeed, transfers, tree,
    upload,
};
use crate::Action;

/// Lets time pass, under a new leader.
fn pass_hours(world: &mut World, hours: i64) {
    world.elect();
    world.now += DurationMs(hours * 3_600_000);
    world.run(1);
}

fn clean(world: &mut World, id: JobId) -> Result<(usize, u64), String> {
    let cleaned = world.jobs.clean(world.now, id);
    world.apply_effects();
    (cleaned.map(|it| (it.results, it.bytes))).map_err(|it| it.to_string())
}

#[test]
fn unused_upload_stays_a_day_after_its_last_renewal() {
    let mut world = World::new(&[]);
    upload(&mut world, "me", "code");
    pass_hours(&mut world, 23);
    upload(&mut world, "me", "code");
    let day = DurationMs::from_secs(24 * 3600);
    assert_eq!(world.jobs.next_tick(world.now), Some(world.now + day));
    pass_hours(&mut world, 23);
    assert!(is_recorded(&world, "code"));
    pass_hours(&mut world, 2);
    assert!(!is_recorded(&world, "code"));
}

#[test]
fn workspace_stays_while_a_job_waits_and_then_for_the_retention() {
    let mut world = World::new(&[]);
    upload(&mut world, "me", "code");
    let id = start(&mut world, in_workspace("code", spec("fit", "fail 1")));
    pass_hours(&mut world, 1000);
    assert!(clean(&mut world, id).unwrap_err().contains("still needs"));
    world.agents.insert("a1".into(), super::host(1));
    world.run_until_over(id);
    pass_hours(&mut world, 7 * 24 - 1);
    world.jobs.retry(id, None, "").unwrap();
    world.run_until_over(id);
    pass_hours(&mut world, 7 * 24 - 1);
    assert!(is_recorded(&world, "code"));
    pass_hours(&mut world, 2);
    assert!(!is_recorded(&world, "code"));
    let text = world.jobs.retry(id, None, "").unwrap_err().to_string();
    assert!(text.contains("its workspace has expired"), "{text}");
}

#[test]
fn results_outlast_the_history_and_their_readers() {
    let (mut world, mut follower) = (World::new(&[4]), Follower::new());
    let id = start(&mut world, producer("fit").with_count(2));
    succeed(&mut world, "fit.1.0.1", "zero");
    follower.follow(&world).unwrap();
    succeed(&mut world, "fit.1.1.1", "one");
    let plain = start(&mut world, spec("plain", "ok 1"));
    start(&mut world, spec("last", "ok 1"));
    let shrink_history = |world: &mut World| {
        world.jobs.set_state_space(Accounts::default(), 1);
        world.run(1);
        world.elect();
    };
    shrink_history(&mut world);
    follower.follow(&world).unwrap();
    assert!(world.jobs.spec(plain).is_none());
    let detail = world.detail(id);
    assert!(detail.details_expired);
    assert_eq!(detail.results[1].index, Index(1));

    pass_hours(&mut world, 6 * 24);
    let reader = || reading("fit", spec("next", "ok 9000000"));
    let next = start(&mut world, reader());
    pass_hours(&mut world, 6 * 24);
    follower.follow(&world).unwrap();
    assert_eq!(world.detail(id).results[0].expires_at, None);
    let task = format!("next.{next}.0.1");
    assert_eq!(world.jobs.inputs_of("a1", &task).unwrap().trees.len(), 2);
    assert!(clean(&mut world, id).unwrap_err().contains("is an input"));
    world.finish(&task);
    world.run(3);
    pass_hours(&mut world, 6 * 24);
    follower.follow(&world).unwrap();
    assert!(is_recorded(&world, "zero"));

    pass_hours(&mut world, 25);
    follower.follow(&world).unwrap();
    let is_stored = |key: &String| key.starts_with("tree/") || key.starts_with("result/");
    assert!(!world.records.keys().any(is_stored));
    assert!(refusal(&mut world, reader()).contains("have expired"));
    shrink_history(&mut world);
    assert!(world.jobs.spec(id).is_none());
}

#[test]
fn shorter_retention_applies_to_existing_results() {
    let mut world = World::new(&[4]);
    let id = start(&mut world, producer("fit"));
    succeed(&mut world, "fit.1.0.1", "model");
    world.jobs.set_store_retention(DurationMs::from_secs(60));
    world.run(50);
    assert_eq!(world.detail(id).results.len(), 1);
    world.run(10);
    let detail = world.detail(id);
    assert!(detail.results.is_empty() && detail.notes[0].contains("have expired"));
}

#[test]
fn shorter_retention_is_judged_by_the_results_that_have_a_date() {
    let mut world = World::new(&[4]);
    let early = |world: &World, seconds| {
        let early = (world.jobs).early_expiry(world.now, DurationMs::from_secs(seconds));
        early.map(|it| (it.jobs, it.jobs_now))
    };
    let id = start(&mut world, producer("fit"));
    assert_eq!(early(&world, 1), None);
    succeed(&mut world, "fit.1.0.1", "model");
    world.run(50);
    let week = 7 * 24 * 3600;
    let expected = [Some((1, 1)), Some((1, 0)), None];
    assert_eq!([10, week - 1, week].map(|it| early(&world, it)), expected);
    clean(&mut world, id).unwrap();
    assert_eq!(early(&world, 1), None);
}

#[test]
fn cleaning_keeps_what_another_job_has_used() {
    let mut world = World::new(&[4]);
    upload(&mut world, "me", "code");
    let [one, two] = ["one", "two"].map(|name| {
        let id = start(&mut world, in_workspace("code", producer(name)));
        succeed(&mut world, &format!("{name}.{id}.0.1"), name);
        id
    });
    assert_eq!(clean(&mut world, one), Ok((1, SIZE)));
    assert_eq!(clean(&mut world, one), Ok((0, 0)));
    world.elect();
    let text = refusal(&mut world, reading("one", spec("next", "ok 1")));
    assert!(text.contains("were cleaned"), "{text}");
    assert!(is_recorded(&world, "code") && is_recorded(&world, "logs"));
    assert_eq!(clean(&mut world, two), Ok((1, 3 * SIZE)));
    assert!(!world.records.keys().any(|it| it.starts_with("tree/")));
}

#[test]
fn each_run_of_a_schedule_has_its_workspace_and_can_be_cleaned() {
    let mut world = World::new(&[4]);
    upload(&mut world, "me", "code");
    let schedule = Spec {
        schedule: Some("0 0 1 1 *".to_owned()),
        ..in_workspace("code", producer("fit"))
    };
    let id = start(&mut world, schedule);
    for files in ["first", "second"] {
        pass_hours(&mut world, 48);
        let task = format!("fit.{}.0.1", world.act(id, Action::Run).unwrap());
        world.run(3);
        assert_eq!(transfers(&world, &task).workspace, Some(tree("code")));
        succeed(&mut world, &task, files);
    }
    let next = start(&mut world, reading("fit", spec("next", "ok 900")));
    assert_eq!(world.state(next), State::Running);
    assert_eq!(clean(&mut world, id), Ok((1, SIZE)));
    let recorded = ["code", "first", "second"].map(|it| is_recorded(&world, it));
    assert_eq!(recorded, [true, false, true]);
}

#[test]
fn each_result_of_a_large_array_writes_only_its_own_records() {
    const COUNT: u32 = 500;
    let mut world = World::new(&[COUNT]);
    let id = start(&mut world, producer("fit").with_count(COUNT));
    world.run(10);
    for index in 0..COUNT {
        let (task, files) = (format!("fit.1.{index}.1"), tree(&index.to_string()));
        let (files, logs) = (Some((files, SIZE)), (tree("logs"), SIZE));
        let saved = world
            .jobs
            .add_result(world.now, ("a1", &task), files, logs, None);
        assert_eq!(saved, Ok(()));
        let written = world.jobs.take_effects().records.len();
        assert_eq!(written, if index == 0 { 3 } else { 2 });
    }
    assert_eq!(world.detail(id).results.len(), COUNT as usize);
}

#[test]
fn records_are_charged_to_the_owner_of_the_files() {
    let (mut world, mut follower) = (World::new(&[4]), Follower::new());
    start(&mut world, producer("fit"));
    let mut charged = |world: &World| {
        follower.follow(world).unwrap();
        let accounts = follower.registry.accounts();
        ["me", "a/b"].map(|owner| accounts.share(owner, 0).own)
    };
    let before = charged(&world);
    upload(&mut world, "a/b", "code");
    super::save(&mut world, "fit.1.0.1", Some("model")).unwrap();
    let after = charged(&world);
    assert!(after[0] > before[0] + 1_000 && after[1] > before[1]);
}

#[test]
fn retry_does_not_replace_results_that_an_unfinished_job_reads() {
    let mut world = World::new(&[4]);
    let id = start(&mut world, producer("fit"));
    succeed(&mut world, "fit.1.0.1", "model");
    let next = start(&mut world, reading("fit", spec("next", "ok 60")));
    let first = IndexSet::parse("0").unwrap();
    let refused = world.jobs.retry(id, Some(&first), "");
    let text = refused.unwrap_err().to_string();
    assert!(text.contains("is an input of job 2"), "{text}");
    world.run_until_over(next);
    world.jobs.retry(id, Some(&first), "").unwrap();
}
