//! Tests of what the tasks of one team share, on each path that launches them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use caprock_model::{Confinement, Protection, Resources, team};
use caprock_proto::caprock::session::{Launch, order};
use caprock_proto::mesos::v1::environment::Variable;
use caprock_proto::mesos::v1::{TaskInfo, TaskState};
use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount,
};
use rustix::process::{Pid, Signal, kill_process};

use super::{FLAGS, FULL, HOST_ROOT, IMAGE, kill, log, output, serve, task, world, world_with};
use crate::fake::{AgentProcess, framework};
use crate::{World, has_exited, sandbox, until};

const WITHOUT_IMAGE: [(&str, Option<&str>); 2] = [("plain", None), ("host", Some(HOST_ROOT))];

fn open_dir_in(parent: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir_in(parent).unwrap();
    fs::set_permissions(&dir, Permissions::from_mode(0o777)).unwrap();
    dir
}

fn init_of_default_team(world: &World) -> String {
    let text = fs::read(world.work.path().join("teams/default.json")).unwrap();
    serde_json::from_slice::<serde_json::Value>(&text).unwrap()["init"]["pid"].to_string()
}

/// Runs a task of the team `blog`, and returns when it has succeeded.
async fn succeed_in_other_team(world: &mut World, task: TaskInfo) {
    let (id, mut framework) = (task.task_id.value.clone(), framework());
    framework.id.as_mut().unwrap().value = "F1".into();
    team::set_label(&mut framework.labels, Some("blog"));
    world.master.order(order::Order::Launch(Launch {
        framework: Some(framework),
        task: Some(task),
        launch_index: 7,
        ..Launch::default()
    }));
    world
        .master
        .receive_state(&id, TaskState::TaskFinished)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_same_team_sees_a_process_also_after_a_restart() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    let server = task("server", None, "echo $$ ready; exec sleep 8765");
    serve(&mut world, server, FULL).await;
    let pid = log(&world, "server", "stdout").replace(" ready\n", "");
    world.agent.signal(Signal::KILL);
    world.agent.child.wait().unwrap();
    let (master, port) = (world.master.address, world.agent.port);
    world.agent = AgentProcess::start_with(master, world.work.path(), port, &FLAGS);
    world.master.receive_attach().await;
    for (id, container) in WITHOUT_IMAGE {
        let script = format!("test $$ != {pid} && kill -0 {pid} && cat /proc/{pid}/comm");
        let said = output(&mut world, task(id, container, &script), FULL).await;
        assert_eq!(said, "sleep\n", "{id}");
        let script = "! grep -qs '876[5]' /proc/[0-9]*/cmdline";
        succeed_in_other_team(&mut world, task(&format!("other-{id}"), container, script)).await;
    }
    let init = init_of_default_team(&world);
    world.master.order(kill("server"));
    until("the init process exits", || has_exited(&init));
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_init_process_is_replaced() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    serve(&mut world, task("t1", None, "echo ready; sleep 1000"), FULL).await;
    let init = Pid::from_raw(init_of_default_team(&world).parse().unwrap());
    kill_process(init.unwrap(), Signal::KILL).unwrap();
    world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    assert_eq!(
        output(&mut world, task("t2", None, "echo a"), FULL).await,
        "a\n"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn daemon_is_stopped_with_its_own_task_only() {
    // Without cgroups, the agent has another way of finding daemons, and no OCI runtime.
    let no_cgroups = ["--cgroups-root=cgroup.procs/none"];
    for (flags, container) in [(&[][..], None), (&[], Some(HOST_ROOT)), (&no_cgroups, None)] {
        let Some((mut world, _images)) = world_with(flags).await else {
            return;
        };
        let daemon = r#"trap "echo saved; exit" TERM; echo ready; while :; do sleep 0.1; done"#;
        let script = format!("(setsid sh -c '{daemon}' &); sleep 1000");
        serve(&mut world, task("t1", container, &script), FULL).await;
        let short = task("t2", container, "setsid sleep 1000 & echo $!");
        let pid = output(&mut world, short, FULL).await;
        let script = format!("! grep -s sleeping /proc/{}/status", pid.trim());
        output(&mut world, task("t3", None, &script), FULL).await;
        assert_eq!(log(&world, "t1", "stdout"), "ready\n");
        world.master.order(kill("t1"));
        world
            .master
            .receive_state("t1", TaskState::TaskKilled)
            .await;
        assert_eq!(log(&world, "t1", "stdout"), "ready\nsaved\n");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn runtime_changes_neither_home_nor_devices_nor_system_calls() {
    for runtime in ["--oci-runtime=crun", "--oci-runtime=runc"] {
        let Some((mut world, _images)) = world_with(&[runtime]).await else {
            return;
        };
        let script = "test $HOME = $MESOS_SANDBOX && cp /bin/true /dev/shm && /dev/shm/true && \
                      stat -c %d /dev && grep -E '^(Seccomp|Cap)' /proc/self/status";
        let mut said = Vec::new();
        for (id, container) in WITHOUT_IMAGE {
            let mut task = task(id, container, script);
            let command = task.command.as_mut().unwrap();
            command.user = Some("nobody".into());
            let variables = &mut command.environment.get_or_insert_default().variables;
            variables.push(Variable {
                name: "LOGNAME".into(),
                value: Some("nobody".into()),
                ..Variable::default()
            });
            said.push(output(&mut world, task, FULL).await);
        }
        assert_eq!(said[0], said[1], "{runtime}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relaxed_parts_are_shared_with_the_machine_on_each_path() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    let shared = open_dir_in("/dev/shm");
    let pids = fs::read_link("/proc/self/ns/pid").unwrap();
    let script = format!(
        "test -e {} && echo tmp; test $(readlink /proc/self/ns/pid) = '{}' && echo processes; true",
        shared.path().display(),
        pids.display()
    );
    for (path, container) in WITHOUT_IMAGE.into_iter().chain([("image", Some(IMAGE))]) {
        for part in [Protection::Tmp, Protection::Processes] {
            let task = task(&format!("{path}-{}", part.name()), container, &script);
            let said = output(&mut world, task, FULL.without([part])).await;
            assert_eq!(said.trim(), part.name(), "{path}");
        }
    }
    let of_default_team = task("default", Some(IMAGE), &script);
    assert_eq!(
        output(&mut world, of_default_team, Confinement::NONE).await,
        ""
    );
}

struct Mounted<'a>(&'a Path);

impl<'a> Mounted<'a> {
    fn at(dir: &'a Path) -> Self {
        fs::create_dir_all(dir).unwrap();
        mount("tmpfs", dir, "tmpfs", MountFlags::empty(), None).unwrap();
        mount_change(dir, MountPropagationFlags::SHARED).unwrap();
        Self(dir)
    }
}

impl Drop for Mounted<'_> {
    fn drop(&mut self) {
        unmount(self.0, UnmountFlags::DETACH).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn later_mount_appears_on_each_path_but_not_in_a_read_only_volume() {
    let Some((mut world, _images)) = world().await else {
        return;
    };
    let dir = open_dir_in("/run");
    let (_outer, late) = (Mounted::at(dir.path()), dir.path().join("late"));
    let mut image: serde_json::Value = serde_json::from_str(IMAGE).unwrap();
    image["volumes"] = serde_json::json!([
        {"mode": "RW", "container_path": dir.path(), "host_path": dir.path()},
        {"mode": "RO", "container_path": "/read-only", "host_path": dir.path()}]);
    let image = image.to_string();
    let script = format!(
        "echo ready; until test -e go; do sleep 0.1; done; \
         cat {}/input /read-only/late/input; echo over",
        late.display()
    );
    let paths = WITHOUT_IMAGE.into_iter().chain([("image", Some(&*image))]);
    for (id, container) in paths.clone() {
        serve(&mut world, task(id, container, &script), FULL).await;
    }
    let _inner = Mounted::at(&late);
    fs::write(late.join("input"), "rows\n").unwrap();
    for (id, _) in paths {
        fs::write(sandbox(world.work.path(), id).join("go"), "").unwrap();
        world
            .master
            .receive_state(id, TaskState::TaskFinished)
            .await;
        assert_eq!(log(&world, id, "stdout"), "ready\nrows\nover\n", "{id}");
    }
}

/// The stand-ins have a major number that no driver uses, so a permitted open fails with ENXIO.
#[tokio::test(flavor = "multi_thread")]
async fn confined_task_opens_only_its_own_gpus() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let dir = open_dir_in("/dev");
    let devices = [0, 1].map(|index| {
        let node = dir.path().join(index.to_string());
        let number = makedev(60, index);
        mknodat(CWD, &node, FileType::CharacterDevice, Mode::empty(), number).unwrap();
        fs::set_permissions(&node, Permissions::from_mode(0o666)).unwrap();
        let edits = serde_json::json!({"deviceNodes": [{"path": node}]});
        serde_json::json!({"name": index.to_string(), "containerEdits": edits})
    });
    let spec = serde_json::json!({"kind": "nvidia.com/gpu", "devices": devices});
    fs::write(dir.path().join("gpu.json"), spec.to_string()).unwrap();
    let cdi = format!("--cdi-spec-dirs={}", dir.path().display());
    let script = format!(
        "cd {}; echo $(cat 0 1 2>&1 | grep -v denied | cut -d: -f2) as $CUDA_VISIBLE_DEVICES",
        dir.path().display()
    );
    let with_gpu = |mut task: TaskInfo| {
        let resources = Resources::parse("cpus:0.5;mem:32;gpus:1", "*").unwrap();
        task.resources = resources.allocated_to("eng").to_protos();
        task
    };
    for runtime in ["--oci-runtime=crun", "--oci-runtime=runc"] {
        let flags = [&cdi, "--isolation=gpu/nvidia", runtime];
        let (mut world, _images) = world_with(&flags).await.unwrap();
        let first = with_gpu(task("first", None, "echo ready; sleep 1000"));
        serve(&mut world, first, FULL).await;
        for (id, container) in WITHOUT_IMAGE {
            let without = task(&format!("{id}-without"), container, &script);
            assert_eq!(
                output(&mut world, without, FULL).await,
                "as\n",
                "{id} {runtime}"
            );
            let second = with_gpu(task(id, container, &script));
            assert_eq!(
                output(&mut world, second, FULL).await,
                "1 as 0\n",
                "{id} {runtime}"
            );
        }
        let unconfined = with_gpu(task("unconfined", None, &script));
        let said = output(&mut world, unconfined, Confinement::NONE).await;
        assert_eq!(said, "0 1 as 1\n");
    }
}
