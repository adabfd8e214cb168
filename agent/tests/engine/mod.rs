//! Containers that a Docker engine runs. The engine is podman, which speaks Docker's API.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use caprock_images::testing::{Access, TestImage, TestRegistry};
use caprock_proto::MesosMessage;
use caprock_proto::caprock::session::{Kill, order};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{ContainerInfo, Environment, TaskInfo, TaskState};

use super::fake::{AgentProcess, command_task};
use super::interrupted::{Sleep, hanging_check, until_exited};
use super::{World, command, has_exited, sandbox, text_of, until, world_with};

pub(super) struct Engine {
    service: Child,
    dir: tempfile::TempDir,
}

impl Engine {
    /// Starts an engine that allows plaintext registries on loopback, as Docker does. Returns
    /// `None` if none is installed.
    pub(super) fn start(registry: &TestRegistry) -> Option<Self> {
        if caprock_process::prerequisites::skip_without_root() {
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let settings = dir.path().join("containers.conf");
        let text = "[containers]\ndefault_ulimits=[]\n[engine]\nruntime=\"runc\"\n\
                    cgroup_manager=\"cgroupfs\"\nevents_logger=\"file\"\n";
        fs::write(&settings, text).unwrap();
        let registries = format!(
            "[[registry]]\nlocation=\"{}\"\ninsecure=true\n",
            registry.address()
        );
        fs::write(dir.path().join("registries.conf"), registries).unwrap();
        let service = serve(dir.path());
        Some(Self { service, dir })
    }

    /// Kills the daemon. Its containers keep running, as with Docker's `live-restore`.
    fn stop(&mut self) {
        self.service.kill().unwrap();
        self.service.wait().unwrap();
        fs::remove_file(self.dir.path().join("docker.sock")).unwrap();
    }

    /// Returns the flag with which an agent uses this engine.
    pub(super) fn flag(&self) -> String {
        let socket = self.dir.path().join("docker.sock");
        until("the engine listens", || socket.exists());
        format!("--docker-socket={}", socket.display())
    }

    async fn world(&self) -> World {
        world_with(&[&self.flag()]).await
    }

    fn containers(&self) -> String {
        let listed = podman(self.dir.path())
            .args(["ps", "--all", "--quiet"])
            .output();
        String::from_utf8(listed.unwrap().stdout).unwrap()
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let removed = podman(self.dir.path())
            .args(["rm", "--all", "--force"])
            .output();
        drop(removed);
        let ended = self.service.kill().and_then(|()| self.service.wait());
        drop(ended);
        // The engine leaves its directory bind-mounted on itself.
        let overlay = self.dir.path().join("root/overlay");
        while Command::new("umount")
            .arg(&overlay)
            .stderr(Stdio::null())
            .status()
            .is_ok_and(|status| status.success())
        {}
    }
}

fn serve(dir: &Path) -> Child {
    let socket = format!("unix://{}", dir.join("docker.sock").display());
    podman(dir)
        .args(["system", "service", "--time=0", &socket])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(fs::File::create(dir.join("log")).unwrap())
        .spawn()
        .expect("the package podman is installed")
}

fn podman(dir: &Path) -> Command {
    let mut command = Command::new("podman");
    command
        .env("CONTAINERS_CONF", dir.join("containers.conf"))
        .env("CONTAINERS_REGISTRIES_CONF", dir.join("registries.conf"))
        .arg("--root")
        .arg(dir.join("root"))
        .arg("--runroot")
        .arg(dir.join("run"))
        .arg("--storage-driver=overlay");
    command
}

fn task(id: &str, image: &str, script: &str) -> TaskInfo {
    let parameters = r#"[{"key":"env","value":"MORE=less"}]"#;
    let info =
        format!(r#"{{"type":"DOCKER","docker":{{"image":"{image}","parameters":{parameters}}}}}"#);
    let mut task = command_task(id, "");
    task.command = Some(command(script));
    task.container = Some(ContainerInfo::from_json(info.as_bytes()).unwrap());
    task
}

#[tokio::test(flavor = "multi_thread")]
async fn docker_engine_runs_containers_to_completion() {
    let registry = TestRegistry::start(Access::Everybody);
    let Some(engine) = Engine::start(&registry) else {
        return;
    };
    let mut world = engine.world().await;
    let image = registry.push("test/app:1", &TestImage::busybox());

    let script = "echo $MORE; ls /etc/debian_version; echo text > $MESOS_SANDBOX/file; exit 7";
    world.master.launch(task("ends", &image, script));
    let update = world
        .master
        .receive_state("ends", TaskState::TaskFailed)
        .await;
    let status = update.status.unwrap();
    let directory = sandbox(world.work.path(), "ends");
    let output = |name: &str| fs::read_to_string(directory.join(name)).unwrap();
    assert_eq!(
        status.message(),
        "Command exited with status 7",
        "{}",
        output("stderr")
    );
    assert_eq!(output("stdout"), "less\n");
    assert_eq!(output("file"), "text\n");

    // The container outlives its killed client, so the agent must remove it.
    let deaf = "trap '' TERM; echo ready; while true; do sleep 1; done";
    world.master.launch(task("deaf", &image, deaf));
    world
        .master
        .receive_state("deaf", TaskState::TaskRunning)
        .await;
    assert_eq!(engine.containers().lines().count(), 1);
    world.master.order(order::Order::Kill(Kill {
        framework_id: "F0".into(),
        task_id: "deaf".into(),
        ..Kill::default()
    }));
    world
        .master
        .receive_state("deaf", TaskState::TaskKilled)
        .await;
    assert_eq!(engine.containers(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_that_cannot_start_a_container_fails_the_task() {
    let registry = TestRegistry::start(Access::Everybody);
    let Some(engine) = Engine::start(&registry) else {
        return;
    };
    let mut world = engine.world().await;
    let missing = format!("{}/no/such:image", registry.address());
    world.master.launch(task("missing", &missing, "true"));
    let update = world
        .master
        .receive_state("missing", TaskState::TaskFailed)
        .await;
    let status = update.status.unwrap();
    assert_eq!(status.reason(), Reason::ContainerLaunchFailed);
    assert!(status.message().contains("see its 'stderr'"), "{status:?}");
    let stderr = fs::read_to_string(sandbox(world.work.path(), "missing").join("stderr"));
    assert!(
        stderr.unwrap().contains("no/such"),
        "the engine's own words"
    );
    assert_eq!(engine.containers(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn timed_out_check_is_killed_in_the_container_of_an_engine() {
    let registry = TestRegistry::start(Access::Everybody);
    let Some(engine) = Engine::start(&registry) else {
        return;
    };
    let mut world = engine.world().await;
    let image = registry.push("test/app:1", &TestImage::busybox());
    let sleep = Sleep::unique();
    let mut task = task("t1", &image, "trap exit TERM; /bin/sleep 1000 & wait");
    let mut check = hanging_check(&sleep.in_script("SLEEP & SLEEP; true"));
    // The engine is slow to start a command.
    check.timeout_seconds = Some(5.0);
    task.health_check = Some(check);
    world.master.launch(task);
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    until_exited(&sleep.started(2));
}

/// Starts a task that runs until it is stopped. Returns the path and the contents of its record.
async fn database(world: &mut World, image: &str) -> (std::path::PathBuf, serde_json::Value) {
    world.master.launch(task(
        "db",
        image,
        "trap exit TERM; echo ready; sleep 1000 & wait",
    ));
    world
        .master
        .receive_state("db", TaskState::TaskRunning)
        .await;
    let directory = sandbox(world.work.path(), "db").canonicalize().unwrap();
    text_of(&directory.join("stdout"));
    let run = world
        .work
        .path()
        .join("containers")
        .join(directory.file_name().unwrap());
    let path = run.join("engine.json");
    let record = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    (path, record)
}

/// Tasks were started again beside containers that had survived a restart (nomad#4368).
#[tokio::test(flavor = "multi_thread")]
async fn container_that_outlives_its_engine_is_stopped_before_its_task_fails() {
    let registry = TestRegistry::start(Access::Everybody);
    let Some(mut engine) = Engine::start(&registry) else {
        return;
    };
    let mut world = engine.world().await;
    let image = registry.push("test/app:1", &TestImage::busybox());
    let (_, record) = database(&mut world, &image).await;
    let pid = record["seen"]["pid"].to_string();
    assert!(!has_exited(&pid));
    engine.stop();
    world
        .master
        .receive_state("db", TaskState::TaskFailed)
        .await;
    assert!(has_exited(&pid));
    engine.service = serve(engine.dir.path());
    until("the container is removed", || {
        engine.containers().is_empty()
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn task_of_an_earlier_release_keeps_its_resources_until_the_engine_is_back() {
    let registry = TestRegistry::start(Access::Everybody);
    let Some(mut engine) = Engine::start(&registry) else {
        return;
    };
    let (flag, mut world) = (engine.flag(), engine.world().await);
    let image = registry.push("test/app:1", &TestImage::busybox());
    let (path, mut record) = database(&mut world, &image).await;
    world.agent.child.kill().unwrap();
    world.agent.child.wait().unwrap();
    record["seen"].as_object_mut().unwrap().remove("main");
    fs::write(path, record.to_string()).unwrap();
    engine.stop();
    world.agent = AgentProcess::start_with(
        world.master.address,
        world.work.path(),
        world.agent.port,
        &[&flag],
    );
    let reported = world.master.receive_attach().await.tasks.remove(0);
    assert_eq!(
        reported.latest_status.unwrap().state(),
        TaskState::TaskRunning
    );
    engine.service = serve(engine.dir.path());
    world
        .master
        .receive_state("db", TaskState::TaskFailed)
        .await;
    assert!(has_exited(&record["seen"]["pid"].to_string()));
}

#[tokio::test(flavor = "multi_thread")]
async fn task_fails_in_an_engine_that_does_not_provide_its_gpu() {
    let registry = TestRegistry::start(Access::Everybody);
    let Some(engine) = Engine::start(&registry) else {
        return;
    };
    let specs = tempfile::tempdir().unwrap();
    let spec = r#"{"cdiVersion": "0.5.0", "kind": "nvidia.com/gpu", "devices": [{"name": "99",
        "containerEdits": {"deviceNodes": [{"path": "/dev/null"}]}}]}"#;
    fs::write(specs.path().join("gpu.json"), spec).unwrap();
    let specs_flag = format!("--cdi-spec-dirs={}", specs.path().display());
    let mut world = world_with(&[&engine.flag(), &specs_flag]).await;
    let image = registry.push("test/app:1", &TestImage::busybox());
    let task = task("t1", &image, "true");
    world.master.launch(super::images::support::with_resources(
        task,
        "cpus:1;mem:32;gpus:1",
    ));
    let update = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    let status = update.status.unwrap();
    assert!(status.message().contains("the Docker engine"), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn task_in_an_engine_gets_its_stop_signal_and_a_secret_that_no_command_line_shows() {
    let registry = TestRegistry::start(Access::Everybody);
    let Some(engine) = Engine::start(&registry) else {
        return;
    };
    let mut world = engine.world().await;
    let image = registry.push("test/app:1", &TestImage::busybox());
    let secret = format!("first\nsecond line of {}", std::process::id());
    let script = r#"sh -c 'trap "echo stopped; exit" USR1; echo "$KEY"; sleep 1000 & wait'; true"#;
    let mut task = task("t1", &image, script);
    let variables = serde_json::json!({"variables": [
        {"name": "KEY", "value": secret}, {"name": "CAPROCK_STOP_SIGNAL", "value": "SIGUSR1"}]});
    let variables = Environment::from_json(variables.to_string().as_bytes()).unwrap();
    task.command.as_mut().unwrap().environment = Some(variables);
    world.master.launch(task);
    world
        .master
        .receive_state("t1", TaskState::TaskRunning)
        .await;
    let stdout = sandbox(world.work.path(), "t1").join("stdout");
    until("it prints the secret", || text_of(&stdout) == secret);
    for process in fs::read_dir("/proc").unwrap().flatten() {
        let arguments = fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
        assert!(!arguments.contains(&secret), "{arguments}");
    }
    assert!(
        super::images::support::stop(&mut world, "t1")
            .await
            .ends_with("stopped\n")
    );
}
