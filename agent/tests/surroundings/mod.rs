//! Tasks do not suffer from how the agent was started, or from what happens on its machine.

use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::{ContainerInfo, TaskState};
use rustix::fs::Mode;
use rustix::process::{Pid, Signal, kill_process};

use super::fake::command_task;
use super::images::{DOCKER, world_and};
use super::{get_json, has_exited, sandbox, text_of, until, world, world_with};

#[tokio::test(flavor = "multi_thread")]
async fn task_can_log_while_it_stops_at_a_shutdown() {
    for container in [None, Some(DOCKER)] {
        let Some((mut world, _images)) = world_and(&[]).await else {
            return;
        };
        let script = "cd $MESOS_SANDBOX; trap 'echo stopping; echo saved > data; exit' TERM; \
                      echo yes > ready; while :; do sleep 0.01; done";
        let mut task = command_task("t1", script);
        task.container = container.map(|it| ContainerInfo::from_json(it.as_bytes()).unwrap());
        world.master.launch(task);
        world
            .master
            .receive_state("t1", TaskState::TaskRunning)
            .await;
        let sandbox = sandbox(world.work.path(), "t1");
        text_of(&sandbox.join("ready"));
        let id = get_json(&world.agent.url("/containers"))[0]["container_id"].clone();
        let run = world
            .work
            .path()
            .join("containers")
            .join(id.as_str().unwrap());
        let pids = text_of(&run.join("processes"));
        let (launcher, command) = pids.split_once(' ').unwrap();

        world.agent.signal(Signal::TERM);
        world.agent.child.wait().unwrap();
        for (pid, signal) in [
            (launcher, Signal::HUP),
            (launcher, Signal::TERM),
            (command, Signal::TERM),
        ] {
            kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), signal).unwrap();
        }
        until("the launcher exits", || has_exited(launcher));
        assert_eq!(text_of(&sandbox.join("data")), "saved");
        assert_eq!(text_of(&sandbox.join("stdout")), "stopping");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn task_does_not_inherit_the_umask_of_the_agent() {
    let umask = rustix::process::umask(Mode::from_raw_mode(0o077));
    let mut world = world().await;
    rustix::process::umask(umask);
    world.master.launch(command_task("t1", "umask"));
    world
        .master
        .receive_state("t1", TaskState::TaskFinished)
        .await;
    assert_eq!(
        text_of(&sandbox(world.work.path(), "t1").join("stdout")),
        "0022"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_cgroups_of_an_idle_agent_are_created_again() {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    let name = format!("caprock-test-idle-{}", std::process::id());
    let mut world = world_with(&[&format!("--cgroups-root={name}")]).await;
    let root = caprock_cgroups::Hierarchies::detect().unwrap().group(name);
    let limit = || root.usage().unwrap().statistics.mem_limit_bytes;
    let before = limit();
    root.remove().unwrap();

    world.master.launch(command_task("t1", "true"));
    world
        .master
        .receive_state("t1", TaskState::TaskFinished)
        .await;
    assert!(before.is_some() && limit() == before);
    drop(world);
    root.remove().unwrap();
}
