//! Sessions, checks, nested containers and terminals inside a container. The image has no
//! `/etc/debian_version`, which distinguishes it from the host.

use std::fs;

use caprock_proto::mesos::v1::{CheckInfo, HealthCheck, TaskState, check_info, health_check};
use serde_json::{Value, json};

use super::super::{get_json, has_exited, open_session, output_of, request, send, text_of};
use super::support::RUNTIMES;
use super::{DOCKER, MESOS, World, command, is_clean, sandbox, task, until, world, world_and};

/// A command that prints `busybox` only inside the image.
const WHERE: &str = "readlink /bin/cat";

async fn running(container: &str, script: &str) -> Option<(World, tempfile::TempDir, String)> {
    running_with(&[], container, script).await
}

async fn running_with(
    flags: &[&str],
    container: &str,
    script: &str,
) -> Option<(World, tempfile::TempDir, String)> {
    let (mut world, images) = world_and(flags).await?;
    world.master.launch(task("t1", container, command(script)));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let id = get_json(&world.agent.url("/containers"))[0]["container_id"].clone();
    Some((world, images, id.as_str().unwrap().to_string()))
}

fn call(world: &World, body: &Value) -> (u16, String) {
    let json = Some("application/json");
    request("POST", &world.agent.url("/api/v1"), json, &body.to_string())
}

/// Sends input to a container or a session; the size comes first.
fn type_into(world: &World, id: &Value, text: &str) {
    use base64::Engine;
    let data = base64::engine::general_purpose::STANDARD.encode(text);
    let size = json!({"window_size": {"rows": 44, "columns": 111}});
    let control = json!({"type": "TTY_INFO", "tty_info": size});
    let mut body = Vec::new();
    for input in [
        json!({"type": "CONTAINER_ID", "container_id": id}),
        json!({"type": "PROCESS_IO", "process_io": {"type": "CONTROL", "control": control}}),
        json!({"type": "PROCESS_IO", "process_io": {"type": "DATA", "data":
            {"type": "STDIN", "data": data}}}),
    ] {
        let record = json!({"type": "ATTACH_CONTAINER_INPUT", "attach_container_input": input});
        caprock_proto::recordio::encode(record.to_string().as_bytes(), &mut body);
    }
    let headers = [
        ("Content-Type", "application/recordio"),
        ("Message-Content-Type", "application/json"),
    ];
    let response = send("POST", world.agent.url("/api/v1"), &headers, body);
    assert_eq!(response.status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_run_in_the_container() {
    let Some((world, _images, container)) = running(MESOS, "sleep 1000").await else {
        return;
    };
    let script = json!({"value": format!("{WHERE}; pwd; echo $LEVEL; echo bad >&2; exit 5"),
        "environment": {"variables": [{"name": "LEVEL", "value": "3"}]}});
    let session = open_session(
        &world.agent,
        &container,
        "s1",
        &format!(r#""command":{script}"#),
    );
    assert_eq!(
        output_of(session, "STDOUT"),
        "busybox\n/mnt/mesos/sandbox\n3\n"
    );
    let of_it = json!({"container_id": {"value": "s1", "parent": {"value": container}}});
    let wait = json!({"type": "WAIT_NESTED_CONTAINER", "wait_nested_container": of_it});
    assert!(call(&world, &wait).1.contains(r#""exit_status":1280"#));

    let absent = r#""command":{"shell":false,"value":"/absent"}"#;
    let session = open_session(&world.agent, &container, "s2", absent);
    let error = output_of(session, "STDERR");
    assert_eq!(error.matches("/absent").count(), 1, "{error}");
    let of_it = json!({"container_id": {"value": "s2", "parent": {"value": container}}});
    let wait = json!({"type": "WAIT_NESTED_CONTAINER", "wait_nested_container": of_it});
    let status = format!(r#""exit_status":{}"#, 127 << 8);
    assert!(call(&world, &wait).1.contains(&status));
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_have_a_terminal_in_the_container() {
    let Some((world, _images, container)) = running(DOCKER, "sleep 1000").await else {
        return;
    };
    let rest = r#""command":{
        "value":"stty size; read it; echo $TERM; stty size; readlink /bin/cat"},
        "container":{"type":"MESOS","tty_info":{"window_size":{"rows":33,"columns":101}}}"#;
    let session = open_session(&world.agent, &container, "s1", rest);
    let id = json!({"value": "s1", "parent": {"value": container}});
    type_into(&world, &id, "go\n");
    let text = output_of(session, "STDOUT");
    assert!(text.contains("xterm\r\n"), "{text}");
    assert!(
        text.contains("33 101\r\n") || text.contains("44 111\r\n"),
        "{text}"
    );
    assert!(text.ends_with("44 111\r\nbusybox\r\n"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_program_is_reported_once_on_a_terminal() {
    for runtime in RUNTIMES {
        let Some((world, _images, container)) =
            running_with(&[runtime], DOCKER, "sleep 1000").await
        else {
            return;
        };
        let rest = r#""command":{"shell":false,"value":"absent"},
            "container":{"type":"MESOS","tty_info":{"window_size":{"rows":33,"columns":101}}}"#;
        let text = output_of(open_session(&world.agent, &container, "s1", rest), "STDOUT");
        assert_eq!(text.matches("absent").count(), 1, "{runtime}: {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_in_a_container_ends_with_its_client() {
    let Some((world, _images, container)) = running(MESOS, "sleep 1000").await else {
        return;
    };
    let rest = r#""command":{"value":"echo $$ > pid; trap '' TERM; sleep 999"}"#;
    let session = open_session(&world.agent, &container, "s1", rest);
    text_of(&sandbox(world.work.path(), "t1").join("pid"));
    let is_there = || {
        let all = fs::read_dir("/proc").unwrap().flatten();
        let mut lines = all.filter_map(|one| fs::read(one.path().join("cmdline")).ok());
        lines.any(|line| line == b"sleep\x00999\x00")
    };
    until("the command runs", is_there);
    drop(session);
    until("the session has exited", || !is_there());
}

#[tokio::test(flavor = "multi_thread")]
async fn input_reaches_the_terminal_of_a_container() {
    let terminal = r#""tty_info":{"window_size":{"rows":25,"columns":80}},"mesos""#;
    let container = MESOS.replace(r#""mesos""#, terminal);
    let script = "stty size; read word; echo got $word; stty size; exit 3";
    let Some((mut world, _images, id)) = running(&container, script).await else {
        return;
    };
    let output = sandbox(world.work.path(), "t1").join("stdout");
    // The input resizes the terminal, so it must not overtake the first `stty`.
    until("the task prints the initial size", || {
        fs::read_to_string(&output).is_ok_and(|text| text.ends_with('\n'))
    });
    type_into(&world, &json!({"value": id}), "hello\n");
    world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    let output = fs::read_to_string(output).unwrap();
    assert!(output.starts_with("25 80\r\n"), "{output}");
    assert!(output.ends_with("got hello\r\n44 111\r\n"), "{output}");
    is_clean(world.work.path());
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_run_inside_the_container() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    // The server is in a private network, where only the check can reach it.
    let container = DOCKER.replace(r#""image""#, r#""network":"NONE","image""#);
    let script = "echo hello > /tmp/index.html; httpd -f -p 127.0.0.1:8099 -h /tmp";
    let mut task = task("t1", &container, command(script));
    task.health_check = Some(HealthCheck {
        r#type: Some(health_check::Type::Http.into()),
        http: Some(health_check::HttpCheckInfo {
            port: 8099,
            path: Some("/index.html".into()),
            ..Default::default()
        }),
        delay_seconds: Some(0.0),
        interval_seconds: Some(0.1),
        ..HealthCheck::default()
    });
    task.check = Some(CheckInfo {
        r#type: Some(check_info::Type::Command.into()),
        command: Some(check_info::Command {
            command: command(
                "test -s /tmp/index.html && test $(readlink /bin/cat) = busybox && exit 9",
            ),
        }),
        delay_seconds: Some(0.0),
        interval_seconds: Some(0.1),
        ..CheckInfo::default()
    });
    world.master.launch(task);
    let (mut is_healthy, mut code) = (false, None);
    while !is_healthy || code != Some(9) {
        let update = world
            .master
            .receive_state("t1", TaskState::TaskRunning)
            .await;
        let status = update.status.unwrap();
        is_healthy |= status.healthy == Some(true);
        let check = status.check_status.and_then(|check| check.command);
        code = check.and_then(|command| command.exit_code).or(code);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_containers_without_an_image_run_inside_their_parent() {
    let Some((world, _images, container)) = running(MESOS, "sleep 1000").await else {
        return;
    };
    let id = json!({"value": "n1", "parent": {"value": container}});
    let script = format!("{WHERE}; pwd; echo $MESOS_SANDBOX; exit 4");
    let launch = json!({"type": "LAUNCH_CONTAINER", "launch_container":
        {"container_id": id, "command": {"value": script}}});
    let (status, text) = call(&world, &launch);
    assert_eq!(status, 200, "{text}");
    let wait = json!({"type": "WAIT_CONTAINER", "wait_container": {"container_id": id}});
    assert!(call(&world, &wait).1.contains(r#""exit_status":1024"#));
    let output = sandbox(world.work.path(), "t1").join("containers/n1/stdout");
    let inside = "/mnt/mesos/sandbox/containers/n1";
    let expected = format!("busybox\n{inside}\n{inside}\n");
    assert_eq!(fs::read_to_string(output).unwrap(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_containers_with_an_image_share_the_network() {
    // The network has only a loopback interface.
    let container = DOCKER.replace(r#""image""#, r#""network":"NONE","image""#);
    let script = "echo hello > /tmp/index.html; httpd -f -p 127.0.0.1:8098 -h /tmp";
    let Some((world, _images, container)) = running(&container, script).await else {
        return;
    };
    let id = json!({"value": "n1", "parent": {"value": container}});
    let script = "until printf 'GET / HTTP/1.0\r\n\r\n' | nc 127.0.0.1 8098; do sleep 0.1; done";
    let image: Value = serde_json::from_str(MESOS).unwrap();
    let launch = json!({"type": "LAUNCH_CONTAINER", "launch_container":
        {"container_id": id, "command": {"value": script}, "container": image}});
    let (status, text) = call(&world, &launch);
    assert_eq!(status, 200, "{text}");
    let wait = json!({"type": "WAIT_CONTAINER", "wait_container": {"container_id": id}});
    assert!(call(&world, &wait).1.contains(r#""exit_status":0"#));
    let output = sandbox(world.work.path(), "t1").join("containers/n1/stdout");
    let output = fs::read_to_string(output).unwrap();
    assert!(output.ends_with("\r\n\r\nhello\n"), "{output}");
}

/// PID 1 discards a SIGTERM that it does not handle, whereas the same command would exit in a plain
/// container. A child that has exited makes no difference, although `sleep` never reaps it.
#[tokio::test(flavor = "multi_thread")]
async fn command_without_an_image_that_cannot_handle_sigterm_is_killed_immediately() {
    let container = r#"{"type":"MESOS","hostname":"web"}"#;
    let script = "until grep -qx sleep /proc/1/comm; do :; done & exec sleep 1000";
    let Some((mut world, _images, _)) = running(container, script).await else {
        return;
    };
    let pid = get_json(&world.agent.url("/containers"))[0]["status"]["executor_pid"].clone();
    until("the command sleeps", || {
        fs::read_to_string(format!("/proc/{pid}/wchan")).is_ok_and(|at| at.contains("sleep"))
    });
    let child = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
    assert!(!child.is_empty(), "the command has no child");
    until("the child has exited", || has_exited(child.trim()));
    super::support::kill(&world, "t1", 3600);
    world
        .master
        .receive_state("t1", TaskState::TaskKilled)
        .await;
    is_clean(world.work.path());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_ends_with_its_command_although_a_background_process_remains() {
    let Some((world, _images, container)) = running(MESOS, "exec sleep 1000").await else {
        return;
    };
    let rest = r#""command":{"value":"sleep 998 & echo started"}"#;
    let session = open_session(&world.agent, &container, "s1", rest);
    assert_eq!(output_of(session, "STDOUT"), "started\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_session_leaves_no_zombie() {
    // `sleep` does not reap the orphans that it inherits as PID 1.
    let Some((world, _images, container)) = running(MESOS, "exec sleep 1000").await else {
        return;
    };
    let rest = r#""command":{"value":"sh -c 'echo $$ > pid; exec sleep 997'; true"}"#;
    let session = open_session(&world.agent, &container, "s1", rest);
    let pid = text_of(&sandbox(world.work.path(), "t1").join("pid"));
    drop(session);
    let script = format!(
        "while test -e /proc/{}; do sleep 0.1; done; echo gone",
        pid.trim()
    );
    let rest = format!(r#""command":{{"value":"{script}"}}"#);
    let session = open_session(&world.agent, &container, "s2", &rest);
    assert_eq!(output_of(session, "STDOUT"), "gone\n");
}
