//! Tests of nested and standalone containers from the operator API.

use std::fs;

use caprock_proto::mesos::v1::TaskState;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    AgentProcess, FOR_RECORDS, get_json, has_exited, open_session, output_of, request, send, until,
    world_with_container,
};

fn id_below(parent: &str, own: &str) -> Value {
    json!({"value": own, "parent": {"value": parent}})
}

/// Makes a call whose payload field is the lower-case name of its type.
fn call(agent: &AgentProcess, kind: &str, payload: &Value) -> (u16, String) {
    let body = json!({"type": kind, kind.to_lowercase(): payload}).to_string();
    request(
        "POST",
        &agent.url("/api/v1"),
        Some("application/json"),
        &body,
    )
}

fn launch(agent: &AgentProcess, id: &Value, script: &str) -> u16 {
    let payload = json!({"container_id": id, "command": {"value": script}});
    let (status, text) = call(agent, "LAUNCH_CONTAINER", &payload);
    assert!(status < 300, "{text}");
    status
}

/// Waits for a container, and returns its raw wait(2) status.
fn wait(agent: &AgentProcess, id: &Value) -> Value {
    let (status, text) = call(agent, "WAIT_CONTAINER", &json!({"container_id": id}));
    assert_eq!(status, 200, "{text}");
    let answer: Value = serde_json::from_str(&text).unwrap();
    answer["wait_container"]["exit_status"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_container_is_launched_awaited_and_removed() {
    let (world, container) = world_with_container().await;
    let agent = &world.agent;
    let id = id_below(&container, "n1");
    let of_it = json!({"container_id": id});
    let script = "echo $MESOS_SANDBOX; while ! test -e go; do :; done; exit 3";
    let payload = json!({"container_id": id, "command": {"value": script}});
    let launched = |payload: &Value| call(agent, "LAUNCH_NESTED_CONTAINER", payload);
    assert_eq!(launched(&payload), (200, String::new()));
    assert_eq!(launched(&payload), (202, String::new()));
    assert_eq!(call(agent, "REMOVE_NESTED_CONTAINER", &of_it).0, 500);
    let shown = json!({"show_nested": true});
    let (_, shown) = call(agent, "GET_CONTAINERS", &shown);
    assert!(shown.contains(r#""value":"n1""#), "{shown}");

    let sandbox = super::sandbox(world.work.path(), "t1").canonicalize();
    let sandbox = sandbox.unwrap().join("containers/n1");
    let output = sandbox.join("stdout");
    until("it reports its sandbox", || {
        fs::read_to_string(&output).is_ok_and(|text| text == format!("{}\n", sandbox.display()))
    });
    fs::write(sandbox.join("go"), "").unwrap();
    let (status, text) = call(agent, "WAIT_NESTED_CONTAINER", &of_it);
    assert_eq!(status, 200);
    assert!(text.contains(r#""exit_status":768"#), "{text}");
    assert_eq!(call(agent, "REMOVE_NESTED_CONTAINER", &of_it).0, 200);
    assert!(!sandbox.exists());
    assert_eq!(call(agent, "WAIT_NESTED_CONTAINER", &of_it).0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_are_nested_containers() {
    let (world, container) = world_with_container().await;
    let command = r#""command":{"value":"sleep 1000"}"#;
    let _open = open_session(&world.agent, &container, "s1", command);
    let (_, shown) = call(&world.agent, "GET_CONTAINERS", &json!({}));
    assert!(!shown.contains(r#""value":"s1""#), "{shown}");
    // A process that has just started has almost no memory.
    until("its resources are reported", || {
        let all = json!({"show_nested": true});
        let (_, shown) = call(&world.agent, "GET_CONTAINERS", &all);
        let shown: Value = serde_json::from_str(&shown).unwrap();
        let found = shown["get_containers"]["containers"].as_array().unwrap();
        let session = found
            .iter()
            .find(|row| row["container_id"] == id_below(&container, "s1"));
        let used = &session.unwrap()["resource_statistics"];
        used["mem_rss_bytes"].as_u64().unwrap() > 0
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_launches_are_rejected() {
    let (world, container) = world_with_container().await;
    let refused = |kind: &str, payload: Value| {
        let (status, text) = call(&world.agent, kind, &payload);
        assert_eq!(status, 400, "{text}");
        text
    };
    let text = refused(
        "LAUNCH_NESTED_CONTAINER",
        json!({"container_id": {"value": "alone"}}),
    );
    assert!(text.contains("parent' to be present"), "{text}");
    let orphan = json!({"container_id": id_below("nobody", "n"), "command": {"value": "true"}});
    let text = refused("LAUNCH_CONTAINER", orphan);
    assert!(text.contains("nobody cannot be found"), "{text}");
    let taken = json!({"container_id": {"value": container}, "command": {"value": "true"}});
    refused("LAUNCH_CONTAINER", taken);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_output_of_containers_is_followed() {
    let (world, container) = world_with_container().await;
    let id = id_below(&container, "n1");
    launch(
        &world.agent,
        &id,
        "while ! test -e go; do :; done; echo new",
    );
    let body = json!({
        "type": "ATTACH_CONTAINER_OUTPUT",
        "attach_container_output": {"container_id": id}
    });
    let url = world.agent.url("/api/v1");
    let response = send("POST", url, &FOR_RECORDS, body.to_string());
    let sandbox = super::sandbox(world.work.path(), "t1").join("containers/n1");
    fs::write(sandbox.join("go"), "").unwrap();
    assert_eq!(output_of(response, "STDOUT"), "new\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_containers_survive_a_restart_and_end_with_their_parent() {
    let (mut world, container) = world_with_container().await;
    let script = "echo $$ > pid; sleep 1000";
    let below = id_below(&container, "n1");
    let alone = json!({"value": "alone"});
    launch(&world.agent, &below, script);
    launch(&world.agent, &alone, script);
    let pid_in = |sandbox: std::path::PathBuf| {
        let file = sandbox.join("pid");
        let written = || fs::read_to_string(&file).is_ok_and(|text| text.ends_with('\n'));
        until("a pid is written", written);
        fs::read_to_string(&file).unwrap().trim().to_owned()
    };
    let task = super::sandbox(world.work.path(), "t1");
    let pid_below = pid_in(task.join("containers/n1"));
    let pid_alone = pid_in(world.work.path().join("standalone/alone"));

    world.agent.signal(Signal::KILL);
    world.agent.child.wait().unwrap();
    let port = world.agent.port;
    world.agent = AgentProcess::start_on(world.master.address, world.work.path(), port);
    world.master.receive_attach().await;
    assert!(!has_exited(&pid_below) && !has_exited(&pid_alone));

    let of_task = json!({"container_id": {"value": container}});
    assert_eq!(call(&world.agent, "KILL_CONTAINER", &of_task).0, 200);
    world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    until("its nested container has exited", || has_exited(&pid_below));
    assert!(!has_exited(&pid_alone));
    let of_alone = json!({"container_id": alone, "signal": 15});
    assert_eq!(call(&world.agent, "KILL_CONTAINER", &of_alone).0, 200);
    assert_eq!(wait(&world.agent, &alone), 15);
    assert_eq!(call(&world.agent, "REMOVE_CONTAINER", &of_alone).0, 200);
    let left = get_json(&world.agent.url("/containers"));
    assert_eq!(left, json!([]));
}

/// A kill during the launch must prevent the start.
#[tokio::test(flavor = "multi_thread")]
async fn a_container_is_killed_while_it_is_launched() {
    let mut world = super::world().await;
    // The server never responds, so the launch never completes.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut task = super::command_task("t1", "true");
    let uri = caprock_proto::mesos::v1::command_info::Uri {
        value: format!("http://{}/file", silent.local_addr().unwrap()),
        ..Default::default()
    };
    task.command.as_mut().unwrap().uris.push(uri);
    world.master.launch(task);
    let latest = super::sandbox(world.work.path(), "t1");
    until("the container is made and killed", || {
        let run = latest.canonicalize().unwrap_or_default();
        let name = run.file_name().unwrap_or_default().to_string_lossy();
        let id = json!({"container_id": {"value": name}});
        call(&world.agent, "KILL_CONTAINER", &id).0 == 200
    });
    let update = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    let status = update.status.unwrap();
    assert!(status.message().contains("being launched"), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_nest_32_levels_deep_and_no_deeper() {
    let (world, container) = world_with_container().await;
    let mut id = json!({"value": container});
    for level in 2..=32 {
        id = json!({"value": format!("n{level}"), "parent": id});
        assert_eq!(launch(&world.agent, &id, "exec sleep 1000"), 200);
    }
    let deeper = json!({"value": "n33", "parent": id});
    let payload = json!({"container_id": deeper, "command": {"value": "true"}});
    for kind in ["LAUNCH_CONTAINER", "LAUNCH_NESTED_CONTAINER"] {
        let (status, text) = call(&world.agent, kind, &payload);
        assert!(
            status == 400 && text.contains("more than 32 levels"),
            "{text}"
        );
    }
    assert_eq!(
        call(&world.agent, "KILL_CONTAINER", &json!({"container_id": id})).0,
        200
    );
    assert_eq!(wait(&world.agent, &id), 9);
}
