//! The rules of time zones are a part of the replicated state.

use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::spec::zones::{Database, Release, built_in};
use caprock_model::{DurationMs, Millis};

use super::world::{World, spec};

const ZONE: &str = "Asia/Tokyo";
const RECORD: &str = "zone/Asia/Tokyo";
const HOUR: i64 = 3_600_000;

/// Returns a release in which a zone has the rules of another.
fn database(release: &str, zone: &str, rules_of: &str) -> Arc<Database> {
    Arc::new(Database {
        release: Release::parse(release).unwrap(),
        files: [(zone.to_owned(), built_in(rules_of).unwrap().to_vec())].into(),
    })
}

fn submit_noon(world: &mut World) -> JobId {
    let id = world.submit("noon", "ok 1", |spec| {
        (spec.schedule, spec.time_zone) = (Some("0 12 * * *".into()), Some(ZONE.into()));
    });
    world.run(1);
    id
}

fn next_start(world: &World, id: JobId) -> Millis {
    world.detail(id).schedule.unwrap().next_starts[0]
}

#[test]
fn newest_release_applies_whichever_master_leads() {
    let mut world = World::new(&[4]);
    let id = submit_noon(&mut world);
    let utc_hour = |world: &World| next_start(world, id).0 / HOUR % 24;
    assert_eq!(utc_hour(&world), 3);
    for (release, rules_of, expected) in [
        ("2020a", "Etc/GMT-1", 3),
        ("2999b", "Etc/GMT-8", 4),
        ("2999a", "Etc/GMT-1", 4),
    ] {
        world.jobs.set_time_zones(database(release, ZONE, rules_of));
        world.run(1);
        assert_eq!(utc_hour(&world), expected, "{release}");
        world.elect();
        world.run(1);
        assert_eq!(utc_hour(&world), expected, "{release}");
    }
    let release = world.detail(id).schedule.unwrap().time_zone_release;
    assert_eq!(release.as_deref(), Some("2999b"));
}

#[test]
fn new_rules_do_not_repeat_the_last_run() {
    let mut world = World::new(&[4]);
    let id = submit_noon(&mut world);
    let first = next_start(&world, id);
    world.now = first;
    world.run(5);
    assert_eq!(world.starts("noon"), 1);
    world
        .jobs
        .set_time_zones(database("2999a", ZONE, "Etc/GMT-8"));
    world.run(1);
    world.now += DurationMs(2 * HOUR);
    world.elect();
    world.run(5);
    assert_eq!(world.starts("noon"), 1);
    assert_eq!(next_start(&world, id), first + DurationMs(25 * HOUR));
}

#[test]
fn rules_are_written_with_the_first_schedule_of_their_zone() {
    let mut world = World::new(&[4]);
    assert!(!world.records.contains_key(RECORD));
    submit_noon(&mut world);
    world.run(1);
    assert!(world.records.contains_key(RECORD));
}

#[test]
fn zone_that_is_newer_than_caprock_works_once_a_leader_has_it() {
    let (mut world, zone) = (World::new(&[4]), "Asia/New_Province");
    let mut job = spec("noon", "ok 1");
    (job.schedule, job.time_zone) = (Some("0 12 * * *".into()), Some(zone.into()));
    let refusal = world.submit_all(vec![job.clone()]).unwrap_err().to_string();
    assert!(refusal.contains("update the package tzdata"), "{refusal}");
    world
        .jobs
        .set_time_zones(database("2999a", zone, "Etc/GMT-5"));
    let id = world.submit_all(vec![job]).unwrap()[0];
    world.run(1);
    world.elect();
    assert_eq!(next_start(&world, id).0 / HOUR % 24, 7);
}
