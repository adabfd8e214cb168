//! The names of batch tasks, and of tasks whose agent is unreachable.

use caprock_proto::caprock::registry::{JobRecord, MarkAgentUnreachable, WriteJobs};

use super::instances::address;
use super::*;

fn batch(name: &str, port: u16) -> Value {
    let mut fields = service(name, port);
    fields["labels"] = json!({"labels": []});
    fields
}

impl World {
    fn write(&mut self, records: &[(&str, Value)]) {
        let record = |(key, value): &(&str, Value)| JobRecord {
            key: (*key).to_owned(),
            value: value.to_string().into_bytes().into(),
        };
        let records = records.iter().map(record).collect();
        self.apply(Command::WriteJobs(WriteJobs {
            records,
            ..WriteJobs::default()
        }));
    }

    /// Writes the records of the service `db`, which is job 7.
    fn write_db(&mut self, phase: &str, count: u32, number_floor: u32) {
        let spec = json!({"name": "db", "command": "x", "user": "me", "cpus": 1.0, "mem": 1.0,
            "count": count, "service": {"parallel": 1}});
        let job = json!({"id": 7, "spec": spec, "submitted_at": 1, "phase": phase,
            "number_floor": number_floor});
        self.write(&[("job/7", job), ("version/7/1", json!({}))]);
    }

    fn lose(&mut self, agent: &str) {
        self.apply(Command::MarkAgentUnreachable(MarkAgentUnreachable {
            agent_id: agent.to_owned(),
            ..MarkAgentUnreachable::default()
        }));
    }
}

#[test]
fn unreachable_instance_keeps_its_name_until_its_job_gives_it_up() {
    let changes: [fn(&mut World); 3] = [
        |world| world.write(&[("run/7/1", json!({"ended": 1, "failures": 0}))]),
        |world| world.write_db("active", 1, 1),
        |world| world.write_db("cancelled", 2, 0),
    ];
    for give_up in changes {
        let mut world = World::new();
        world.write_db("active", 2, 0);
        world.run((JOBS, "db.7.1.1"), "a", 1, &service("db", 1));
        world.lose("a");
        let answers = |world: &World| ["1.db", "db"].map(|it| address(world, it));
        assert_eq!(answers(&world), ["10.0.0.1", ""]);
        assert_eq!(world.catalog.entries().count(), 0);
        world.catalog = Catalog::new(Arc::new(world.registry.clone()));
        assert_eq!(answers(&world), ["10.0.0.1", ""]);
        give_up(&mut world);
        assert_eq!(answers(&world), ["NXDomain", "NXDomain"]);
    }
}

#[test]
fn replacement_takes_the_name_of_an_unreachable_instance() {
    let mut world = World::new();
    world.write_db("active", 1, 0);
    world.run((JOBS, "db.7.0.1"), "a", 1, &service("db", 1));
    world.lose("a");
    world.launch((JOBS, "db.7.0.2"), "b", 1, &service("db", 1));
    assert_eq!(address(&world, "0.db"), "10.0.0.2");
}

#[test]
fn oldest_running_batch_job_with_named_ports_has_the_names() {
    let mut world = World::new();
    world.run((JOBS, "plain.1.0.1"), "a", 9, &json!({"name": "plain"}));
    world.run((JOBS, "head.10.0.1"), "b", 1, &batch("head", 1));
    world.run((JOBS, "head.10.1.1"), "b", 2, &batch("head", 2));
    world.run((JOBS, "head.9.0.1"), "a", 1, &batch("head", 1));
    let names = ["0.head", "1.head", "head", "0.plain"];
    let answers = |world: &World| names.map(|it| address(world, it));
    assert_eq!(answers(&world), ["10.0.0.1", "NXDomain", "", "NXDomain"]);
    assert_eq!(world.catalog.entries().count(), 0);
    world.update((JOBS, "head.9.0.1"), &json!({"state": "TASK_FINISHED"}));
    assert_eq!(answers(&world), ["10.0.0.2", "10.0.0.2", "", "NXDomain"]);
}

#[test]
fn batch_job_never_stands_in_for_a_service() {
    let mut world = World::new();
    world.run((JOBS, "db.1.0.1"), "a", 1, &batch("db", 1));
    assert_eq!(address(&world, "0.db"), "10.0.0.1");
    world.write_db("active", 1, 0);
    assert_eq!(address(&world, "0.db"), "NXDomain");
    world.run((JOBS, "db.7.0.1"), "b", 1, &service("db", 1));
    assert_eq!(
        ["0.db", "db"].map(|it| address(&world, it)),
        ["10.0.0.2"; 2]
    );
    world.update((JOBS, "db.7.0.1"), &json!({"state": "TASK_KILLED"}));
    world.write_db("cancelled", 1, 0);
    assert_eq!(address(&world, "0.db"), "10.0.0.1");
}
