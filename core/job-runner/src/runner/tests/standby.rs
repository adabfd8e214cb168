//! Tests that a follower's jobs equal restored ones. The simulator also compares their tasks.

use std::sync::Arc;

use caprock_core_testing::leader::first_entry;
use caprock_jobs::QueueLimits;
use caprock_jobs::spec::Service;
use caprock_model::Millis;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{JobRecord, WriteJobs};
use caprock_registry::{Accounts, Limits, Registry};

use super::world::World;
use crate::quarantine;
use crate::runner::{Jobs, RestoreError, Standby};

pub(super) struct Follower {
    pub registry: Registry,
    standby: Standby,
}

impl Follower {
    pub fn new() -> Self {
        let (mut registry, standby) = (Registry::new(Limits::default()), Standby::default());
        registry.apply(1, &first_entry()).unwrap();
        Self { registry, standby }
    }

    /// Applies the leader's latest writes, and checks the result of an election.
    pub fn follow(&mut self, world: &World) -> Result<Jobs, RestoreError> {
        let keys = self.registry.job_records().map(|(key, _)| key);
        let keys = keys.chain(world.records.keys().map(String::as_str));
        let records = keys.filter_map(|key| {
            let value = world.records.get(key).cloned();
            (value.as_deref() != self.registry.job_record(key)).then(|| JobRecord {
                key: key.to_owned(),
                value: value.unwrap_or_default().into(),
            })
        });
        let records = records.collect();
        let entry = caprock_registry::entry(
            world.now,
            Command::WriteJobs(WriteJobs {
                records,
                ..WriteJobs::default()
            }),
        );
        self.registry
            .apply(self.registry.applied() + 1, &entry)
            .unwrap();
        self.standby.follow(world.now, &self.registry);
        self.elect(world.now)
    }

    fn elect(&self, now: Millis) -> Result<Jobs, RestoreError> {
        let records = self.registry.job_records().map(|(key, it)| (key, &it[..]));
        let promoted = self.standby.clone().promote(now, &self.registry);
        let [warm, cold] = [promoted.clone(), Jobs::restore(now, records)].map(|jobs| {
            jobs.map(|mut jobs| {
                jobs.reconcile(now, Vec::new());
                format!("{jobs:#?}")
            })
        });
        assert_eq!(warm.as_ref().err(), cold.as_ref().err());
        let (warm, cold) = (warm?, cold?);
        let (warm, cold) = (Vec::from_iter(warm.lines()), Vec::from_iter(cold.lines()));
        for (warm, cold) in warm.chunks(30).zip(cold.chunks(30)) {
            assert_eq!(warm, cold);
        }
        promoted
    }
}

#[test]
fn standby_equals_a_restore_while_jobs_of_all_kinds_come_and_go() {
    let (mut world, mut follower) = (World::new(&[4]), Follower::new());
    let web = world.submit("web", "ok 1000", |it| it.service = Some(Service::default()));
    let cron = world.submit("cron", "ok 5", |it| it.schedule = Some("* * * * *".into()));
    world.submit("array", "ok 2", |it| it.count = 3);
    world.submit("flaky", "fail 1", |it| it.retries = 2);
    for (role, command) in [("dev", "ok 1"), ("dev", "ok 9"), ("ml", "ok 1")] {
        world.submit("other", command, |it| it.role = Some(role.into()));
    }
    world.submit("array", "ok 2", |it| (it.count, it.preemptible) = (2, true));
    world.submit("next", "ok 1", |it| it.after = vec!["array".into()]);
    for step in 0..25 {
        follower.follow(&world).unwrap();
        match step {
            10 => world.jobs.cancel_id(world.now, web, false),
            23 => world.jobs.cancel_id(world.now, cron, false),
            5 | 11 => {
                world.submit("web", "ok 999", |it| it.service = Some(Service::default()));
            }
            _ => {}
        }
        world.run(3);
    }
    let before = world.jobs.jobs.len();
    world
        .jobs
        .set_queue_limits(QueueLimits { jobs: 1, tasks: 1 });
    for quota in [64_000, 16_000, 1_000] {
        world.jobs.set_state_space(Accounts::default(), quota);
        world.run(1);
        follower.follow(&world).unwrap();
    }
    assert!(world.jobs.jobs.len() < before, "no job was deleted");
}

#[test]
fn unchanged_job_is_decoded_once_even_across_a_snapshot() {
    let (mut world, mut follower) = (World::new(&[]), Follower::new());
    let id = world.submit("first", "ok 1", |_| {});
    let before = follower.follow(&world).unwrap();
    world.submit("second", "ok 1", |_| {});
    follower.registry = Registry::restore(follower.registry.chunks()).unwrap();
    let after = follower.follow(&world).unwrap();
    assert_eq!(after.load(), (2, 0));
    assert!(Arc::ptr_eq(&before.jobs[&id].spec, &after.jobs[&id].spec));
}

#[test]
fn running_array_is_not_decoded_again_for_each_of_its_tasks() {
    let (mut world, mut follower) = (World::new(&[4]), Follower::new());
    let id = world.submit("array", "ok 1", |it| it.count = 100);
    world.run(3);
    let before = follower.follow(&world).unwrap();
    let ended = |jobs: &Jobs| {
        let runs = jobs.jobs[&id].runs.iter();
        runs.filter(|it| it.outcome.is_some()).count()
    };
    for _ in 0..5 {
        world.run(2);
        let after = follower.follow(&world).unwrap();
        assert!(ended(&after) > ended(&before));
        assert!(Arc::ptr_eq(&before.jobs[&id].spec, &after.jobs[&id].spec));
    }
}

#[test]
fn array_is_not_decoded_again_for_each_failed_task() {
    let (mut world, mut follower) = (World::new(&[4]), Follower::new());
    let id = world.submit("array", "fail 1", |it| (it.count, it.retries) = (100, 1));
    world.run(4);
    let before = follower.follow(&world).unwrap();
    for _ in 0..10 {
        world.run(2);
        let after = follower.follow(&world).unwrap();
        assert_ne!(before.jobs[&id].runs, after.jobs[&id].runs);
        assert!(Arc::ptr_eq(&before.jobs[&id].spec, &after.jobs[&id].spec));
    }
}

#[test]
fn corrupt_record_fails_the_promotion_until_it_is_deleted() {
    let (mut world, mut follower) = (World::new(&[]), Follower::new());
    world.submit("first", "ok 1", |_| {});
    for key in ["run/1/0", "job/2", "learnt/a", "routes/1"] {
        world.records.insert(key.to_owned(), b"?".to_vec());
        assert!(follower.follow(&world).is_err(), "{key}");
        world.records.remove(key);
        assert!(follower.follow(&world).is_ok(), "{key}");
    }
}

#[test]
fn quarantined_job_is_not_queued_by_a_standby() {
    let (mut world, mut follower) = (World::new(&[]), Follower::new());
    world.submit("first", "ok 1", |_| {});
    follower.follow(&world).unwrap();
    quarantine::begin(
        &mut follower.registry,
        caprock_registry::quarantine::Restart::Restore,
    );
    assert_eq!(follower.elect(world.now).unwrap().load(), (0, 0));
}
