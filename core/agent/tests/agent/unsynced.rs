//! What an agent does before its checkpoint is synced, and what a power loss then leaves.

use caprock_agent_core::effect::take_early;
use caprock_agent_core::{Effect, Effects, Input};
use caprock_core_testing::agent::*;
use caprock_proto::caprock::session::{
    Attached, Launch, Reconcile, TaskReference, from_master, order::Order,
};
use caprock_proto::mesos::v1::framework_info::capability::Type::PartitionAware;
use caprock_proto::mesos::v1::{TaskState, executor_info};

fn is_synced(effects: &Effects) -> bool {
    matches!(&effects[0], Effect::Checkpoint(writes) if writes.iter().any(|it| it.outlasts_power))
}

/// Attaches to a leader that has applied this index.
fn attach_at(rig: &mut AgentRig, applied_index: u64) {
    let answer = Attached {
        agent_id: AGENT.to_owned(),
        applied_index,
        ..Attached::default()
    };
    rig.step(Input::LinkUp(LINK));
    rig.master(LINK, rig.term, standing(true));
    rig.master(LINK, rig.term, from_master::Message::Attached(answer));
}

fn with_executor(applied_index: u64) -> AgentRig {
    let mut rig = AgentRig::new();
    attach_at(&mut rig, applied_index);
    rig.run_custom("e", "first");
    rig
}

fn launch(rig: &mut AgentRig, id: &str, launch_index: u64, new_executor: bool) -> Effects {
    rig.order(Order::Launch(Launch {
        framework: Some(with_capabilities(&[PartitionAware])),
        task: Some(custom_task("e", id)),
        launch_index,
        new_executor,
        confinement: None,
    }))
}

/// Starts task `t`, and reboots without its record.
fn after_power_loss() -> AgentRig {
    let mut rig = with_executor(1);
    let synced = rig.disk.clone();
    let launched = rig.launch_of(framework(), custom_task("e", "t"), false);
    assert!(!is_synced(&launched) && !events(&launched).is_empty());
    rig.disk = synced;
    rig.restart_with(Vec::new(), true);
    rig
}

/// Removes the tasks that the reboot has ended, so that their executor can start again.
fn settle(rig: &mut AgentRig, applied_index: u64) {
    attach_at(rig, applied_index);
    let resent = rig.advance(10_000);
    rig.acknowledge_all(&resent);
}

#[test]
fn launch_that_a_power_loss_has_erased_is_not_started_again() {
    for restarts in [false, true] {
        let mut rig = after_power_loss();
        if restarts {
            rig.restart(dead);
        }
        settle(&mut rig, 10);
        let resent = launch(&mut rig, "t", 10, true);
        assert!(launches(&resent).is_empty() && is_synced(&resent));
        assert_eq!(states(&statuses(&resent)), [TaskState::TaskGone]);
        assert_eq!(launches(&launch(&mut rig, "new", 11, true)).len(), 1);
    }
}

#[test]
fn erased_task_is_gone_and_not_dropped() {
    let mut rig = after_power_loss();
    settle(&mut rig, 10);
    let tasks = vec![TaskReference {
        framework_id: FRAMEWORK.to_owned(),
        task_id: "t".to_owned(),
        partition_aware: true,
        launch_index: 0,
    }];
    let answer = rig.order(Order::Reconcile(Reconcile { tasks }));
    assert_eq!(states(&statuses(&answer)), [TaskState::TaskGone]);
}

#[test]
fn launches_are_in_doubt_only_until_the_first_ping() {
    let mut rig = after_power_loss();
    settle(&mut rig, 10);
    assert!(launches(&launch(&mut rig, "t", 9, true)).is_empty());
    rig.ping(true);
    assert_eq!(launches(&launch(&mut rig, "late", 10, true)).len(), 1);
}

#[test]
fn commands_and_reused_task_ids_are_synced() {
    let mut rig = with_executor(1);
    assert!(is_synced(&rig.launch(task("command"))));
    let ended = rig.update("e", status("first", TaskState::TaskFinished, 1));
    rig.acknowledge_all(&ended);
    assert!(is_synced(&rig.launch_of(
        framework(),
        custom_task("e", "first"),
        false
    )));
}

#[test]
fn only_leading_updates_of_live_tasks_are_sent_before_the_sync() {
    let mut rig = with_executor(1);
    for id in ["second", "third"] {
        rig.launch_of(framework(), custom_task("e", id), false);
    }
    let mut turn = rig.update("e", status("first", TaskState::TaskRunning, 1));
    turn.extend(rig.update("e", status("second", TaskState::TaskFinished, 2)));
    turn.extend(rig.update("e", status("third", TaskState::TaskRunning, 3)));
    let early = take_early(&mut turn);
    assert_eq!((early.len(), updates(&turn).len()), (1, 2));
    assert_eq!(statuses(&early)[0].task_id.value, "first");

    // The task has ended since this update was queued.
    rig.update("e", status("first", TaskState::TaskRunning, 4));
    rig.update("e", status("first", TaskState::TaskFinished, 5));
    let mut next = rig.acknowledge(&updates(&early)[0]);
    assert_eq!(states(&statuses(&next)), [TaskState::TaskRunning]);
    assert!(take_early(&mut next).is_empty());
}

#[test]
fn every_group_is_synced_before_it_starts() {
    let mut rig = AgentRig::attached();
    for (executor, id) in [("pod", "a"), ("pod", "b"), ("other", "c")] {
        let info = executor_info(executor, executor_info::Type::Default);
        let effects = rig.launch_group(info, vec![task(id)]);
        assert!(is_synced(&effects) && launches(&effects).len() == 1, "{id}");
    }
}
