//! Tests of the fork server, from which all launchers of an agent descend.

use std::fs;
use std::path::Path;

use caprock_proto::caprock::session::{Kill, order};
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::task_status::Reason;
use procfs::process::Process;
use rustix::process::{Pid, Signal, kill_process};

use super::fake::{AgentProcess, command_task};
use super::{World, container, has_exited, sandbox, text_of, until, world, world_with};

const WAITS: &str = "while ! test -e go; do sleep 0.01; done; exit 4";

/// Starts a task, and returns the PID of its launcher.
async fn start(world: &mut World, id: &str, script: &str) -> String {
    let script = format!("echo $PPID > launcher; {script}");
    world.master.launch(command_task(id, &script));
    world.master.receive_state(id, TaskState::TaskRunning).await;
    text_of(&sandbox(world.work.path(), id).join("launcher"))
}

/// Runs a task to completion, and returns the PID of its launcher.
async fn finish(world: &mut World, id: &str, script: &str) -> String {
    let launcher = start(world, id, script).await;
    world
        .master
        .receive_state(id, TaskState::TaskFinished)
        .await;
    launcher
}

fn parent_of(pid: &str) -> String {
    let process = Process::new(pid.parse().unwrap()).unwrap();
    process.stat().unwrap().ppid.to_string()
}

/// Lets a task that runs `WAITS` exit, and checks that its status arrives.
async fn release(world: &mut World, id: &str) {
    fs::write(sandbox(world.work.path(), id).join("go"), "").unwrap();
    let update = world.master.receive_state(id, TaskState::TaskFailed).await;
    let status = update.status.unwrap();
    assert_eq!(status.message(), "Command exited with status 4");
}

#[tokio::test(flavor = "multi_thread")]
async fn container_leaves_nothing_to_the_next_one() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let mut world = world_with(&["--isolation=cgroups/mem"]).await;
    let report = "ulimit -n; ls /proc/self/fd";
    let server = parent_of(&start(&mut world, "t1", &format!("{report}; {WAITS}")).await);
    release(&mut world, "t1").await;

    let mut hog = command_task("t2", "echo two; tail /dev/zero; sleep 1000");
    let limit = r#""rlimit_info":{"rlimits":[{"type":"RLMT_NOFILE","soft":100,"hard":100}]}"#;
    hog.container = Some(container(limit));
    world.master.launch(hog);
    let update = world.master.receive_state("t2", TaskState::TaskFailed);
    let reason = update.await.status.unwrap().reason();
    assert_eq!(reason, Reason::ContainerLimitationMemory);

    let last = finish(&mut world, "t3", report).await;
    let output = |id| fs::read_to_string(sandbox(world.work.path(), id).join("stdout")).unwrap();
    assert_eq!((output("t2"), output("t3")), ("two\n".into(), output("t1")));
    // The fourth descriptor is the directory that `ls` reads.
    assert!(output("t3").ends_with("\n0\n1\n2\n3\n"), "{}", output("t3"));
    let entries = |name: &str| fs::read_dir(format!("/proc/{server}/{name}")).unwrap();
    // It has its standard streams, and the two sockets for the turns of its launchers.
    assert_eq!((entries("task").count(), entries("fd").count()), (1, 5));
    until("the launcher is reaped", || {
        !Path::new("/proc").join(&last).exists()
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn fork_server_exits_with_its_agent_and_tasks_survive() {
    let mut world = world().await;
    let launcher = start(&mut world, "t1", WAITS).await;
    let server = parent_of(&launcher);
    assert_eq!(parent_of(&server), world.agent.child.id().to_string());
    world.agent.signal(Signal::KILL);
    world.agent.child.wait().unwrap();
    until("the fork server exits", || has_exited(&server));
    let port = world.agent.port;
    world.agent = AgentProcess::start_on(world.master.address, world.work.path(), port);
    world.master.receive_attach().await;
    release(&mut world, "t1").await;
    assert!(has_exited(&launcher));
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_fork_server_is_replaced_and_its_tasks_survive() {
    let mut world = world().await;
    let server = parent_of(&start(&mut world, "t1", WAITS).await);
    let pid = Pid::from_raw(server.parse().unwrap()).unwrap();
    kill_process(pid, Signal::KILL).unwrap();
    until("the fork server is dead", || has_exited(&server));
    assert_ne!(parent_of(&start(&mut world, "t2", WAITS).await), server);
    release(&mut world, "t1").await;
    release(&mut world, "t2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_fork_server_exits_and_the_next_task_starts_another() {
    let mut world = world().await;
    let server = parent_of(&start(&mut world, "t1", WAITS).await);
    release(&mut world, "t1").await;
    until("the fork server has exited and is reaped", || {
        !Path::new("/proc").join(&server).exists()
    });
    finish(&mut world, "t2", "true").await;
}

/// Counts the containers that run or that a launcher could start.
fn count_specs(world: &World) -> usize {
    let runs = fs::read_dir(world.work.path().join("containers")).unwrap();
    runs.filter(|run| run.as_ref().unwrap().path().join("spec.json").exists())
        .count()
}

/// Stops the fork server, and launches a task `t2` that it cannot start. Returns the server's PID.
async fn launch_behind_a_stopped_server(world: &mut World) -> Pid {
    let server = parent_of(&start(world, "t1", WAITS).await);
    let server = Pid::from_raw(server.parse().unwrap()).unwrap();
    kill_process(server, Signal::STOP).unwrap();
    world.master.launch(command_task("t2", "echo ran >> ran"));
    until("the agent has prepared both containers", || {
        count_specs(world) == 2
    });
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn launch_is_retried_if_the_fork_server_is_killed_or_hangs() {
    for is_killed in [true, false] {
        let mut world = world().await;
        let server = launch_behind_a_stopped_server(&mut world).await;
        if is_killed {
            kill_process(server, Signal::KILL).unwrap();
        }
        world
            .master
            .receive_state("t2", TaskState::TaskFinished)
            .await;
        assert!(has_exited(&server.as_raw_pid().to_string()));
        assert_eq!(
            text_of(&sandbox(world.work.path(), "t2").join("ran")),
            "ran"
        );
        release(&mut world, "t1").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn task_that_is_killed_while_the_fork_server_hangs_never_runs() {
    let mut world = world().await;
    let server = launch_behind_a_stopped_server(&mut world).await;
    let (framework_id, task_id) = ("F0".into(), "t2".into());
    world.master.order(order::Order::Kill(Kill {
        framework_id,
        task_id,
        ..Kill::default()
    }));
    world
        .master
        .receive_state("t2", TaskState::TaskKilled)
        .await;
    until("the agent has withdrawn the container", || {
        count_specs(&world) == 1
    });
    // On a slow machine, the agent has already replaced the server.
    let _ = kill_process(server, Signal::CONT);
    finish(&mut world, "t3", "true").await;
    assert!(!sandbox(world.work.path(), "t2").join("ran").exists());
}
