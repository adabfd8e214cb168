//! Which files give way when their owner needs space, and how the store's contents are listed.

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::storage::Storage;
use caprock_model::DurationMs;

use super::super::rollouts::{deploy, web};
use super::super::world::{World, spec};
use super::{SIZE, in_workspace, is_recorded, producer, reading, start, succeed, tree, upload};
use crate::Action;

fn update(world: &mut World, code: &str) -> JobId {
    upload(world, "me", code);
    deploy(world, in_workspace(code, web("ok 9000000", 1)))
}

#[track_caller]
fn assert_spare(world: &World, expected: &[&str]) {
    let expected = Vec::from_iter(expected.iter().map(|it| tree(it)));
    assert_eq!(world.jobs.spare_trees(world.now, "me"), expected);
    assert_eq!(world.jobs.spare_trees(world.now, "you"), []);
}

fn release(world: &mut World, texts: &[&str]) -> usize {
    let trees = Vec::from_iter(texts.iter().map(|it| tree(it)));
    let released = world.jobs.release_trees(world.now, "me", &trees);
    world.apply_effects();
    released
}

fn storage(world: &World) -> Storage {
    world.jobs.storage(usize::MAX, |_| true, |_| true)
}

#[test]
fn old_versions_give_way_but_not_the_target_of_an_automatic_rollback() {
    let mut world = World::new(&[4]);
    let [.., id] = ["one", "two", "three"].map(|code| update(&mut world, code));
    upload(&mut world, "me", "broken");
    let broken = in_workspace("broken", web("fail 1", 1));
    world.submit_all(vec![broken]).unwrap();
    world.elect();
    assert_spare(&world, &["one", "two"]);
    assert_eq!(release(&mut world, &["one", "three", "broken"]), 1);
    world.elect();
    world.run(700);
    assert_eq!(world.detail(id).version, 3);
    assert_spare(&world, &["two", "broken"]);

    let history = world.detail(id).history;
    let lacking = history.iter().map(|it| it.missing_files.is_some());
    assert_eq!(Vec::from_iter(lacking), [true, false, false, false]);
    let refusal = world.act(id, Action::Rollback(Some(1))).unwrap_err();
    assert!(refusal.to_string().contains("was released"), "{refusal}");
    upload(&mut world, "me", "one");
    assert_spare(&world, &["two", "broken"]);
    world.act(id, Action::Rollback(Some(1))).unwrap();
}

#[test]
fn old_version_stays_while_an_instance_or_another_job_uses_its_workspace() {
    let mut world = World::new(&[4]);
    update(&mut world, "one");
    let batch = start(&mut world, in_workspace("one", spec("batch", "ok 300")));
    update(&mut world, "two");
    assert_spare(&world, &[]);
    world.run_until_over(batch);
    assert_spare(&world, &["one"]);

    // The third update interrupts one whose instance has started, and is no fallback.
    upload(&mut world, "me", "three");
    start(&mut world, in_workspace("three", web("ok 9000000", 1)));
    upload(&mut world, "me", "four");
    let last = in_workspace("four", web("ok 9000000", 1));
    world.submit_all(vec![last]).unwrap();
    assert_spare(&world, &["one"]);
    world.run(60);
    assert_spare(&world, &["one", "two", "three"]);
}

#[test]
fn replaced_definitions_and_unused_uploads_give_way_but_finished_jobs_do_not() {
    let mut world = World::new(&[4]);
    upload(&mut world, "me", "unused");
    upload(&mut world, "me", "batch");
    start(&mut world, in_workspace("batch", spec("batch", "fail 1")));
    for code in ["first", "second"] {
        upload(&mut world, "me", code);
        let schedule = Spec {
            schedule: Some("0 0 1 1 *".to_owned()),
            ..in_workspace(code, spec("nightly", "ok 1"))
        };
        start(&mut world, schedule);
    }
    assert_spare(&world, &["first"]);
    world.elect();
    world.run(601);
    assert_spare(&world, &["unused", "first"]);
    assert_eq!(storage(&world).owners[0].unused_bytes, 2 * SIZE);
}

#[test]
fn cleaning_a_running_service_releases_every_version_that_no_longer_runs() {
    let mut world = World::new(&[4]);
    let codes = Vec::from_iter((0..13).map(|it| it.to_string()));
    let ids = Vec::from_iter(codes.iter().map(|code| update(&mut world, code)));
    let old = Vec::from_iter(codes[..12].iter().map(String::as_str));
    assert_spare(&world, &old);
    let row = storage(&world).jobs.remove(0);
    assert_eq!(row.workspace_bytes, SIZE);
    assert_eq!(row.old_versions_bytes, 9 * SIZE);
    for bytes in [12 * SIZE, 0] {
        assert_eq!(world.jobs.clean(world.now, ids[0]).unwrap().bytes, bytes);
        world.apply_effects();
    }
    assert!(is_recorded(&world, "12"));
    world.act(ids[0], Action::Restart).unwrap();
}

#[test]
fn results_that_only_old_versions_read_give_way_after_their_retention() {
    let mut world = World::new(&[4]);
    let [(first, id), _, (last, _)] = ["old", "newer", "newest"].map(|model| {
        let fit = start(&mut world, producer("fit"));
        succeed(&mut world, &format!("fit.{fit}.0.1"), model);
        let service = reading("fit", web("ok 9000000", 1));
        (fit, deploy(&mut world, service))
    });
    assert_spare(&world, &[]);
    assert!(world.jobs.clean(world.now, last).is_err());
    assert_eq!(world.jobs.clean(world.now, first).unwrap().results, 1);
    world.apply_effects();
    let refusal = world.act(id, Action::Rollback(Some(1))).unwrap_err();
    assert!(refusal.to_string().contains("were released"), "{refusal}");

    world.jobs.set_store_retention(DurationMs::from_secs(1));
    assert_spare(&world, &["newer"]);
    assert_eq!(release(&mut world, &["newer", "newest"]), 1);
    assert!(!is_recorded(&world, "newer") && is_recorded(&world, "newest"));
}

#[test]
fn storage_lists_the_largest_visible_jobs_also_after_a_failover() {
    let mut world = World::new(&[4]);
    upload(&mut world, "me", "code");
    upload(&mut world, "you", "other");
    let small = start(&mut world, in_workspace("code", spec("small", "ok 1")));
    let large = start(&mut world, producer("large").with_count(3));
    for (index, files) in ["a", "b", "a"].into_iter().enumerate() {
        succeed(&mut world, &format!("large.{large}.{index}.1"), files);
    }
    let sizes = |it: Storage| Vec::from_iter(it.jobs.iter().map(|it| (it.id, it.bytes())));
    let before = storage(&world);
    world.elect();
    assert_eq!(storage(&world), before);
    assert_eq!(before.owners.len(), 2);
    assert_eq!(sizes(before), [(large, 3 * SIZE), (small, SIZE)]);
    assert_eq!(world.jobs.storage(1, |_| true, |_| true).omitted_jobs, 1);
    let partial = (world.jobs).storage(9, |it| it == "you", |it| it.name == "small");
    assert_eq!(partial.owners.len(), 1);
    assert_eq!(sizes(partial), [(small, SIZE)]);
    world.jobs.clean(world.now, large).unwrap();
    world.apply_effects();
    assert_eq!(sizes(storage(&world)), [(small, SIZE)]);
}
