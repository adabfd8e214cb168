//! Containers that a Docker engine runs. The engine is podman, which speaks Docker's API.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use caprock_images::testing::{Access, TestImage, TestRegistry};
use caprock_proto::MesosMessage;
use caprock_proto::caprock::session::{Kill, order};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{ContainerInfo, TaskInfo, TaskState};

use super::fake::command_task;
use super::interrupted::{Sleep, hanging_check, until_exited};
use super::{World, command, sandbox, until, world_with};

struct Engine {
    service: Child,
    dir: tempfile::TempDir,
}

impl Engine {
    /// Starts an engine that allows plaintext registries on loopback, as Docker does. Returns
    /// `None` if none is installed.
    fn start(registry: &TestRegistry) -> Option<Self> {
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
        let socket = format!("unix://{}", dir.path().join("docker.sock").display());
        let service = podman(dir.path())
            .args(["system", "service", "--time=0", &socket])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(fs::File::create(dir.path().join("log")).unwrap())
            .spawn()
            .expect("the package podman is installed");
        Some(Self { service, dir })
    }

    async fn world(&self) -> World {
        let socket = self.dir.path().join("docker.sock");
        until("the engine listens", || socket.exists());
        world_with(&[&format!("--docker-socket={}", socket.display())]).await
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
        kill_policy: None,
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
