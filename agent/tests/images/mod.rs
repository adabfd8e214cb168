//! Tests of containers with an image, which need root.

mod defaults;
mod differential;
mod inside;
mod isolation;
mod real_images;
mod servers;
pub(super) mod support;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use caprock_images::testing::{Access, TestImage, TestRegistry};
use caprock_proto::MesosMessage;
use caprock_proto::caprock::session::{Kill, Launch, order};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{
    CommandInfo, ContainerInfo, ExecutorId, ExecutorInfo, TaskInfo, TaskState, TaskStatus, value,
};
use rustix::process::Signal;

use super::fake::{AgentProcess, command_task};
use super::pods::pod_of;
use super::{
    World, command, container, get_json, groups, has_exited, request, sandbox, text_of, until,
    world_with,
};

/// Starts an agent with a local registry that has the busybox image `app`. Returns `None` without
/// root.
async fn world() -> Option<(World, tempfile::TempDir)> {
    world_and(&[]).await
}

/// Works like `world`, with additional agent flags.
pub(super) async fn world_and(flags: &[&str]) -> Option<(World, tempfile::TempDir)> {
    if caprock_process::prerequisites::skip_without_root() {
        return None;
    }
    let images = tempfile::tempdir().unwrap();
    TestImage::busybox().write_layout(&images.path().join("app"), "latest");
    let registry = format!("--docker-registry={}", images.path().display());
    let flags = [&[registry.as_str()], flags].concat();
    Some((world_with(&flags).await, images))
}

fn task(id: &str, container: &str, command: CommandInfo) -> TaskInfo {
    let mut task = command_task(id, "");
    task.command = Some(command);
    task.container = Some(ContainerInfo::from_json(container.as_bytes()).unwrap());
    task
}

const MESOS: &str =
    r#"{"type":"MESOS","mesos":{"image":{"type":"DOCKER","docker":{"name":"app"}}}}"#;
pub const DOCKER: &str = r#"{"type":"DOCKER","docker":{"image":"app"}}"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_container_has_the_files_of_its_image_and_its_sandbox() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    for (id, container) in [("mesos", MESOS), ("docker", DOCKER)] {
        let script = "echo $MESOS_SANDBOX; cat /etc/passwd | wc -l; ls /etc/debian_version; \
                      echo text > $MESOS_SANDBOX/file; exit 7";
        world.master.launch(task(id, container, command(script)));
        let update = world.master.receive_state(id, TaskState::TaskFailed).await;
        let status = update.status.unwrap();
        assert_eq!(
            status.message(),
            "Command exited with status 7",
            "{status:?}"
        );
        let dir = sandbox(world.work.path(), id);
        let output = fs::read_to_string(dir.join("stdout")).unwrap();
        assert_eq!(output, "/mnt/mesos/sandbox\n2\n", "{id}");
        assert_eq!(fs::read_to_string(dir.join("file")).unwrap(), "text\n");
    }
    is_clean(world.work.path());
    let kept = |world: &World| {
        let metrics = get_json(&world.agent.url("/metrics/snapshot"));
        metrics["containerizer/images/kept"].as_f64().unwrap()
    };
    assert!(kept(&world) > 0.0);
    let (url, prune) = (world.agent.url("/api/v1"), r#"{"type":"PRUNE_IMAGES"}"#);
    let (status, text) = request("POST", &url, Some("application/json"), prune);
    assert_eq!((status, kept(&world)), (200, 0.0), "{text}");
}

/// Checks that terminated containers leave only the files for garbage collection.
fn is_clean(work_dir: &Path) {
    let runs = fs::read_dir(work_dir.join("containers")).unwrap().flatten();
    let names = |dir: &Path| {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let mut names: Vec<_> = entries.map(|entry| entry.file_name()).collect();
        names.sort();
        names
    };
    for run in runs {
        until("the container is cleared away", || {
            names(&run.path()) == ["ended", "sandbox"]
        });
    }
    assert!(groups(work_dir).is_empty());
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!mounts.contains(work_dir.to_str().unwrap()), "{mounts}");
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_with_an_image_survive_the_agent() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    let script = "trap 'exit 5' USR1; echo ready > $MESOS_SANDBOX/ready; \
                  while ! test -e $MESOS_SANDBOX/go; do sleep 0.01; done; exit 4";
    world.master.launch(task("t1", DOCKER, command(script)));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let dir = sandbox(world.work.path(), "t1");
    text_of(&dir.join("ready"));
    world.agent.signal(Signal::KILL);
    world.agent.child.wait().unwrap();
    fs::write(dir.join("go"), "").unwrap();
    let port = world.agent.port;
    world.agent = AgentProcess::start_on(world.master.address, world.work.path(), port);
    let update = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    assert_eq!(
        update.status.unwrap().message(),
        "Command exited with status 4"
    );
    is_clean(world.work.path());
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_image_fails_the_task_and_is_named() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    let container = DOCKER.replace("app", "no-such-image");
    world.master.launch(task("t1", &container, command("true")));
    let update = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    let message = update.status.unwrap().message().to_string();
    assert!(message.contains("no-such-image"), "{message}");
    is_clean(world.work.path());
}

/// A pending pull does not delay a kill.
#[tokio::test(flavor = "multi_thread")]
async fn a_task_is_killed_while_its_image_is_pulled() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let mut world = world_with(&[]).await;
    let registry = TestRegistry::start(Access::Everybody);
    let name = registry.push("team/app:1", &TestImage::busybox());
    let (go, wait) = std::sync::mpsc::channel::<()>();
    let wait = std::sync::Mutex::new(wait);
    registry.change(move |request, answer| {
        if request.path.contains("/blobs/") {
            // The registry hangs until the test ends.
            let _ = wait.lock().unwrap().recv();
        }
        answer
    });
    let container = DOCKER.replace("app", &name);
    world.master.launch(task("t1", &container, command("true")));
    until("the pull has begun", || {
        let requests = registry.requests();
        requests
            .iter()
            .any(|request| request.path.contains("/blobs/"))
    });
    let errors = sandbox(world.work.path(), "t1").join("stderr");
    assert!(text_of(&errors).contains("Looking for the image"));
    world.master.order(order::Order::Kill(Kill {
        framework_id: "F0".into(),
        task_id: "t1".into(),
        ..Kill::default()
    }));
    world
        .master
        .receive_state("t1", TaskState::TaskKilled)
        .await;
    is_clean(world.work.path());
    drop(go);
}

async fn failure(world: &mut World, task: TaskInfo) -> TaskStatus {
    let id = task.task_id.value.clone();
    world.master.launch(task);
    let update = world.master.receive_state(&id, TaskState::TaskFailed).await;
    update.status.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_with_an_image_always_have_limits() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    let status = failure(
        &mut world,
        task("t1", DOCKER, command("tail /dev/zero; sleep 1000")),
    );
    let status = status.await;
    assert_eq!(status.reason(), Reason::ContainerLimitationMemory);
    let message = "Memory limit exceeded: Requested: 32MB";
    assert!(status.message().starts_with(message), "{status:?}");
    is_clean(world.work.path());
}

#[tokio::test(flavor = "multi_thread")]
async fn burstable_container_gets_a_higher_oom_score() {
    let Some((mut world, _images)) = world_and(&["--isolation=cgroups/mem"]).await else {
        return;
    };
    let score = command("cat /proc/self/oom_score_adj");
    let mut plain = command_task("plain", "");
    plain.command = Some(score.clone());
    for mut task in [plain, task("image", DOCKER, score)] {
        let id = task.task_id.value.clone();
        let value = f64::INFINITY;
        task.limits.insert("mem".into(), value::Scalar { value });
        world.master.launch(task);
        world
            .master
            .receive_state(&id, TaskState::TaskFinished)
            .await;
        let output = fs::read_to_string(sandbox(world.work.path(), &id).join("stdout"));
        let score: i32 = output.unwrap().trim().parse().unwrap();
        assert!(score > 900, "{id}: {score}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revocable_container_gets_the_lowest_cpu_weight_and_the_highest_oom_score() {
    let flags = [
        "--isolation=cgroups/cpu,cgroups/mem",
        "--lend-idle-resources",
    ];
    let Some((mut world, _images)) = world_and(&flags).await else {
        return;
    };
    // The weight is set on the parent of the cgroup that holds the processes.
    let script = "cat /proc/self/oom_score_adj; cd /sys/fs/cgroup
        if test -d cpu; then cat cpu$(grep -E '[:,]cpu[:,]' /proc/self/cgroup | cut -d: -f3 |
            sed 's|/leaf$||')/cpu.shares
        else cat .$(cut -d: -f3 /proc/self/cgroup | sed 's|/leaf$||')/cpu.weight; fi";
    let image = task("image", DOCKER, command("cat /proc/self/oom_score_adj"));
    for (mut task, expected) in [
        (
            command_task("plain", script),
            &["1000\n2\n", "1000\n1\n"][..],
        ),
        (image, &["1000\n"]),
    ] {
        let id = task.task_id.value.clone();
        task.resources[0].revocable = Some(Default::default());
        world.master.launch(task);
        world
            .master
            .receive_state(&id, TaskState::TaskFinished)
            .await;
        let output = fs::read_to_string(sandbox(world.work.path(), &id).join("stdout")).unwrap();
        assert!(expected.contains(&output.as_str()), "{id}: {output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn options_that_the_operator_forbids_are_rejected() {
    let flags = ["--allow-privileged=false", "--host-path-volumes=none"];
    let Some((mut world, _images)) = world_and(&flags).await else {
        return;
    };
    let privileged = DOCKER.replace(r#""image""#, r#""privileged":true,"image""#);
    let status = failure(&mut world, task("t1", &privileged, command("true"))).await;
    assert!(
        status
            .message()
            .contains("privileged containers are not allowed")
    );
    let volume = r#""volumes":[{"mode":"RO","container_path":"/x","host_path":"/etc"}],"docker""#;
    let volume = DOCKER.replace(r#""docker""#, volume);
    let status = failure(&mut world, task("t2", &volume, command("true"))).await;
    assert!(
        status.message().contains("--host-path-volumes=none"),
        "{status:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn container_address_is_reported_and_released() {
    let cni = tempfile::tempdir().unwrap();
    let plugin = cni.path().join("fixed");
    // A fake plugin that changes nothing and logs its calls.
    let script = r#"#!/bin/sh
        echo "$CNI_COMMAND $CNI_IFNAME" >> "$(dirname "$0")/calls"
        cat > /dev/null
        echo '{"cniVersion":"1.0.0","ips":[{"address":"10.9.8.7/24"}]}'"#;
    fs::write(&plugin, script).unwrap();
    fs::set_permissions(&plugin, Permissions::from_mode(0o755)).unwrap();
    let config = r#"{"cniVersion":"1.0.0","name":"lab","type":"fixed"}"#;
    fs::write(cni.path().join("lab.conf"), config).unwrap();
    let flags = ["config", "plugins"];
    let flags = flags.map(|kind| format!("--network-cni-{kind}-dir={}", cni.path().display()));
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let Some((mut world, _images)) = world_and(&flags).await else {
        return;
    };
    let joined = MESOS.replace(r#""mesos""#, r#""network_infos":[{"name":"lab"}],"mesos""#);
    // Test containers both with and without an image.
    let plain = r#"{"type":"MESOS","network_infos":[{"name":"lab"}]}"#;
    for (id, container) in [("image", joined.as_str()), ("plain", plain)] {
        let script = "ls /sys/class/net; grep -c 10.9.8.7 /etc/hosts; sleep 1000";
        let script = command(&format!("mount -t sysfs none /sys 2>/dev/null; {script}"));
        world.master.launch(task(id, container, script));
        for state in [TaskState::TaskStarting, TaskState::TaskRunning] {
            let update = world.master.receive_state(id, state).await;
            let networks = update
                .status
                .unwrap()
                .container_status
                .unwrap()
                .network_infos;
            assert_eq!(networks[0].name(), "lab");
            assert_eq!(networks[0].ip_addresses[0].ip_address(), "10.9.8.7");
        }
        let output = sandbox(world.work.path(), id).join("stdout");
        until("it has written", || {
            fs::read_to_string(&output).is_ok_and(|text| text.contains('1'))
        });
        assert!(
            !fs::read_to_string(&output).unwrap().contains("eth"),
            "no interface of the host"
        );
    }
    world.agent.signal(Signal::USR1);
    world.agent.child.wait().unwrap();
    let calls = fs::read_to_string(cni.path().join("calls")).unwrap();
    assert_eq!(calls, "ADD eth0\nADD eth0\nDEL eth0\nDEL eth0\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_custom_executor_in_a_container_reaches_its_agent() {
    let Some((world, _images)) = world().await else {
        return;
    };
    // Busybox has no client that keeps a stream open.
    let script = r#"body='{"type":"SUBSCRIBE","framework_id":{"value":"F0"},"executor_id":{"value":
        "e1"},"subscribe":{}}'
        (printf 'POST /api/v1/executor HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n'
         printf 'Accept: application/json\r\nContent-Length: %s\r\n\r\n%s' ${#body} "$body"
         sleep 1000) | nc ${MESOS_AGENT_ENDPOINT%:*} ${MESOS_AGENT_ENDPOINT##*:}"#;
    let mut task = command_task("t1", "");
    task.command = None;
    task.executor = Some(ExecutorInfo {
        executor_id: ExecutorId { value: "e1".into() },
        framework_id: super::fake::framework().id,
        command: Some(command(script)),
        container: Some(ContainerInfo::from_json(MESOS.as_bytes()).unwrap()),
        ..ExecutorInfo::default()
    });
    world.master.launch(task.clone());
    let output = sandbox(world.work.path(), "e1").join("stdout");
    let is_delivered = |task: &str| {
        let text = fs::read_to_string(&output).unwrap_or_default();
        text.contains(r#""type":"LAUNCH""#) && text.contains(&format!(r#"{{"value":"{task}"}}"#))
    };
    until("the executor has got its task", || is_delivered("t1"));
    // The container gets 32 MB for each of its tasks.
    let limit = || {
        let used = groups(world.work.path())[0].usage().unwrap();
        used.statistics.mem_limit_bytes
    };
    assert_eq!(limit(), Some(32 << 20));
    task.task_id.value = "t2".into();
    world.master.order(order::Order::Launch(Launch {
        framework: Some(super::fake::framework()),
        task: Some(task),
        launch_index: 8,
        new_executor: false,
        confinement: None,
    }));
    until("the container has grown", || limit() == Some(64 << 20));
    until("the executor has got the other one", || is_delivered("t2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_left_when_a_launcher_is_killed() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    world
        .master
        .launch(task("t1", DOCKER, command("sleep 1000 & sleep 1000")));
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let runs = fs::read_dir(world.work.path().join("containers")).unwrap();
    let run = runs.flatten().next().unwrap().path();
    let text = fs::read_to_string(run.join("processes")).unwrap();
    let (launcher, program) = text.trim().split_once(' ').unwrap();
    let launcher = rustix::process::Pid::from_raw(launcher.parse().unwrap()).unwrap();
    rustix::process::kill_process(launcher, Signal::KILL).unwrap();
    world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    assert!(has_exited(program));
    is_clean(world.work.path());
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_of_a_pod_may_have_images() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    let shared = r#""volumes":[{"mode":"RW","container_path":"/shared","source":{"type":
        "SANDBOX_PATH","sandbox_path":{"type":"PARENT","path":"common"}}}],"mesos""#;
    let with_volume = MESOS.replace(r#""mesos""#, shared);
    let write = "echo text > /shared/file; sleep 1000";
    let read = "while ! test -s /shared/file; do sleep 0.01; done; cat /shared/file";
    let tasks = [("t1", write), ("t2", read)];
    let tasks = tasks.map(|(id, script)| task(id, &with_volume, command(script)));
    world
        .master
        .order(pod_of(container(r#""volumes":[]"#), tasks.into()));
    world
        .master
        .receive_state("t2", TaskState::TaskFinished)
        .await;
    let output = sandbox(world.work.path(), "pod").join("tasks/t2/stdout");
    assert_eq!(fs::read_to_string(output).unwrap(), "text\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_limit_is_visible_inside_the_container() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    // These are the paths for cgroup v1 and v2.
    let script = "cat /sys/fs/cgroup/memory/memory.limit_in_bytes /sys/fs/cgroup/memory.max";
    world
        .master
        .launch(task("t", DOCKER, command(&format!("{script}; true"))));
    world
        .master
        .receive_state("t", TaskState::TaskFinished)
        .await;
    let output = fs::read_to_string(sandbox(world.work.path(), "t").join("stdout")).unwrap();
    let limit: u64 = output.trim().parse().unwrap();
    // The limit is slightly above the task's 32 MB, so that the container's cgroup gets the OOM
    // event.
    assert_eq!(limit, 33 << 20);
}
