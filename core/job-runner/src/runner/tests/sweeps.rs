//! Tests arrays over `values`, and `max_failures`.

use caprock_jobs::JobId;
use caprock_jobs::spec::{IndexSet, Spec, Variable};
use caprock_jobs::view::State;
use caprock_proto::Protobuf;
use caprock_proto::mesos::v1::TaskInfo;

use super::world::World;

fn variable(task: &TaskInfo, name: &str) -> String {
    let environment = task.command.as_ref().unwrap().environment.as_ref();
    let mut variables = environment.unwrap().variables.iter();
    let found = variables.find(|it| it.name == name).unwrap();
    found.value().to_owned()
}

fn states(world: &World, id: JobId) -> String {
    let runs = world.detail(id).runs;
    Vec::from_iter(runs.iter().map(|it| it.state.as_str())).join(" ")
}

fn retry(world: &mut World, id: JobId, indexes: Option<&str>) -> String {
    let indexes = indexes.map(|it| IndexSet::parse(it).unwrap());
    let retried = world.jobs.retry(id, indexes.as_ref(), "").unwrap();
    world.apply_effects();
    retried.unwrap().to_string()
}

#[test]
fn each_task_gets_its_value_also_after_a_failover() {
    const VALUES: [&str; 3] = ["0.10", "{{ index }}", ""];
    for (indexes, first) in [(None, 0), (Some("5-7"), 5)] {
        let mut world = World::new(&[4]);
        let id = world.submit("a", "ok 9", |spec| {
            spec.values = VALUES.map(str::to_owned).into();
            spec.array = indexes.map(|it| IndexSet::parse(it).unwrap());
            let template = Variable::Template("<{{ value }}>".to_owned());
            spec.env.insert("A".to_owned(), template);
        });
        world.elect();
        world.run(2);
        assert_eq!(world.processes().len(), 3);
        for (task, _) in world.processes() {
            let index: usize = variable(&task, "CAPROCK_JOB_INDEX").parse().unwrap();
            let value = VALUES[index - first];
            assert_eq!(variable(&task, "CAPROCK_JOB_VALUE"), value);
            assert_eq!(variable(&task, "A"), format!("<{value}>"));
        }
        let shown = world
            .detail(id)
            .runs
            .into_iter()
            .map(|it| it.value.unwrap());
        assert_eq!(Vec::from_iter(shown), VALUES);
    }
}

#[test]
fn list_is_stored_once_and_is_not_part_of_a_launch() {
    let mut world = World::new(&[2]);
    world.submit("a", "ok 1", |spec| {
        spec.values = (0..2_000).map(|it| format!("sample-{it}")).collect();
    });
    world.run(2);
    let (task, _) = &world.processes()[0];
    assert!(task.to_protobuf().len() < 2_000);
    world.run(10);
    let records = world.records.values();
    let with_list = records.filter(|it| String::from_utf8_lossy(it).contains("sample-1999"));
    assert_eq!(with_list.count(), 1);
}

fn sweep(world: &mut World, command: &str, change: impl FnOnce(&mut Spec)) -> JobId {
    world.submit("a", command, |spec| {
        (spec.count, spec.max_failures) = (6, 2);
        change(spec);
    })
}

#[test]
fn job_gives_up_at_its_limit_and_a_retry_starts_the_count_again() {
    let mut world = World::new(&[1]);
    let id = sweep(&mut world, "fail 1", |_| {});
    world.run_until_over(id);
    world.elect();
    let expected = "failed failed cancelled cancelled cancelled cancelled";
    assert_eq!(states(&world, id), expected);
    assert_eq!((world.state(id), world.starts("a")), (State::Failed, 2));
    let reason = "gave up after 2 failures (max_failures), and skipped 4 tasks; task 0: ";
    assert!(world.reason(id).starts_with(reason), "{}", world.reason(id));

    // The two tasks that stay failed do not count any more, not even for a new leader.
    assert_eq!(retry(&mut world, id, Some("3-5")), "3-5");
    world.elect();
    world.run_until_over(id);
    let expected = "failed failed cancelled failed failed cancelled";
    assert_eq!(states(&world, id), expected);

    assert_eq!(retry(&mut world, id, None), "0-5");
    world.run_until_over(id);
    assert_eq!((world.state(id), world.starts("a")), (State::Failed, 6));
}

#[test]
fn running_tasks_finish_but_none_starts_again() {
    let mut world = World::new(&[4]);
    let id = sweep(&mut world, "ok 60", |_| {});
    world.run(2);
    world.crash("a.1.0.1");
    world.run(2);
    world.elect();
    world.crash("a.1.1.1");
    world.run(2);
    let expected = "failed failed running running running cancelled";
    assert_eq!(states(&world, id), expected);
    assert!(world.reason(id).starts_with("gave up after 2 failures"));
    world.finish("a.1.2.1");
    world.run(2);
    let host = world.remove("a1");
    world.agents.insert("a2".to_owned(), host);
    world.elect();
    world.run_until_over(id);
    let expected = "failed failed succeeded cancelled cancelled cancelled";
    assert_eq!(states(&world, id), expected);
    assert_eq!((world.state(id), world.starts("a")), (State::Failed, 5));
}

#[test]
fn success_during_a_failover_is_kept_when_the_job_gives_up() {
    let mut world = World::new(&[3]);
    let id = sweep(&mut world, "ok 60", |_| {});
    world.run(2);
    world.crash("a.1.0.1");
    world.crash("a.1.1.1");
    world.finish("a.1.2.1");
    world.run_without_leader(2);
    world.elect();
    world.run_until_over(id);
    let expected = "failed failed succeeded cancelled cancelled cancelled";
    assert_eq!(states(&world, id), expected);
}

#[test]
fn attempt_that_is_retried_does_not_count() {
    let mut world = World::new(&[6]);
    let id = sweep(&mut world, "ok 9", |spec| spec.retries = 1);
    world.run(2);
    for task in ["a.1.0.1", "a.1.1.1", "a.1.2.1"] {
        world.crash(task);
    }
    world.run_until_over(id);
    assert_eq!((world.state(id), world.starts("a")), (State::Succeeded, 9));
}

#[test]
fn job_with_skipped_tasks_does_not_succeed_without_them() {
    let mut world = World::new(&[1]);
    let id = sweep(&mut world, "ok 9", |it| {
        (it.count, it.max_failures) = (2, 1);
    });
    world.run(2);
    world.crash("a.1.0.1");
    world.run_until_over(id);
    retry(&mut world, id, Some("0"));
    world.run_until_over(id);
    assert_eq!(states(&world, id), "succeeded cancelled");
    assert_eq!(world.state(id), State::Failed);
    assert_eq!(retry(&mut world, id, None), "1");
    world.run_until_over(id);
    assert_eq!(world.state(id), State::Succeeded);
}
