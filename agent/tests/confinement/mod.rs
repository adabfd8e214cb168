//! Tests of what a confined task sees of the machine and of other tasks, which need root.

mod teams;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use caprock_model::{Confinement, Protection, Resources};
use caprock_proto::MesosMessage;
use caprock_proto::caprock::session::{Kill, order};
use caprock_proto::mesos::v1::command_info::Uri;
use caprock_proto::mesos::v1::{
    ContainerInfo, DurationInfo, HealthCheck, KillPolicy, TaskInfo, TaskState, health_check,
};
use rustix::process::Signal;

use super::fake::{AgentProcess, command_task};
use super::images::world_and;
use super::pods::pod_of;
use super::{World, command, get_json, open_session, output_of, request, sandbox, until};

const FLAGS: [&str; 1] = ["--switch-user=true"];
const FULL: Confinement = Confinement::FULL;
/// Makes a task without an image need an OCI runtime.
const HOST_ROOT: &str = r#"{"type":"MESOS","hostname":"own"}"#;
const IMAGE: &str =
    r#"{"type":"MESOS","mesos":{"image":{"type":"DOCKER","docker":{"name":"app"}}}}"#;

async fn world() -> Option<(World, tempfile::TempDir)> {
    world_with(&[]).await
}

async fn world_with(flags: &[&str]) -> Option<(World, tempfile::TempDir)> {
    let (world, images) = world_and(&[&FLAGS, flags].concat()).await?;
    fs::set_permissions(world.work.path(), Permissions::from_mode(0o755)).unwrap();
    Some((world, images))
}

/// Builds a task of the user `daemon`, which all tasks here share.
fn task(id: &str, container: Option<&str>, script: &str) -> TaskInfo {
    let mut task = command_task(id, script);
    task.command.as_mut().unwrap().user = Some("daemon".into());
    task.container = container.map(|json| ContainerInfo::from_json(json.as_bytes()).unwrap());
    task
}

fn log(world: &World, id: &str, name: &str) -> String {
    fs::read_to_string(sandbox(world.work.path(), id).join(name)).unwrap_or_default()
}

async fn output(world: &mut World, task: TaskInfo, confinement: Confinement) -> String {
    let id = task.task_id.value.clone();
    world.master.launch_confined(task, confinement);
    world
        .master
        .receive_state(&id, TaskState::TaskFinished)
        .await;
    log(world, &id, "stdout")
}

/// Launches a task, and waits until it has printed `ready`.
async fn serve(world: &mut World, task: TaskInfo, confinement: Confinement) {
    let id = task.task_id.value.clone();
    world.master.launch_confined(task, confinement);
    world
        .master
        .receive_state(&id, TaskState::TaskRunning)
        .await;
    until("it is ready", || {
        log(world, &id, "stdout").contains("ready")
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn each_protection_hides_its_part_of_another_task_with_the_same_user() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    let temporary = ["/tmp", "/var/tmp", "/dev/shm"].map(|dir| tempfile::tempdir_in(dir).unwrap());
    let other = task("other", None, "echo ready; exec sleep 7654");
    serve(&mut world, other, Confinement::NONE).await;
    let theirs = sandbox(world.work.path(), "other").join("stdout");
    let seen = temporary.iter().map(|dir| dir.path().display());
    let seen = seen.map(|dir| format!("test -e {dir} && echo tmp;"));
    let script = format!(
        "grep -q 'NoNewPrivs:.0' /proc/self/status && echo privileges;
         grep -qs '765[4]' /proc/[0-9]*/cmdline && echo processes; {}
         test -r {} && echo files;
         touch $MESOS_SANDBOX/own /tmp/own-$$ && rm /tmp/own-$$",
        String::from_iter(seen),
        theirs.display()
    );
    let keeping = |protection| Confinement::from_iter([protection]);
    let cases = [
        (FULL, ""),
        (Confinement::NONE, "privileges processes tmp tmp tmp files"),
        (
            keeping(Protection::Privileges),
            "processes tmp tmp tmp files",
        ),
        (
            keeping(Protection::Processes),
            "privileges tmp tmp tmp files",
        ),
        (
            keeping(Protection::Files),
            "privileges processes tmp tmp tmp",
        ),
    ];
    for (confinement, expected) in cases {
        let plain = task(&format!("t{}", confinement.bits()), None, &script);
        let said = output(&mut world, plain, confinement).await;
        assert_eq!(said.trim().replace('\n', " "), expected, "{confinement}");
    }
    let with_runtime = task("host", Some(HOST_ROOT), &script);
    assert_eq!(output(&mut world, with_runtime, FULL).await, "");

    let mut fetching = task("fetching", None, "true");
    fetching.command.as_mut().unwrap().uris.push(Uri {
        value: format!("file://{}", theirs.display()),
        ..Uri::default()
    });
    world.master.launch_confined(fetching, FULL);
    let failed = world
        .master
        .receive_state("fetching", TaskState::TaskFailed);
    let status = failed.await.status.unwrap();
    assert!(status.message().contains("does not exist"), "{status:?}");

    let confined = sandbox(world.work.path(), "host").canonicalize().unwrap();
    let script = format!("test -e {} || echo closed", confined.display());
    let unconfined = task("unconfined", None, &script);
    let said = output(&mut world, unconfined, Confinement::NONE).await;
    assert_eq!(said, "closed\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_and_sessions_join_the_task_also_after_a_restart() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    let script = "echo a > /tmp/a; echo b > /dev/shm/b; echo $$ > p; echo ready; exec sleep 1000";
    let mut checked = task("t1", None, script);
    checked.health_check = Some(HealthCheck {
        r#type: Some(health_check::Type::Command.into()),
        command: Some(command("cat /tmp/a /dev/shm/b > seen && mv seen checked")),
        delay_seconds: Some(0.0),
        interval_seconds: Some(0.1),
        grace_period_seconds: Some(1000.0),
        ..HealthCheck::default()
    });
    serve(&mut world, checked, FULL).await;
    until("it is checked", || log(&world, "t1", "checked") == "a\nb\n");
    let container = get_json(&world.agent.url("/containers"))[0]["container_id"].clone();
    let container = container.as_str().unwrap();
    world.agent.signal(Signal::KILL);
    world.agent.child.wait().unwrap();
    let (master, port) = (world.master.address, world.agent.port);
    world.agent = AgentProcess::start_with(master, world.work.path(), port, &FLAGS);
    world.master.receive_attach().await;

    let look = "cat /tmp/a /dev/shm/b /proc/$(cat p)/comm; \
                grep -c 'NoNewPrivs:.1' /proc/self/status";
    let look = format!(r#""command":{{"value":"{look}"}}"#);
    let session = open_session(&world.agent, container, "s1", &look);
    assert_eq!(output_of(session, "STDOUT"), "a\nb\nsleep\n1\n");
    let by_name = r#""command":{"value":": </dev/stdin >/dev/stderr; echo a >/dev/stdout"}"#;
    let session = open_session(&world.agent, container, "by-name", by_name);
    assert_eq!(output_of(session, "STDOUT"), "a\n");
    let terminal = r#""command":{"value":"echo own > /dev/tty"},
        "container":{"type":"MESOS","tty_info":{}}"#;
    let session = open_session(&world.agent, container, "s2", terminal);
    assert_eq!(output_of(session, "STDOUT"), "own\r\n");

    let nested = |name: &str, user: &str| {
        let id = serde_json::json!({"value": name, "parent": {"value": container}});
        let command = serde_json::json!({"user": user, "value": "test ! -e /tmp/a && touch own"});
        let payload = serde_json::json!({"container_id": id, "command": command});
        let call = serde_json::json!({"type": "LAUNCH_CONTAINER", "launch_container": payload});
        let url = world.agent.url("/api/v1");
        request("POST", &url, Some("application/json"), &call.to_string())
    };
    let (status, text) = nested("n1", "root");
    assert!(status == 400 && text.contains("another user"), "{text}");
    assert_eq!(nested("n2", "daemon"), (200, String::new()));
    let own = sandbox(world.work.path(), "t1").join("containers/n2/own");
    until("the nested container has its own /tmp", || own.exists());

    let run = world.work.path().join("containers").join(container);
    assert!(run.join("temporary-tmp/a").exists());
    world.master.order(kill("t1"));
    world
        .master
        .receive_state("t1", TaskState::TaskKilled)
        .await;
    for name in ["temporary-tmp", "temporary-var-tmp"] {
        until("its files are deleted", || !run.join(name).exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn check_at_the_very_start_joins_the_task_with_and_without_rlimits() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    // A task with rlimits is forked, and another one is spawned by a thread.
    let rlimits = r#"{"type":"MESOS",
        "rlimit_info":{"rlimits":[{"type":"RLMT_NOFILE","soft":99,"hard":99}]}}"#;
    for (id, container) in [("spawned", None), ("forked", Some(rlimits))] {
        let namespaces = "readlink /proc/self/ns/mnt /proc/self/ns/ipc /proc/self/ns/pid";
        let script = format!("{namespaces} > of-task; echo ready; exec sleep 1000");
        let mut checked = task(id, container, &script);
        checked.health_check = Some(HealthCheck {
            r#type: Some(health_check::Type::Command.into()),
            command: Some(command(&format!("{namespaces} > seen && mv seen of-check"))),
            delay_seconds: Some(0.0),
            // Only the first check runs during the test.
            interval_seconds: Some(1000.0),
            ..HealthCheck::default()
        });
        serve(&mut world, checked, FULL).await;
        until("it is checked", || !log(&world, id, "of-check").is_empty());
        assert_eq!(log(&world, id, "of-check"), log(&world, id, "of-task"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn both_temporary_directories_count_towards_the_disk_limit() {
    let flags = [
        "--isolation=disk/du",
        "--enforce-container-disk-quota",
        "--container-disk-watch-interval=100ms",
    ];
    let Some((mut world, _images)) = world_with(&flags).await else {
        return;
    };
    let script = "head -c 3000000 /dev/zero | tee /tmp/a >/var/tmp/b; sleep 1000";
    let mut limited = task("t1", None, script);
    let resources = Resources::parse("cpus:0.5;mem:64;disk:4", "*").unwrap();
    limited.resources = resources.allocated_to("eng").to_protos();
    world.master.launch_confined(limited, FULL);
    let failed = world.master.receive_state("t1", TaskState::TaskFailed);
    let status = failed.await.status.unwrap();
    assert!(status.message().contains("exceeds quota"), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn script_without_an_interpreter_line_runs_confined_as_its_user() {
    let Some((mut world, images)) = world().await else {
        return;
    };
    let script = images.path().join("script");
    fs::write(&script, "id -un; grep NoNewPrivs /proc/self/status").unwrap();
    for path in [images.path(), &script] {
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }
    let mut task = task("script", None, &script.to_string_lossy());
    task.command.as_mut().unwrap().shell = Some(false);
    let confinement = Confinement::from_iter([Protection::Privileges, Protection::Processes]);
    let said = output(&mut world, task, confinement).await;
    assert_eq!(said, "daemon\nNoNewPrivs:\t1\n");
}

fn kill(id: &str) -> order::Order {
    let nanoseconds = 3_600_000_000_000;
    order::Order::Kill(Kill {
        framework_id: "F0".into(),
        task_id: id.into(),
        kill_policy: Some(KillPolicy {
            grace_period: Some(DurationInfo { nanoseconds }),
        }),
        ..Kill::default()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn signals_orphans_and_the_grace_period_work_as_without_a_pid_namespace() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    // The loop ends only when the orphan is reaped.
    let script = "orphan=$(sleep 0 & echo $!); while test -e /proc/$orphan; do :; done; \
                  sleep 1000 & kill -USR1 $$";
    world.master.launch_confined(task("t1", None, script), FULL);
    let failed = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    let status = failed.status.unwrap();
    assert!(status.message().contains("signal"), "{status:?}");

    let server = "trap 'while test -e /proc/$$; do :; done; echo saved; exit' TERM; echo ready; \
                  while :; do sleep 0.1; done";
    let script = format!("({server}) & wait");
    serve(&mut world, task("t2", None, &script), FULL).await;
    world.master.order(kill("t2"));
    world
        .master
        .receive_state("t2", TaskState::TaskKilled)
        .await;
    assert_eq!(log(&world, "t2", "stdout"), "ready\nsaved\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_of_a_pod_see_its_volumes_and_their_secrets() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    let host = tempfile::NamedTempFile::new().unwrap();
    fs::write(&host, "host ").unwrap();
    fs::set_permissions(&host, Permissions::from_mode(0o666)).unwrap();
    let of_pod = serde_json::json!({"type": "MESOS", "volumes": [
        {"mode": "RO", "container_path": "data", "host_path": host.path()}]});
    let of_pod = ContainerInfo::from_json(of_pod.to_string().as_bytes()).unwrap();
    let secret = r#"{"type":"MESOS","volumes":[{"mode":"RO","container_path":"key","source":
        {"type":"SECRET","secret":{"type":"VALUE","value":{"data":"a2V5"}}}}]}"#;
    let script = "test $(cat ../../data key | tr -d ' ') = hostkey && ! test -w ../../data";
    let mut launch = pod_of(of_pod, vec![task("t1", Some(secret), script)]);
    if let order::Order::LaunchGroup(group) = &mut launch {
        group.confinement = Some(FULL.bits());
    }
    world.master.order(launch);
    world
        .master
        .receive_state("t1", TaskState::TaskFinished)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn user_of_an_image_has_a_name_a_home_and_no_capabilities() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    let script = "id -un; touch $HOME/.cache && echo $HOME; df -k /dev/shm | grep -o 262144 | uniq;
                  grep -cE 'NoNewPrivs:.1|CapPrm:.0*$' /proc/self/status";
    let mut large = task("t1", Some(IMAGE), script);
    let resources = caprock_model::Resources::parse("cpus:0.5;mem:256", "*").unwrap();
    large.resources = resources.allocated_to("eng").to_protos();
    let said = output(&mut world, large, FULL).await;
    assert_eq!(said, "daemon\n/mnt/mesos/sandbox\n262144\n2\n");

    let sharing = r#"{"type":"MESOS","linux_info":{"share_pid_namespace":true}}"#;
    world
        .master
        .launch_confined(task("t2", Some(sharing), "true"), FULL);
    let failed = world
        .master
        .receive_state("t2", TaskState::TaskFailed)
        .await;
    let status = failed.status.unwrap();
    assert!(status.message().contains("--relax processes"), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn image_of_an_unconfined_task_gives_no_privileges_unless_it_is_root() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    let script = "grep NoNewPrivs /proc/self/status";
    for (id, container, user, expected) in [
        ("t1", IMAGE, "daemon", 1),
        ("t2", IMAGE, "root", 0),
        ("t3", HOST_ROOT, "daemon", 0),
    ] {
        let mut task = task(id, Some(container), script);
        task.command.as_mut().unwrap().user = Some(user.into());
        let said = output(&mut world, task, Confinement::NONE).await;
        assert_eq!(said, format!("NoNewPrivs:\t{expected}\n"), "{id}");
    }
}
