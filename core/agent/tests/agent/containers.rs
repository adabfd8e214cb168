//! Tests for the container addresses and exceeded limits that the agent reports.

use caprock_model::{ContainerId, Resources};
use caprock_proto::mesos::v1::executor::{Call, call};
use caprock_proto::mesos::v1::network_info::IpAddress;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{
    ContainerInfo, NetworkInfo, Resource, TaskState, TaskStatus, executor_info,
};

use caprock_agent_core::{
    ContainerProbe, ContainerResources, Effect, Effects, Input, Key, Limitation, Moment, RequestId,
};
use caprock_core_testing::agent::*;

fn network(address: &str) -> NetworkInfo {
    NetworkInfo {
        name: Some("weave".into()),
        ip_addresses: vec![IpAddress {
            ip_address: Some(address.into()),
            protocol: Some(1),
        }],
        ..NetworkInfo::default()
    }
}

fn started_in(rig: &mut AgentRig, container: &ContainerId, address: &str) -> Effects {
    rig.step(Input::ContainerStarted {
        container: container.clone(),
        pid: 42,
        networks: vec![network(address)],
    })
}

fn used() -> Vec<Resource> {
    Resources::parse("mem:64", "*").unwrap().to_protos()
}

fn out_of_memory(rig: &mut AgentRig, container: &ContainerId) -> Effects {
    let limitation = Limitation {
        reason: Reason::ContainerLimitationMemory,
        message: "Memory limit exceeded: Requested: 64MB Maximum Used: 64MB".into(),
        resources: used(),
    };
    rig.step(Input::ContainerExited {
        container: container.clone(),
        wait_status: Some(9),
        limitation: Some(limitation),
        used: Default::default(),
        prologue_failed: false,
    })
}

fn address_in(status: &TaskStatus) -> String {
    let container = status.container_status.as_ref().unwrap();
    let address = container.network_infos[0].ip_addresses[0]
        .ip_address
        .clone();
    address.unwrap()
}

fn updated(effects: &Effects) -> Vec<ContainerResources> {
    let updates = effects.iter().filter_map(|effect| match effect {
        Effect::UpdateContainer { resources, .. } => Some(resources.clone()),
        _ => None,
    });
    updates.collect()
}

#[test]
fn every_status_includes_the_container_address() {
    let mut rig = AgentRig::attached();
    let effects = rig.launch(task("t"));
    let container = launches(&effects)[0].container.clone();
    let effects = started_in(&mut rig, &container, "10.1.2.3");
    let mut seen = rig.acknowledge_all(&effects);
    rig.restart(|stored| ContainerProbe {
        networks: vec![network("10.1.2.3")],
        ..alive(stored)
    });
    rig.attach();
    let effects = rig.exited(&container, 0);
    seen.extend(rig.acknowledge_all(&effects));
    let expected = [
        TaskState::TaskStarting,
        TaskState::TaskRunning,
        TaskState::TaskFinished,
    ];
    assert_eq!(states(&seen), expected);
    assert!(seen.iter().all(|status| address_in(status) == "10.1.2.3"));
}

#[test]
fn a_task_of_a_pod_with_a_network_starts_with_its_address() {
    let mut rig = AgentRig::attached();
    let mut executor = executor_info("pod", executor_info::Type::Default);
    executor.container = Some(ContainerInfo {
        network_infos: vec![network("")],
        ..ContainerInfo::default()
    });
    let effects = rig.launch_group(executor, vec![task("t")]);
    assert!(rig.acknowledge_all(&effects).is_empty());
    let container = launches(&effects)[0].container.clone();
    let effects = started_in(&mut rig, &container, "10.1.2.4");
    let seen = rig.acknowledge_all(&effects);
    assert_eq!(
        states(&seen),
        [TaskState::TaskStarting, TaskState::TaskRunning]
    );
    assert!(seen.iter().all(|status| address_in(status) == "10.1.2.4"));
}

#[test]
fn out_of_memory_kill_is_reported_with_its_reason() {
    let mut rig = AgentRig::attached();
    let container = rig.run(task("t"));
    let custom = rig.launch(custom_task("e", "c"));
    let executor = launches(&custom)[0].container.clone();
    rig.started(&executor);
    rig.subscribe("e", 1);
    for container in [container, executor] {
        let effects = out_of_memory(&mut rig, &container);
        let seen = rig.acknowledge_all(&effects);
        assert_eq!(states(&seen), [TaskState::TaskFailed]);
        assert_eq!(seen[0].reason(), Reason::ContainerLimitationMemory);
        assert!(seen[0].message().starts_with("Memory limit exceeded"));
        let limitation = seen[0].limitation.as_ref().unwrap();
        assert_eq!(limitation.resources, used());
    }
}

#[test]
fn task_that_exits_during_a_kill_is_reported_as_killed() {
    let mut rig = AgentRig::attached();
    let container = rig.run(task("t"));
    rig.kill("t", None);
    let effects = out_of_memory(&mut rig, &container);
    assert_eq!(
        states(&rig.acknowledge_all(&effects)),
        [TaskState::TaskKilled]
    );
}

#[test]
fn the_container_of_an_executor_grows_and_shrinks_with_its_tasks() {
    let mut rig = AgentRig::attached();
    let launched = rig.launch(custom_task("e", "t1"));
    let spec = &launches(&launched)[0];
    let alone = spec.resources.requests.clone();
    let container = spec.container.clone();
    rig.started(&container);
    let effects = rig.subscribe("e", 1);
    let with_one = updated(&effects).pop().unwrap();
    assert!(with_one.requests["cpus"] > alone.get("cpus").copied().unwrap_or_default());
    let effects = rig.launch_of(framework(), custom_task("e", "t2"), false);
    let with_two = updated(&effects).pop().unwrap();
    assert!(with_two.requests["cpus"] > with_one.requests["cpus"]);
    let finished = status("t2", TaskState::TaskFinished, 2);
    let effects = rig.update("e", finished);
    assert_eq!(updated(&effects), [with_one]);
}

#[test]
fn batched_inputs_share_a_checkpoint_and_one_container_update() {
    let mut rig = AgentRig::attached();
    rig.run_custom("e", "a");
    rig.launch_of(framework(), custom_task("e", "b"), false);
    let news = [
        status("b", TaskState::TaskRunning, 21),
        status("b", TaskState::TaskFinished, 22),
        status("a", TaskState::TaskFinished, 23),
    ];
    for (request, status) in (100..).map(RequestId).zip(news) {
        let call = Call {
            framework_id: framework().id.unwrap(),
            executor_id: "e".into(),
            r#type: Some(call::Type::Update as i32),
            update: Some(call::Update { status }),
            ..Call::default()
        };
        let moment = Moment {
            now: rig.now,
            entropy: 1,
        };
        rig.agent.take(moment, Input::Call { request, call });
    }
    let mut effects = Effects::new();
    rig.agent.flush(&mut effects);
    let Effect::Checkpoint(writes) = &effects[0] else {
        panic!("{effects:?}")
    };
    let tasks = writes
        .iter()
        .filter(|write| matches!(write.key, Key::Task(..)));
    let synced: Vec<bool> = tasks.map(|write| write.outlasts_power).collect();
    assert_eq!(synced, [true, true]);
    assert_eq!(replies(&effects).len(), 3);
    assert_eq!(updated(&effects).len(), 1);
}
