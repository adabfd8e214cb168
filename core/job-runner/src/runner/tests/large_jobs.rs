//! Tests of jobs of the largest size. They count work and bytes instead of time.

use caprock_jobs::spec::COUNT_MAX;
use caprock_jobs::view::{Detail, LogName, LogSource, State};
use caprock_jobs::{Index, JobId};
use caprock_model::sizes::SizeLimits;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{JobRecord, WriteJobs};

use super::standby::Follower;
use super::world::World;
use crate::runner::view::excerpt::Selection;
use crate::runner::view::reason::Reader;

fn show(world: &World, id: JobId, selection: Selection) -> Detail {
    let detail = (world.jobs).detail_for(Reader::Cluster, &id.to_string(), selection);
    detail.unwrap()
}

fn indexes(detail: &Detail) -> Vec<u32> {
    detail.runs.iter().map(|it| it.index.0).collect()
}

/// Gives the runner the accounts that a registry has with the records of the world.
fn charge_records(world: &mut World) {
    let records = world.records.iter().map(|(key, value)| JobRecord {
        key: key.clone(),
        value: value.clone().into(),
    });
    let mut write = WriteJobs::default();
    write.records.extend(records);
    let entry = caprock_registry::entry(world.now, Command::WriteJobs(write));
    let mut registry = Follower::new().registry;
    registry.apply(2, &entry).unwrap();
    let (accounts, quota) = (registry.accounts().clone(), SizeLimits::default().state);
    world.jobs.set_state_space(accounts, quota);
}

#[test]
fn owner_of_the_largest_job_submits_another_reads_its_logs_and_retries() {
    let mut world = World::new(&[4]);
    let id = world.submit("sweep", "ok 1", |it| it.count = COUNT_MAX);
    let during = world.submit("during", "ok 1", |_| {});
    world.run(2);
    world.crash("sweep.1.1.1");
    world.run(1);
    assert_eq!(world.starts("sweep"), 8);

    // The other tasks get copies of the first two records, with an agent ID of the real length.
    let [success, failure] = ["run/1/0", "run/1/1"].map(|key| {
        let record = String::from_utf8(world.records[key].clone()).unwrap();
        record.replace("\"a1\"", "\"acb1315e-23fb-4e97-8472-1715370c1f11-S1000\"")
    });
    for index in 8..COUNT_MAX {
        let task = format!("sweep.1.{index}.1");
        let record = match index % 25_000 {
            0 => failure.replace("sweep.1.1.1", &task),
            _ => success.replace("sweep.1.0.1", &task),
        };
        (world.records).insert(format!("run/1/{index}"), record.into_bytes());
    }
    world.elect();
    world.run(6);
    assert_eq!(world.state(during), State::Succeeded);

    charge_records(&mut world);
    let after = world.submit("after", "ok 1", |_| {});
    world.run_until_over(after);
    let detail = show(&world, id, Selection::AtMost(4));
    let (state, tasks) = (detail.summary.state, &detail.summary.tasks);
    assert_eq!(
        (state, tasks.succeeded, tasks.failed),
        (State::Failed, 99_996, 4)
    );
    assert_eq!(indexes(&detail), [1, 25_000, 50_000, 75_000]);
    let last = Index(COUNT_MAX - 1);
    assert_eq!(indexes(&show(&world, id, Selection::Index(last))), [last.0]);
    assert!(
        show(&world, id, Selection::Index(Index(COUNT_MAX)))
            .runs
            .is_empty()
    );
    let name = LogName {
        index: Some(last),
        ..LogName::default()
    };
    let source = world.jobs.log_source(id, &name);
    assert!(
        matches!(&source, Ok(LogSource::File(it)) if it.task == "sweep.1.99999.1"),
        "{source:?}"
    );

    world.submit("next", "ok 1000", |it| it.count = COUNT_MAX);
    let retried = world.jobs.retry(id, None, "").unwrap().unwrap();
    assert_eq!(Vec::from_iter(retried.iter()), indexes(&detail));
    world.submit("third", "ok 1", |_| {});
    world.run(4);
    let summary = show(&world, id, Selection::AtMost(0)).summary;
    assert_eq!(
        (summary.state, summary.tasks.succeeded),
        (State::Succeeded, 100_000)
    );
}

#[test]
fn steps_beside_a_view_copy_and_write_as_much_as_in_a_small_array() {
    let cost = |count| {
        let mut world = World::new(&[4]);
        let id = world.submit("sweep", "ok 1", |it| it.count = count);
        world.run(1);
        let view = world.jobs.clone();
        world.run(4);
        assert_eq!(world.starts("sweep"), 12);
        let copied = world.jobs.jobs[&id].runs.copied_since(&view.jobs[&id].runs);
        let runs = world.records.iter().filter(|it| it.0.starts_with("run/"));
        (copied, runs.map(|it| it.1.len()).sum::<usize>())
    };
    let small = cost(1_000);
    assert_eq!((small.0, cost(COUNT_MAX)), (32, small));
}
