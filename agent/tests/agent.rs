//! Tests of a real agent process with real containers and a fake master.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod cache;
mod confinement;
mod engine;
mod fake;
mod fetch;
mod fork_server;
mod full_disk;
mod images;
mod interrupted;
mod launcher;
mod leftovers;
mod limits;
mod measured;
mod nested;
mod networks;
mod ordinary;
mod pods;
mod short;
mod surroundings;

use std::fs;
use std::path::Path;
use std::time::Instant;

use caprock_proto::MesosMessage;
use caprock_proto::caprock::session::{Kill, from_agent, order};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{
    CheckInfo, CommandInfo, ContainerInfo, DurationInfo, HealthCheck, KillPolicy, TaskState,
    check_info, health_check,
};
use fake::{AgentProcess, DEADLINE, FakeMaster, command_task};
use rustix::process::Signal;

struct World {
    master: FakeMaster,
    agent: AgentProcess,
    work: tempfile::TempDir,
}

impl Drop for World {
    /// Kills all containers, because they survive their agent.
    fn drop(&mut self) {
        end_containers(self.work.path());
    }
}

/// Returns the cgroups of the containers in a work dir.
fn groups(work_dir: &Path) -> Vec<caprock_cgroups::Cgroup> {
    let records = fs::read_dir(work_dir.join("containers"))
        .into_iter()
        .flatten();
    let records = records.flatten().filter_map(|run| {
        let text = fs::read_to_string(run.path().join("cgroup")).ok()?;
        let record: serde_json::Value = serde_json::from_str(&text).ok()?;
        record["path"].as_str().map(str::to_string)
    });
    let hierarchies = caprock_cgroups::Hierarchies::detect();
    let group = |path: String| Some(hierarchies.as_ref().ok()?.group(path));
    records.filter_map(group).collect()
}

/// Kills every process that was launched in a work directory, found by its environment or cgroup.
fn end_containers(work_dir: &Path) {
    for group in groups(work_dir) {
        group.remove().unwrap();
    }
    let work_dir = work_dir.to_str().unwrap().as_bytes();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let environment = fs::read(process.path().join("environ")).unwrap_or_default();
        let is_ours = environment
            .windows(work_dir.len())
            .any(|text| text == work_dir);
        let pid = process
            .file_name()
            .to_str()
            .and_then(|pid| pid.parse().ok());
        if let Some(pid) = pid.and_then(rustix::process::Pid::from_raw)
            && is_ours
        {
            let _ = rustix::process::kill_process(pid, Signal::KILL);
        }
    }
}

async fn world() -> World {
    world_with(&[]).await
}

/// Starts an agent with additional flags.
async fn world_with(flags: &[&str]) -> World {
    let mut master = FakeMaster::start().await;
    let work = tempfile::tempdir().unwrap();
    let agent = AgentProcess::start(master.address, work.path(), flags);
    let attach = master.receive_attach().await;
    assert_eq!(attach.address, format!("127.0.0.1:{}", agent.port));
    assert_eq!(attach.info.unwrap().hostname, "localhost");
    World {
        master,
        agent,
        work,
    }
}

/// Returns whether the process is gone or a zombie.
fn has_exited(pid: &str) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit(')').next().unwrap_or_default();
    stat.is_empty() || state.trim().starts_with(['Z', 'X'])
}

fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < DEADLINE, "not in time: {what}");
        std::thread::yield_now();
    }
}

fn command(script: &str) -> CommandInfo {
    CommandInfo {
        value: Some(script.into()),
        ..CommandInfo::default()
    }
}

/// Blocks on a future from synchronous code.
fn wait_for<T>(answer: impl Future<Output = reqwest::Result<T>>) -> T {
    let answer = || tokio::runtime::Handle::current().block_on(answer);
    tokio::task::block_in_place(answer).unwrap()
}

fn send(
    method: &str,
    url: String,
    headers: &[(&str, &str)],
    body: impl Into<reqwest::Body>,
) -> reqwest::Response {
    // The client needs a TLS configuration even for plain HTTP.
    let _ = caprock_tls::provider().install_default();
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]);
    let request = client.build().unwrap();
    let request = request.request(method.parse().unwrap(), url).body(body);
    let request = headers.iter().fold(request, |request, (name, value)| {
        request.header(*name, *value)
    });
    wait_for(request.send())
}

/// Returns the status and the body.
fn request(method: &str, url: &str, content_type: Option<&str>, body: &str) -> (u16, String) {
    let header = content_type.map(|kind| ("Content-Type", kind));
    let response = send(method, url.to_owned(), header.as_slice(), body.to_owned());
    (response.status().as_u16(), wait_for(response.text()))
}

fn get_json(url: &str) -> serde_json::Value {
    let (status, text) = request("GET", url, None, "");
    assert_eq!(status, 200, "{text}");
    serde_json::from_str(&text).unwrap()
}

fn sandbox(work: &Path, executor: &str) -> std::path::PathBuf {
    work.join("slaves/S0/frameworks/F0/executors")
        .join(executor)
        .join("runs/latest")
}

#[tokio::test(flavor = "multi_thread")]
async fn command_task_runs_to_completion() {
    let mut world = world().await;
    world
        .master
        .launch(command_task("t1", "echo $MESOS_ALLOCATION_ROLE; exit 7"));
    let update = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    assert_eq!(
        update.status.unwrap().message(),
        "Command exited with status 7"
    );
    let output = sandbox(world.work.path(), "t1").join("stdout");
    assert_eq!(fs::read_to_string(output).unwrap(), "eng\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_is_killed_with_all_its_processes() {
    let mut world = world().await;
    world
        .master
        .launch(command_task("t1", "sleep 1000 & echo $! > child; wait"));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let file = sandbox(world.work.path(), "t1").join("child");
    until("the task writes a pid", || {
        fs::read_to_string(&file).is_ok_and(|text| text.ends_with('\n'))
    });
    world.master.order(order::Order::Kill(Kill {
        framework_id: "F0".into(),
        task_id: "t1".into(),
        ..Kill::default()
    }));
    world
        .master
        .receive_state("t1", TaskState::TaskKilled)
        .await;
    let pid = fs::read_to_string(&file).unwrap();
    assert!(!Path::new("/proc").join(pid.trim()).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_fetch_fails_the_task() {
    let mut world = world().await;
    let mut task = command_task("t1", "true");
    let uri = caprock_proto::mesos::v1::command_info::Uri {
        value: "file:///no/such/file".into(),
        ..Default::default()
    };
    task.command.as_mut().unwrap().uris.push(uri);
    world.master.launch(task);
    let status = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await
        .status
        .unwrap();
    assert!(
        status
            .message()
            .contains("Failed to fetch 'file:///no/such/file'"),
        "{status:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_survive_the_agent() {
    let mut world = world().await;
    world
        .master
        .launch(command_task("t1", "while ! test -e go; do :; done; exit 4"));
    world
        .master
        .launch(command_task("t2", "while ! test -e go; do :; done; exit 5"));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    world
        .master
        .receive_state("t2", TaskState::TaskRunning)
        .await;
    world.agent.signal(Signal::KILL);
    world.agent.child.wait().unwrap();
    // One task exits while no agent is running, and the other under the next agent.
    fs::write(sandbox(world.work.path(), "t1").join("go"), "").unwrap();
    let port = world.agent.port;
    world.agent = AgentProcess::start_on(world.master.address, world.work.path(), port);
    let attach = world.master.receive_attach().await;
    assert_eq!(attach.agent_id, "S0");
    assert_eq!(attach.tasks.len(), 2);
    let message = |update: caprock_proto::caprock::session::StatusUpdate| {
        update.status.unwrap().message().to_string()
    };
    let update = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    assert_eq!(message(update), "Command exited with status 4");
    fs::write(sandbox(world.work.path(), "t2").join("go"), "").unwrap();
    let update = world
        .master
        .receive_state("t2", TaskState::TaskFailed)
        .await;
    assert_eq!(message(update), "Command exited with status 5");
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_of_a_killed_launcher_are_killed() {
    for agent_lives in [true, false] {
        let mut world = world().await;
        // The server has its own session, like a daemon.
        let script = "setsid sh -c 'echo $$ > server; exec sleep 1000' & sleep 1000";
        world.master.launch(command_task("t1", script));
        world
            .master
            .receive_state("t1", TaskState::TaskRunning)
            .await;
        let server = text_of(&sandbox(world.work.path(), "t1").join("server"));
        let container = get_json(&world.agent.url("/containers"))[0]["container_id"].clone();
        let files = world.work.path().join("containers");
        let files = files.join(container.as_str().unwrap());
        let text = fs::read_to_string(files.join("processes")).unwrap();
        let (launcher, command) = text.trim().split_once(' ').unwrap();
        if !agent_lives {
            world.agent.signal(Signal::KILL);
            world.agent.child.wait().unwrap();
        }
        let launcher = rustix::process::Pid::from_raw(launcher.parse().unwrap()).unwrap();
        rustix::process::kill_process(launcher, Signal::KILL).unwrap();
        if !agent_lives {
            let port = world.agent.port;
            world.agent = AgentProcess::start_on(world.master.address, world.work.path(), port);
        }
        world
            .master
            .receive_state("t1", TaskState::TaskFailed)
            .await;
        // The processes must be gone, because their resources are offered again from now on.
        assert!(has_exited(command) && has_exited(&server));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn grace_period_applies_to_all_processes() {
    let mut world = world().await;
    // The shell exits immediately, and its child cleans up.
    let script = "sh -c 'trap \"echo $$ > told; while ! test -e go; do sleep 0.01; done; \
                  echo yes > cleaned; exit\" TERM; echo $$ > ready; \
                  while :; do sleep 0.01; done' & wait";
    world.master.launch(command_task("t1", script));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let sandbox = sandbox(world.work.path(), "t1");
    text_of(&sandbox.join("ready"));
    let command = get_json(&world.agent.url("/containers"))[0]["status"]["executor_pid"].clone();
    let grace_period = DurationInfo {
        nanoseconds: 600_000_000_000,
    };
    world.master.order(order::Order::Kill(Kill {
        framework_id: "F0".into(),
        task_id: "t1".into(),
        kill_policy: Some(KillPolicy {
            grace_period: Some(grace_period),
        }),
        ..Kill::default()
    }));
    text_of(&sandbox.join("told"));
    until("the shell has exited", || has_exited(&command.to_string()));
    fs::write(sandbox.join("go"), "").unwrap();
    world
        .master
        .receive_state("t1", TaskState::TaskKilled)
        .await;
    assert_eq!(text_of(&sandbox.join("cleaned")), "yes");
}

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_container_settings_are_rejected() {
    let mut world = world().await;
    let mut task = command_task("t1", "true");
    task.container = Some(container(r#""network_infos":[{"name":"weave"}]"#));
    world.master.launch(task);
    let update = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    let status = update.status.unwrap();
    assert_eq!(status.reason(), Reason::ContainerLaunchFailed);
    assert!(status.message().contains("network 'weave'"), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn read_only_volumes_cannot_be_written() {
    if caprock_process::prerequisites::skip_without_root() {
        // Only root can mount.
        return;
    }
    let mut world = world().await;
    let host = tempfile::tempdir().unwrap();
    fs::write(host.path().join("file"), "text").unwrap();
    let mut task = command_task("t1", "cat data/file; touch data/file || exit 3");
    let host = host.path().display();
    let volume = format!(r#"{{"mode":"RO","container_path":"data","host_path":"{host}"}}"#);
    task.container = Some(container(&format!(r#""volumes":[{volume}]"#)));
    world.master.launch(task);
    let update = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    let status = update.status.unwrap();
    assert_eq!(status.message(), "Command exited with status 3");
    let output = sandbox(world.work.path(), "t1").join("stdout");
    assert_eq!(fs::read_to_string(output).unwrap(), "text");
}

/// Builds a container description with these fields.
fn container(fields: &str) -> ContainerInfo {
    let json = format!(r#"{{"type":"MESOS",{fields}}}"#);
    ContainerInfo::from_json(json.as_bytes()).unwrap()
}

/// Waits for a complete line in a file that a script writes.
fn text_of(file: &Path) -> String {
    let read = || fs::read_to_string(file).unwrap_or_default();
    until("a script writes a line", || read().ends_with('\n'));
    read().trim().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_keeps_tasks_running_and_sigusr1_kills_them() {
    let mut world = world().await;
    world.master.launch(command_task("t1", "sleep 1000"));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    world.agent.signal(Signal::TERM);
    assert!(world.agent.child.wait().unwrap().success());
    let port = world.agent.port;
    world.agent = AgentProcess::start_on(world.master.address, world.work.path(), port);
    assert_eq!(world.master.receive_attach().await.tasks.len(), 1);
    let state = get_json(&world.agent.url("/state"));
    let pid = get_json(&world.agent.url("/containers"))[0]["status"]["executor_pid"].clone();
    assert_eq!(
        state["frameworks"][0]["executors"][0]["tasks"][0]["state"],
        "TASK_RUNNING"
    );
    assert!(Path::new(&format!("/proc/{pid}")).exists());
    world.agent.signal(Signal::USR1);
    let unregister = |said| matches!(said, from_agent::Message::Unregister(_)).then_some(());
    world.master.receive("Unregister", unregister).await;
    assert!(world.agent.child.wait().unwrap().success());
    assert!(!Path::new(&format!("/proc/{pid}")).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn legacy_endpoints_report_tasks_and_files() {
    let mut world = world().await;
    world
        .master
        .launch(command_task("t1", "echo out; sleep 1000"));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let url = |path: &str| world.agent.url(path);
    assert_eq!(
        request("GET", &url("/health"), None, ""),
        (200, String::new())
    );
    assert_eq!(
        request("GET", &url("/nothing"), None, ""),
        (404, "404 Not Found.".into())
    );
    assert_eq!(get_json(&url("/version"))["version"], "1.11.0");
    assert_eq!(
        get_json(&url("/slave(1)/flags"))["flags"]["ip"],
        "127.0.0.1"
    );
    assert_eq!(
        get_json(&url("/metrics/snapshot?timeout=1secs"))["slave/registered"],
        1.0
    );
    let state = get_json(&url("/slave%281%29/state"));
    assert_eq!(state["id"], "S0");
    assert_eq!(state["resources"]["cpus"], 4.0);
    let executor = &state["frameworks"][0]["executors"][0];
    assert_eq!(executor["tasks"][0]["role"], "eng");
    let directory = executor["directory"].as_str().unwrap();
    until("the output is there", || {
        let read = get_json(&url(&format!(
            "/files/read?path={directory}/stdout&offset=0"
        )));
        read["data"] == "out\n"
    });
    for (query, offset) in [
        ("offset=100", 100),
        ("offset=1&length=0", 1),
        ("offset=-1", 4),
    ] {
        let read = get_json(&url(&format!(
            "/files/read?path={directory}/stdout&{query}"
        )));
        assert_eq!(read["offset"], offset, "{query}");
        assert_eq!(read["data"], "", "{query}");
    }
    let listed = get_json(&url(
        "/files/browse?path=/frameworks/F0/executors/t1/runs/latest",
    ));
    assert_eq!(listed.as_array().unwrap().len(), 2);
    let escape = format!("/files/read?path={directory}/../../../../../../../meta/CURRENT");
    assert_eq!(request("GET", &url(&escape), None, "").0, 404);
    let (status, text) = request(
        "GET",
        &url(&format!("/files/download?path={directory}/stdout")),
        None,
        "",
    );
    assert_eq!((status, text.as_str()), (200, "out\n"));
    let (runs, _) = directory.rsplit_once('/').unwrap();
    let attached = get_json(&url("/files/debug"));
    for name in [directory, &format!("{runs}/latest")] {
        assert_eq!(attached[name], directory, "{attached}");
    }
    let short = "/frameworks/F0/executors/t1/runs/latest";
    assert_eq!(attached[short], directory, "{attached}");
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_api_reports_state_and_files() {
    let (world, _) = world_with_container().await;
    let url = |path: &str| world.agent.url(path);
    until("its memory is measured", || {
        let rows = get_json(&url("/monitor/statistics"));
        let used = rows[0]["statistics"]["mem_rss_bytes"].as_u64();
        // A task that has just started has no statistics yet.
        used.is_some_and(|bytes| bytes > 0)
    });
    let json = Some("application/json");
    let call = r#"{"type":"GET_CONTAINERS"}"#;
    let (status, text) = request("POST", &url("/api/v1"), json, call);
    assert!(
        status == 200 && text.contains(r#""executor_pid""#),
        "{text}"
    );
    for kind in [
        "GET_STATE",
        "GET_TASKS",
        "GET_EXECUTORS",
        "GET_FRAMEWORKS",
        "GET_AGENT",
    ] {
        let (status, text) = request(
            "POST",
            &url("/api/v1"),
            json,
            &format!(r#"{{"type":"{kind}"}}"#),
        );
        assert!(status == 200 && text.contains(kind), "{kind}: {text}");
    }
    assert_eq!(request("GET", &url("/api/v1"), None, "").0, 405);
    assert_eq!(
        request("POST", &url("/api/v1"), json, r#"{"type":"NO_SUCH"}"#).0,
        400
    );
    let headers = [
        ("Content-Type", "application/json"),
        ("Accept", "application/json"),
        ("Message-Accept", "application/json"),
    ];
    let refused = send("POST", url("/api/v1"), &headers, call);
    assert_eq!(refused.status(), 406);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_executor_api_refuses_what_mesos_refuses() {
    let mut world = world().await;
    world.master.launch(command_task("t1", "sleep 1000"));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let url = world.agent.url("/slave(1)/api/v1/executor");
    let json = Some("application/json");
    let post = |body: &str| request("POST", &url, json, body);
    assert_eq!(request("GET", &url, None, "").0, 405);
    assert_eq!(request("POST", &url, Some("text/plain"), "{}").0, 415);
    let (status, text) = post("{");
    assert_eq!(status, 400);
    assert!(
        text.starts_with("Failed to parse body into JSON: "),
        "{text}"
    );
    let ids = r#""executor_id":{"value":"e"},"framework_id":{"value":"f"}"#;
    let (status, text) = post(&format!("{{{ids}}}"));
    assert_eq!(status, 400);
    assert!(
        text.starts_with("Failed to validate Executor::Call: "),
        "{text}"
    );
    let heartbeat = format!(r#"{{"type":"HEARTBEAT",{ids}}}"#);
    assert_eq!(post(&heartbeat), (202, String::new()));
    let subscribe = format!(r#"{{"type":"SUBSCRIBE","subscribe":{{}},{ids}}}"#);
    let (status, text) = post(&subscribe);
    assert_eq!(status, 400);
    assert!(text.contains("Framework cannot be found"), "{text}");
    let (status, text) = post(&subscribe.replace(r#""value":"f""#, r#""value":"F0""#));
    assert_eq!(status, 400);
    assert!(text.contains("Executor cannot be found"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_agents_do_not_share_a_work_dir_or_a_port() {
    let world = world().await;
    let master = world.master.address.to_string();
    let started = |port: u16, work: &Path| {
        let child = std::process::Command::new(env!("CARGO_BIN_EXE_agent-under-test"))
            .args(["agent", &master, &port.to_string()])
            .arg(work)
            .output()
            .unwrap();
        assert!(!child.status.success());
        String::from_utf8(child.stderr).unwrap()
    };
    let text = started(0, world.work.path());
    assert!(text.contains("in use by another agent"), "{text}");
    assert_eq!(text.lines().count(), 1, "{text}");
    let other = tempfile::tempdir().unwrap();
    let text = started(world.agent.port, other.path());
    assert!(text.contains("cannot listen on 127.0.0.1"), "{text}");
    assert_eq!(text.lines().count(), 1, "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unhealthy_task_is_killed() {
    let mut world = world().await;
    let mut task = command_task("t1", "sleep 1000");
    task.health_check = Some(HealthCheck {
        r#type: Some(health_check::Type::Command.into()),
        command: Some(command("test -e healthy")),
        delay_seconds: Some(0.0),
        interval_seconds: Some(0.02),
        grace_period_seconds: Some(0.0),
        consecutive_failures: Some(2),
        ..HealthCheck::default()
    });
    world.master.launch(task);
    let status = world
        .master
        .receive_state("t1", TaskState::TaskKilled)
        .await
        .status
        .unwrap();
    assert_eq!(status.healthy, Some(false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_reports_its_results() {
    let mut world = world().await;
    let mut task = command_task("t1", "sleep 1000");
    task.check = Some(CheckInfo {
        r#type: Some(check_info::Type::Command.into()),
        command: Some(check_info::Command {
            command: command("test -e done && exit 9; exit 3"),
        }),
        delay_seconds: Some(0.0),
        interval_seconds: Some(0.02),
        ..CheckInfo::default()
    });
    world.master.launch(task);
    for expected in [None, Some(3), Some(9)] {
        let update = world
            .master
            .receive_state("t1", TaskState::TaskRunning)
            .await;
        let check = update
            .status
            .unwrap()
            .check_status
            .expect("each update reports the result");
        assert_eq!(check.command.unwrap().exit_code, expected);
        if expected == Some(3) {
            fs::write(sandbox(world.work.path(), "t1").join("done"), "").unwrap();
        }
    }
}

/// The headers of a call with a streamed response.
const FOR_RECORDS: [(&str, &str); 3] = [
    ("Content-Type", "application/json"),
    ("Accept", "application/recordio"),
    ("Message-Accept", "application/json"),
];

/// Opens a session in a task's container. The response body is its output.
fn open_session(agent: &AgentProcess, parent: &str, id: &str, rest: &str) -> reqwest::Response {
    let call = format!(
        r#"{{"type":"LAUNCH_NESTED_CONTAINER_SESSION","launch_nested_container_session":
        {{"container_id":{{"value":"{id}","parent":{{"value":"{parent}"}}}},{rest}}}}}"#
    );
    let response = send("POST", agent.url("/api/v1"), &FOR_RECORDS, call);
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["content-type"], "application/recordio");
    assert_eq!(
        response.headers()["message-content-type"],
        "application/json"
    );
    response
}

/// Collects a session's output by stream.
fn output_of(session: reqwest::Response, kind: &str) -> String {
    use base64::Engine;
    let bytes = wait_for(session.bytes());
    let mut decoder = caprock_proto::recordio::Decoder::new(1 << 20);
    decoder.feed(&bytes);
    let mut text = String::new();
    while let Some(record) = decoder.next().unwrap() {
        let record: serde_json::Value = serde_json::from_slice(&record).unwrap();
        if record["data"]["type"] == kind {
            let data = record["data"]["data"].as_str().unwrap();
            let data = base64::engine::general_purpose::STANDARD
                .decode(data)
                .unwrap();
            text.push_str(&String::from_utf8(data).unwrap());
        }
    }
    text
}

async fn world_with_container() -> (World, String) {
    let mut world = world().await;
    world.master.launch(command_task("t1", "sleep 1000"));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let container = get_json(&world.agent.url("/containers"))[0]["container_id"].clone();
    (world, container.as_str().unwrap().to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_runs_beside_a_task() {
    let (world, container) = world_with_container().await;
    let command = r#""command":{"value":"pwd; echo $MESOS_EXECUTOR_ID; echo bad >&2"}"#;
    let session = open_session(&world.agent, &container, "s1", command);
    let text = output_of(session, "STDOUT");
    let sandbox = sandbox(world.work.path(), "t1").canonicalize().unwrap();
    assert_eq!(text, format!("{}\nt1\n", sandbox.display()));
    let session = open_session(&world.agent, &container, "s2", command);
    assert_eq!(output_of(session, "STDERR"), "bad\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn session_ends_when_its_command_exits() {
    let (world, container) = world_with_container().await;
    // The command exits long after it closes its output.
    let command = r#""command":{"value":"echo out; exec >&- 2>&-; sleep 0.3; exit 5"}"#;
    let session = open_session(&world.agent, &container, "s1", command);
    assert_eq!(output_of(session, "STDOUT"), "out\n");
    let call = format!(
        r#"{{"type":"WAIT_NESTED_CONTAINER","wait_nested_container":
        {{"container_id":{{"value":"s1","parent":{{"value":"{container}"}}}}}}}}"#
    );
    let json = Some("application/json");
    let (status, text) = request("POST", &world.agent.url("/api/v1"), json, &call);
    assert_eq!(status, 200, "{text}");
    assert!(text.contains(r#""exit_status":1280"#), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_takes_input() {
    let (world, container) = world_with_container().await;
    let session = open_session(
        &world.agent,
        &container,
        "s1",
        r#""command":{"value":"cat"}"#,
    );
    let mut body = Vec::new();
    for input in [
        format!(
            r#""type":"CONTAINER_ID","container_id":
            {{"value":"s1","parent":{{"value":"{container}"}}}}"#
        ),
        r#""type":"PROCESS_IO","process_io":{"type":"DATA","data":
            {"type":"STDIN","data":"aGVsbG8="}}"#
            .to_string(),
        r#""type":"PROCESS_IO","process_io":{"type":"DATA","data":{"type":"STDIN","data":""}}"#
            .to_string(),
    ] {
        let record =
            format!(r#"{{"type":"ATTACH_CONTAINER_INPUT","attach_container_input":{{{input}}}}}"#);
        caprock_proto::recordio::encode(record.as_bytes(), &mut body);
    }
    let headers = [
        ("Content-Type", "application/recordio"),
        ("Message-Content-Type", "application/json"),
    ];
    let response = send("POST", world.agent.url("/api/v1"), &headers, body);
    assert_eq!(response.status(), 200);
    assert_eq!(output_of(session, "STDOUT"), "hello");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_may_have_a_terminal() {
    let (world, container) = world_with_container().await;
    let rest = r#""command":{"value":"test -t 0 && stty size"},
        "container":{"type":"MESOS","tty_info":{"window_size":{"rows":33,"columns":101}}}"#;
    // The command may read the size before it is set, so it polls.
    let mut attempts = 0;
    until("the terminal has its size", || {
        attempts += 1;
        let session = open_session(&world.agent, &container, &format!("s{attempts}"), rest);
        let text = output_of(session, "STDOUT");
        assert!(!text.is_empty(), "there is no terminal");
        text.trim() == "33 101"
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_session_with_a_terminal_gets_a_default_term() {
    let (world, container) = world_with_container().await;
    let terminal = r#""container":{"type":"MESOS","tty_info":{}}"#;
    let own = r#""environment":{"variables":[{"name":"TERM","value":"vt100"}]}"#;
    let print = r#""value":"printenv TERM || echo none""#;
    for (rest, expected) in [
        (format!(r#""command":{{{print}}}"#), "none"),
        (format!(r#""command":{{{print}}},{terminal}"#), "xterm"),
        (
            format!(r#""command":{{{print},{own}}},{terminal}"#),
            "vt100",
        ),
    ] {
        let session = open_session(&world.agent, &container, expected, &rest);
        assert_eq!(output_of(session, "STDOUT").trim(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_ends_with_its_client() {
    let (world, container) = world_with_container().await;
    let rest = r#""command":{"value":"echo $$ > pid; sleep 1000"}"#;
    let session = open_session(&world.agent, &container, "s1", rest);
    let file = sandbox(world.work.path(), "t1").join("pid");
    until("the session writes its pid", || {
        fs::read_to_string(&file).is_ok_and(|text| text.ends_with('\n'))
    });
    let pid = fs::read_to_string(&file).unwrap();
    assert!(Path::new("/proc").join(pid.trim()).exists());
    drop(session);
    until("the session has exited", || has_exited(pid.trim()));
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_do_not_survive_the_agent() {
    let (mut world, container) = world_with_container().await;
    let rest = r#""command":{"value":"echo $$ > pid; sleep 1000"}"#;
    let _session = open_session(&world.agent, &container, "s1", rest);
    let pid = text_of(&sandbox(world.work.path(), "t1").join("pid"));
    world.agent.signal(Signal::KILL);
    world.agent.child.wait().unwrap();
    assert!(!has_exited(&pid), "the session outlives the agent");
    let port = world.agent.port;
    world.agent = AgentProcess::start_on(world.master.address, world.work.path(), port);
    assert_eq!(world.master.receive_attach().await.tasks.len(), 1);
    until("the session has exited", || has_exited(&pid));
}

#[tokio::test(flavor = "multi_thread")]
async fn fetcher_of_a_killed_agent_is_killed_by_the_next_one() {
    let mut world = world().await;
    let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut task = command_task("t1", "true");
    let uri = caprock_proto::mesos::v1::command_info::Uri {
        value: format!("http://{}/file", server.local_addr().unwrap()),
        ..Default::default()
    };
    task.command.as_mut().unwrap().uris.push(uri);
    world.master.launch(task);
    let accepted = tokio::time::timeout(DEADLINE, server.accept()).await;
    let (mut download, _) = accepted.unwrap().unwrap();

    world.agent.signal(Signal::KILL);
    world.agent.child.wait().unwrap();
    let port = world.agent.port;
    world.agent = AgentProcess::start_on(world.master.address, world.work.path(), port);
    let mut request = Vec::new();
    let closed = tokio::io::AsyncReadExt::read_to_end(&mut download, &mut request);
    assert!(tokio::time::timeout(DEADLINE, closed).await.is_ok());
}
