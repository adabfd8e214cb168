//! Tasks that share the container of a pod.

use std::fs;

use caprock_proto::caprock::session::{LaunchGroup, order};
use caprock_proto::mesos::v1::{
    ContainerInfo, ExecutorId, ExecutorInfo, TaskGroupInfo, TaskInfo, TaskState, executor_info,
};

use super::{command_task, container, sandbox, world};

/// Builds a pod whose tasks run the same script.
fn pod(container: ContainerInfo, tasks: &[&str], script: &str) -> order::Order {
    let tasks = tasks.iter().map(|id| command_task(id, script)).collect();
    pod_of(container, tasks)
}

pub fn pod_of(container: ContainerInfo, tasks: Vec<TaskInfo>) -> order::Order {
    let executor = ExecutorInfo {
        r#type: Some(executor_info::Type::Default.into()),
        executor_id: ExecutorId {
            value: "pod".into(),
        },
        framework_id: super::fake::framework().id,
        container: Some(container),
        ..ExecutorInfo::default()
    };
    order::Order::LaunchGroup(LaunchGroup {
        framework: Some(super::fake::framework()),
        executor: Some(executor),
        group: Some(TaskGroupInfo { tasks }),
        launch_index: 7,
        new_executor: true,
        confinement: None,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_volumes_are_available_to_its_tasks() {
    let mut world = world().await;
    let host = tempfile::tempdir().unwrap();
    fs::write(host.path().join("file"), "text").unwrap();
    let host = host.path().display();
    let volume = format!(r#"{{"mode":"RO","container_path":"data","host_path":"{host}"}}"#);
    let info = container(&format!(r#""volumes":[{volume}]"#));
    let tasks = ["t1", "t2"];
    world.master.order(pod(info, &tasks, "cat ../../data/file"));
    for task in tasks {
        world
            .master
            .receive_state(task, TaskState::TaskFinished)
            .await;
        let output = sandbox(world.work.path(), "pod").join("tasks").join(task);
        assert_eq!(fs::read_to_string(output.join("stdout")).unwrap(), "text");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_pod_settings_fail_the_pod() {
    let mut world = world().await;
    let info = container(r#""network_infos":[{"name":"weave"}]"#);
    // Use one task, because the first failure kills the others.
    world.master.order(pod(info, &["t1"], "true"));
    let update = world
        .master
        .receive_state("t1", TaskState::TaskFailed)
        .await;
    let status = update.status.unwrap();
    assert!(status.message().contains("network 'weave'"), "{status:?}");
}
