//! Which tasks are in the catalog, and with which addresses.

use caprock_proto::caprock::registry::{AttachAgent, MarkAgentUnreachable, RemoveFramework};

use super::*;
use crate::view::{Services, State, TargetGroup};

fn states(world: &World, name: &str) -> Vec<State> {
    let entries = world.catalog.service(name, None);
    entries.map(|entry| entry.instance.state).collect()
}

fn endpoints(world: &World, name: &str) -> Vec<String> {
    let entries = world
        .catalog
        .service(name, None)
        .filter(|it| it.is_healthy());
    entries
        .filter_map(|it| it.instance.endpoint(None))
        .collect()
}

#[test]
fn instance_is_healthy_from_its_first_check_until_its_kill_is_logged() {
    let (mut world, task) = (World::new(), (JOBS, "web.1"));
    let mut fields = service("web", 80);
    fields["health_check"] = json!({"type": "TCP", "tcp": {"port": 80}});
    world.run(task, "a", 80, &fields);
    assert_eq!(states(&world, "web"), [State::Starting]);
    for (healthy, state) in [(true, State::Healthy), (false, State::Unhealthy)] {
        world.update(task, &json!({"healthy": healthy}));
        assert_eq!(states(&world, "web"), [state]);
    }
    world.kill(task);
    world.update(task, &json!({"healthy": true}));
    assert_eq!(states(&world, "web"), [State::Stopping]);
    world.update(task, &json!({"state": "TASK_KILLED"}));
    assert_eq!(states(&world, "web"), []);
}

#[test]
fn catalog_follows_agents_and_frameworks() {
    let mut world = World::new();
    world.run(("m", "1"), "a", 80, &json!({"name": "api.prod"}));
    world.run(("m", "2"), "c", 80, &json!({"name": "api.prod"}));
    let both = ["10.0.0.1:80", "[fd00::3]:80"];
    assert_eq!(endpoints(&world, "API-prod.marathon"), both);
    world.subscribe("m", "Marathon.EU", None);
    assert_eq!(endpoints(&world, "api-prod.marathon"), [""; 0]);
    assert_eq!(endpoints(&world, "api-prod.marathon.eu"), both);
    world.apply(Command::MarkAgentUnreachable(MarkAgentUnreachable {
        agent_id: "c".to_owned(),
        ..MarkAgentUnreachable::default()
    }));
    world.apply(Command::AttachAgent(AttachAgent {
        agent: Some(agent("a", "10.0.0.7:5051")),
        ..AttachAgent::default()
    }));
    assert_eq!(endpoints(&world, "api-prod.marathon.eu"), ["10.0.0.7:80"]);
    world.apply(Command::RemoveFramework(RemoveFramework {
        framework_id: "m".to_owned(),
        ..RemoveFramework::default()
    }));
    assert_eq!(world.catalog.entries().count(), 0);
}

#[test]
fn catalog_is_rebuilt_from_a_restored_snapshot() {
    let mut world = World::new();
    world.run((JOBS, "1"), "a", 80, &service("web", 80));
    let before = world.catalog.clone();
    world.update((JOBS, "1"), &json!({"state": "TASK_FAILED", "uuid": ""}));
    for port in 81..90 {
        world.run((JOBS, &port.to_string()), "a", port, &service("db", port));
    }
    let restored = Registry::restore(world.registry.chunks()).unwrap();
    assert!(
        before
            .updated(Arc::new(restored))
            .entries()
            .eq(world.catalog.entries())
    );
}

#[test]
fn other_tasks_cannot_take_the_name_of_a_service() {
    let mut world = World::new();
    world.subscribe("other", "Jobs", None);
    world.run((JOBS, "1"), "a", 1, &service("my_db", 1));
    world.run((JOBS, "2"), "a", 2, &service("my-db", 2));
    world.run((JOBS, "batch"), "a", 3, &json!({"name": "my_db"}));
    world.run(("other", "1"), "a", 4, &service("my_db", 4));
    let hidden = json!({"labels": [{"key": "caprock_discovery", "value": "false"}]});
    world.run(("m", "1"), "a", 5, &json!({"name": "x", "labels": hidden}));
    assert_eq!(endpoints(&world, "my_db"), ["10.0.0.1:1"]);
    let Services { services } = Services::of(world.catalog.entries());
    let names: Vec<&str> = services.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(names, ["my-db", "my-db.jobs-framework", "my_db"]);
}

#[test]
fn container_address_is_used_only_if_other_hosts_reach_it() {
    let mut world = World::new();
    let mapped = json!([{"host_port": 2, "container_port": 8080}]);
    for (port, network, mappings, expected) in [
        (1, "overlay", json!([]), "192.168.0.5:8080"),
        (2, "overlay", mapped, "10.0.0.1:2"),
        (
            3,
            "bridge",
            json!([{"host_port": 3, "container_port": 8080}]),
            "10.0.0.1:3",
        ),
    ] {
        let name = format!("app{port}");
        world.launch(("m", &name), "a", port, &service(&name, 8080));
        let network = json!({"name": network, "port_mappings": mappings,
            "ip_addresses": [{"ip_address": "192.168.0.5"}]});
        let status = json!({"container_status": {"network_infos": [network]}});
        world.update(("m", &name), &status);
        assert_eq!(endpoints(&world, &format!("{name}.marathon")), [expected]);
    }
}

#[test]
fn prometheus_targets_have_valid_label_names() {
    let mut world = World::new();
    let mut fields = service("web", 80);
    fields["labels"] = json!({"labels": [
        {"key": "prometheus.io/path", "value": "/m"},
        {"key": "caprock_job_payer", "value": "ann"},
    ]});
    world.run(("m", "1"), "c", 80, &fields);
    let entry = world.catalog.entries().next().unwrap();
    let group = TargetGroup::of(entry, Some("http")).unwrap();
    assert_eq!(group.targets, ["[fd00::3]:80"]);
    assert_eq!(
        group.labels["__meta_caprock_label_prometheus_io_path"],
        "/m"
    );
    assert!(group.labels.values().all(|value| value != "ann"));
    assert_eq!(TargetGroup::of(entry, Some("metrics")), None);
}
