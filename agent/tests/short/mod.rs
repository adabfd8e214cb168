//! Tests of an agent that lacks something while it starts a task.

use std::fs::{self, File};

use caprock_proto::caprock::session::from_agent::Message;
use caprock_proto::mesos::v1::TaskState;
use rustix::process::{Pid, Resource, Rlimit, prlimit};

use super::{command_task, world};

#[tokio::test(flavor = "multi_thread")]
async fn tasks_wait_for_descriptors_and_each_runs_once() {
    let mut world = world().await;
    let limit = Rlimit {
        current: Some(192),
        maximum: Some(192),
    };
    let agent = Pid::from_child(&world.agent.child);
    prlimit(Some(agent), Resource::Nofile, limit).unwrap();
    let (gate, log) = (
        world.work.path().join("gate"),
        world.work.path().join("log"),
    );
    let closed = File::create(&gate).unwrap();
    closed.lock().unwrap();
    let script = format!(
        "echo >> {}; exec flock -s {} true",
        log.display(),
        gate.display()
    );
    let ids = Vec::from_iter((0..200).map(|number| format!("t{number}")));
    for id in &ids {
        world.master.launch(command_task(id, &script));
    }
    let is_short = |said| match said {
        Message::Health(health) => {
            let mut conditions = health.conditions.into_iter();
            conditions.find(|it| it.kind == "descriptor_pressure")
        }
        _ => None,
    };
    world.master.receive("it is short", is_short).await;
    closed.unlock().unwrap();
    for id in &ids {
        world
            .master
            .receive_state(id, TaskState::TaskFinished)
            .await;
    }
    assert_eq!(fs::read(log).unwrap().len(), ids.len());
}
