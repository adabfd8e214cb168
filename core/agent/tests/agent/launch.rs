//! Tests that launches run once, and only if the leader and the agent agree about the executor.

use caprock_model::{Confinement, Protection, team};
use caprock_proto::caprock::session::{Launch, Reconcile, TaskReference, from_agent, order};
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{FrameworkInfo, TaskInfo, TaskState};

use caprock_agent_core::Effects;
use caprock_core_testing::agent::*;

fn launch_at(rig: &mut AgentRig, info: TaskInfo, launch_index: u64) -> Effects {
    rig.order(order::Order::Launch(Launch {
        framework: Some(framework()),
        task: Some(info),
        launch_index,
        new_executor: true,
        confinement: None,
    }))
}

fn reconcile(rig: &mut AgentRig, task: &str) -> Effects {
    reconcile_for(rig, task, false)
}

fn reconcile_for(rig: &mut AgentRig, task: &str, partition_aware: bool) -> Effects {
    let reference = TaskReference {
        partition_aware,
        framework_id: FRAMEWORK.to_string(),
        task_id: task.to_string(),
        launch_index: 0,
    };
    rig.order(order::Order::Reconcile(Reconcile {
        tasks: vec![reference],
    }))
}

#[test]
fn repeated_launch_runs_only_once() {
    let mut rig = AgentRig::attached();
    let effects = launch_at(&mut rig, task("t"), 5);
    let container = launches(&effects)[0].container.clone();
    assert!(launches(&launch_at(&mut rig, task("t"), 5)).is_empty());
    let effects = rig.started(&container);
    rig.acknowledge_all(&effects);
    let finished = rig.exited(&container, 0);
    assert!(launches(&launch_at(&mut rig, task("t"), 5)).is_empty());
    rig.acknowledge_all(&finished);
    // The task is terminal and acknowledged, so its terminal update is resent with the same UUID.
    let effects = launch_at(&mut rig, task("t"), 5);
    assert!(launches(&effects).is_empty());
    assert_eq!(statuses(&effects)[0].uuid, statuses(&finished)[0].uuid);
    rig.acknowledge_all(&effects);
    rig.restart(dead);
    rig.attach();
    assert!(launches(&launch_at(&mut rig, task("t"), 5)).is_empty());
}

#[test]
fn order_decides_the_confinement_and_an_older_leader_leaves_the_default() {
    let relaxed = Confinement::FULL.without([Protection::Tmp]);
    for (team, sent, expected) in [
        (Some("shop"), Some(relaxed), relaxed),
        (None, Some(relaxed), relaxed),
        (Some("shop"), None, Confinement::FULL),
        (None, None, Confinement::NONE),
    ] {
        let (mut owner, mut info) = (framework(), task("t"));
        team::set_label(&mut owner.labels, team);
        // A framework chooses the labels of its tasks.
        team::set_label(&mut info.labels, team.xor(Some("blog")));
        let effects = AgentRig::attached().order(order::Order::Launch(Launch {
            framework: Some(owner),
            task: Some(info),
            launch_index: 5,
            new_executor: true,
            confinement: sent.map(Confinement::bits),
        }));
        assert_eq!(launches(&effects)[0].confinement, expected, "{team:?}");
    }
}

#[test]
fn task_id_can_be_reused_by_a_later_launch() {
    let mut rig = AgentRig::attached();
    let container = launches(&launch_at(&mut rig, task("t"), 5))[0]
        .container
        .clone();
    rig.started(&container);
    rig.exited(&container, 0);
    // The acknowledgement is in the log but never reached the agent.
    let effects = launch_at(&mut rig, task("t"), 9);
    assert_eq!(launches(&effects).len(), 1);
    assert!(launches(&launch_at(&mut rig, task("t"), 5)).is_empty());
}

#[test]
fn duplicate_id_is_rejected_without_affecting_the_running_task() {
    let mut rig = AgentRig::attached();
    launch_at(&mut rig, task("t"), 5);
    let effects = launch_at(&mut rig, task("t"), 9);
    assert!(launches(&effects).is_empty());
    assert_eq!(statuses(&effects)[0].uuid, None);
    assert_eq!(rig.agent.view().frameworks[0].executors.len(), 1);
}

#[test]
fn launch_must_match_the_executor_state() {
    let mut rig = AgentRig::attached();
    let seen = statuses(&rig.launch_of(framework(), custom_task("e", "t1"), false));
    assert_eq!(states(&seen), [TaskState::TaskLost]);
    let text = "No executor is expected to launch and there is none running";
    assert_eq!(seen[0].message.as_deref(), Some(text));

    rig.launch(custom_task("e", "t2"));
    let seen = statuses(&rig.launch(custom_task("e", "t3")));
    let text = "Master wants to launch executor, but one already exists";
    assert_eq!(seen[0].message.as_deref(), Some(text));

    let seen = statuses(&rig.launch(task("e")));
    let text = "Cannot reuse an already existing executor for a command task";
    assert_eq!(seen[0].message.as_deref(), Some(text));
    assert_eq!(seen[0].reason(), Reason::TaskInvalid);
}

#[test]
fn partition_aware_frameworks_receive_task_dropped() {
    let mut rig = AgentRig::attached();
    let owner = with_capabilities(&[Capability::PartitionAware]);
    let seen = statuses(&rig.launch_of(owner, custom_task("e", "t"), false));
    assert_eq!(states(&seen), [TaskState::TaskDropped]);
    assert_eq!(seen[0].reason(), Reason::ExecutorTerminated);
}

#[test]
fn dropped_launch_releases_its_executor() {
    let mut rig = AgentRig::attached();
    let container = rig.run_custom("e", "t1");
    rig.exited(&container, 0);
    // The old executor waits for acknowledgements.
    let effects = rig.launch(custom_task("e", "t2"));
    assert_eq!(
        statuses(&effects)[0].message.as_deref(),
        Some("Executor terminated")
    );
    let reported = to_masters(&effects);
    assert!(
        reported
            .iter()
            .any(|(_, m)| matches!(m, from_agent::Message::ExecutorExited(_)))
    );
}

/// Regression test for simulator seed 552, where the executor's resources were never released.
#[test]
fn finished_launch_releases_its_executor() {
    let owner = FrameworkInfo {
        checkpoint: Some(false),
        ..framework()
    };
    let order = order::Order::Launch(Launch {
        framework: Some(owner),
        task: Some(custom_task("e", "t")),
        launch_index: 5,
        new_executor: true,
        confinement: None,
    });
    let mut rig = AgentRig::attached();
    assert_eq!(launches(&rig.order(order.clone())).len(), 1);
    // The framework does not checkpoint, so that nothing is left of the executor.
    rig.restart(dead);
    rig.attach();
    let effects = rig.order(order);
    assert!(launches(&effects).is_empty());
    assert_eq!(states(&statuses(&effects)), [TaskState::TaskLost]);
    let reported = to_masters(&effects);
    let exits = reported
        .iter()
        .filter(|(_, m)| matches!(m, from_agent::Message::ExecutorExited(_)));
    assert_eq!(exits.count(), 1);
}

#[test]
fn reconciliation_reports_unknown_tasks() {
    let mut rig = AgentRig::attached();
    let container = rig.run(task("t"));
    assert!(statuses(&reconcile(&mut rig, "t")).is_empty());
    let effects = reconcile(&mut rig, "ghost");
    let seen = statuses(&effects);
    assert_eq!(states(&seen), [TaskState::TaskLost]);
    assert_eq!(seen[0].reason(), Reason::Reconciliation);
    let text = "Reconciliation: task unknown to the agent";
    assert_eq!(seen[0].message.as_deref(), Some(text));
    assert!(seen[0].uuid.is_some());
    assert!(
        launches(&launch_at(&mut rig, task("ghost"), 7)).is_empty(),
        "the task was already reported as unknown"
    );
    // A finished task is reported with its terminal state.
    let effects = rig.exited(&container, 0);
    rig.acknowledge_all(&effects);
    assert_eq!(
        states(&statuses(&reconcile(&mut rig, "t"))),
        [TaskState::TaskFinished]
    );
}

#[test]
fn kill_of_an_unknown_task_is_handled() {
    let mut rig = AgentRig::attached();
    assert!(
        statuses(&rig.kill("t", None)).is_empty(),
        "the framework is unknown"
    );
    rig.run(task("other"));
    let seen = statuses(&rig.kill("t", None));
    assert_eq!(states(&seen), [TaskState::TaskLost]);
    assert_eq!(seen[0].message.as_deref(), Some("Cannot find executor"));
}

#[test]
fn history_of_finished_launches_is_bounded() {
    let mut config = config();
    config.max_finished_launches = 2;
    let mut rig = AgentRig::with(config);
    rig.attach();
    for id in ["a", "b", "c"] {
        let container = rig.run(task(id));
        let effects = rig.exited(&container, 0);
        rig.acknowledge_all(&effects);
    }
    let finished = rig.disk.keys().filter(|key| key[0] == 0x14).count();
    assert_eq!(finished, 2);
    let view = rig.agent.view();
    assert_eq!(view.completed_frameworks.len(), 1);
    assert_eq!(view.completed_frameworks[0].completed_executors.len(), 3);
    assert_eq!(view.get_tasks().completed_tasks.len(), 3);
}

#[test]
fn leader_supplies_the_capabilities_of_an_unknown_framework() {
    for (partition_aware, state) in [(false, TaskState::TaskLost), (true, TaskState::TaskDropped)] {
        let mut rig = AgentRig::attached();
        let effects = reconcile_for(&mut rig, "t", partition_aware);
        assert_eq!(states(&statuses(&effects)), [state]);
    }
}
