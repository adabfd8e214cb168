//! What a task learns about its size, its agent and its gang.

use caprock_jobs::spec::Spec;
use serde_json::{Value, json};

use super::files::variable;
use super::world::World;

fn job(fields: &Value) -> Spec {
    let mut job = json!({"name": "a", "user": "me", "command": "ok 9000"});
    for (name, value) in fields.as_object().unwrap() {
        job[name] = value.clone();
    }
    serde_json::from_value(job).unwrap()
}

fn with_template(text: &str) -> Value {
    json!({"A": {"template": text}})
}

#[test]
fn each_container_has_its_own_size_and_the_job_overrides_variables() {
    let mut world = World::new(&[4]);
    let env = with_template("{{ cpus }} {{ cpus * 1 }} -Xmx{{ mem * 0.5 }}m {{ count }}");
    let sidecar = json!({"name": "s", "command": "ok 9000", "env": env});
    let mut spec = job(&json!({"cpus": 2.5, "mem": 777, "env": env, "sidecars": [sidecar]}));
    let own = serde_json::from_value(json!("own")).unwrap();
    spec.env.insert("CAPROCK_TASK_GPUS".to_owned(), own);
    world.submit_all(vec![spec]).unwrap();
    world.run(1);
    let names = [
        "A",
        "CAPROCK_TASK_CPUS",
        "CAPROCK_TASK_MEM",
        "CAPROCK_TASK_GPUS",
    ];
    let values = |task: usize| names.map(|it| variable(&world.processes()[task].0, it));
    assert_eq!(values(0), ["2.5 2 -Xmx388m 1", "2.5", "777", "own"]);
    assert_eq!(values(1), ["0.1 1 -Xmx64m 1", "0.1", "128", "0"]);
}

#[test]
fn task_runs_on_an_agent_with_the_attribute_in_its_template() {
    let mut world = World::new(&[8, 1, 8]);
    let attributes = [("rack", "north7"), ("row-id", "03")];
    world.agent("a2").attributes = attributes.map(|(a, b)| (a.into(), b.into())).into();
    let env = with_template("{{ attribute.rack | json }} {{ attribute.hostname }}");
    let mut spec = job(&json!({"env": env}));
    spec.require_attributes();
    spec.require_attributes();
    assert_eq!(spec.constraints, ["rack == *"]);
    world.submit_all(vec![spec]).unwrap();
    world.run(1);
    let names = ["A", "CAPROCK_ATTRIBUTE_RACK", "CAPROCK_ATTRIBUTE_ROW_ID"];
    let values = names.map(|it| variable(&world.processes()[0].0, it));
    assert_eq!(values, [r#""north7" a2"#, "north7", "03"]);
}

#[test]
fn tasks_of_a_gang_get_the_same_peers() {
    let mut world = World::new(&[1, 1]);
    let env = with_template("{{ gang.peers | json }} {{ gang.hosts.0 }} {{ gang.ports.1 }}");
    let fields = json!({"gang": true, "count": 2, "cpus": 1, "ports": 1, "env": env});
    world.submit_all(vec![job(&fields)]).unwrap();
    world.run(1);
    let tasks = world.processes();
    let [(host_0, port_0), (host_1, port_1)] =
        [0, 1].map(|it| (&tasks[it].0.agent_id.value, variable(&tasks[it].0, "PORT0")));
    let peers = [format!("{host_0}:{port_0}"), format!("{host_1}:{port_1}")];
    for (task, _) in &tasks {
        assert_eq!(variable(task, "CAPROCK_GANG_PEERS"), peers.join(","));
        assert_eq!(
            variable(task, "A"),
            format!("{} {host_0} {port_1}", json!(peers))
        );
    }
}
