//! Helpers for tests that bring their own images.

use std::fs;
use std::time::{Duration, Instant};

use caprock_images::testing::TestImage;
use caprock_proto::caprock::session::{Kill, order};
use caprock_proto::mesos::v1::{DurationInfo, KillPolicy, TaskInfo, TaskState};
use serde_json::json;

use super::super::fake::DEADLINE;
use super::{World, command, sandbox, task, world_and};

pub const RUNTIMES: [&str; 2] = ["--oci-runtime=crun", "--oci-runtime=runc"];

/// Starts an agent that has the image `custom`. Returns `None` without root.
pub async fn world_of(image: &TestImage, flags: &[&str]) -> Option<(World, tempfile::TempDir)> {
    let (world, images) = world_and(flags).await?;
    image.write_layout(&images.path().join("custom"), "latest");
    Some((world, images))
}

/// Builds a DOCKER task. An empty script runs the image's own command.
pub fn docker(id: &str, image: &str, parameters: &[(&str, &str)], script: &str) -> TaskInfo {
    let parameters = parameters.iter();
    let parameters = parameters.map(|(key, value)| json!({"key": key, "value": value}));
    let docker = json!({"image": image, "parameters": parameters.collect::<Vec<_>>()});
    let mut command = command(script);
    if script.is_empty() {
        (command.shell, command.value) = (Some(false), None);
    }
    task(
        id,
        &json!({"type": "DOCKER", "docker": docker}).to_string(),
        command,
    )
}

pub fn with_resources(mut task: TaskInfo, resources: &str) -> TaskInfo {
    let resources = caprock_model::Resources::parse(resources, "*").unwrap();
    task.resources = resources.allocated_to("eng").to_protos();
    task
}

pub fn log(world: &World, id: &str, name: &str) -> String {
    fs::read_to_string(sandbox(world.work.path(), id).join(name)).unwrap_or_default()
}

/// Runs a task that must succeed, and returns its standard output.
pub async fn output(world: &mut World, task: TaskInfo) -> String {
    let id = task.task_id.value.clone();
    world.master.launch(task);
    let finished = world.master.receive_state(&id, TaskState::TaskFinished);
    let finished = tokio::time::timeout(DEADLINE - Duration::from_secs(1), finished).await;
    let stdout = log(world, &id, "stdout");
    assert!(
        finished.is_ok(),
        "{id}: {stdout}{}",
        log(world, &id, "stderr")
    );
    stdout
}

/// Launches a task and waits until it has logged the given text.
pub async fn serve(world: &mut World, task: TaskInfo, ready: &str) {
    let id = task.task_id.value.clone();
    world.master.launch(task);
    world
        .master
        .receive_state(&id, TaskState::TaskRunning)
        .await;
    wait_for_log(world, &id, ready).await;
}

pub async fn wait_for_log(world: &World, id: &str, text: &str) {
    let deadline = Instant::now() + 4 * DEADLINE;
    loop {
        let logs = log(world, id, "stdout") + &log(world, id, "stderr");
        if logs.contains(text) {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "{id} did not log '{text}': {logs}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub fn kill(world: &World, id: &str, grace_seconds: i64) {
    let nanoseconds = grace_seconds * 1_000_000_000;
    world.master.order(order::Order::Kill(Kill {
        framework_id: "F0".into(),
        task_id: id.into(),
        kill_policy: Some(KillPolicy {
            grace_period: Some(DurationInfo { nanoseconds }),
        }),
        ..Kill::default()
    }));
}

/// Stops a task that must exit by itself, and returns its standard output.
pub async fn stop(world: &mut World, id: &str) -> String {
    kill(world, id, 3600);
    world.master.receive_state(id, TaskState::TaskKilled).await;
    log(world, id, "stdout")
}
