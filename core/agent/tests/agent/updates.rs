//! Tests that status updates are sent in order, one at a time, and are retried.

use bytes::Bytes;
use caprock_proto::caprock::session::{
    Acknowledge, HasUpdates, UpdateFramework, from_agent, order,
};
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::executor::event;

use caprock_agent_core::{Effect, Input, LinkId};
use caprock_core_testing::agent::*;

#[test]
fn one_update_is_in_flight_per_task() {
    let mut rig = AgentRig::attached();
    let container = launches(&rig.launch(task("t")))[0].container.clone();
    let effects = rig.started(&container);
    let first = updates(&effects);
    assert_eq!(first.len(), 1);
    assert_eq!(first[0].latest_state, TaskState::TaskStarting as i32);
    assert!(updates(&rig.exited(&container, 0)).is_empty());
    let next = updates(&rig.acknowledge(&first[0]));
    assert_eq!(
        states(&[next[0].status.clone().unwrap()]),
        [TaskState::TaskRunning]
    );
    assert_eq!(next[0].latest_state, TaskState::TaskFinished as i32);
}

#[test]
fn a_wrong_acknowledgement_does_not_count() {
    let mut rig = AgentRig::attached();
    let container = launches(&rig.launch(task("t")))[0].container.clone();
    let first = updates(&rig.started(&container)).remove(0);
    let effects = rig.order(order::Order::Acknowledge(Acknowledge {
        framework_id: FRAMEWORK.to_string(),
        task_id: "t".to_string(),
        uuid: Bytes::from_static(&[1; 16]),
    }));
    assert!(updates(&effects).is_empty());
    assert_eq!(updates(&rig.acknowledge(&first)).len(), 1);
    assert!(updates(&rig.acknowledge(&first)).is_empty());
}

#[test]
fn retries_double_from_ten_seconds_to_ten_minutes() {
    let mut rig = AgentRig::attached();
    let container = launches(&rig.launch(task("t")))[0].container.clone();
    let first = statuses(&rig.started(&container)).remove(0);
    let mut pauses = Vec::new();
    let mut waited = 0;
    while pauses.len() < 8 {
        rig.ping(true);
        let sent = statuses(&rig.advance(1000));
        waited += 1;
        if let Some(again) = sent.first() {
            assert_eq!(*again, first, "the same message, uuid and time");
            pauses.push(waited);
            waited = 0;
        }
    }
    assert_eq!(pauses, [10, 20, 40, 80, 160, 320, 600, 600]);
}

#[test]
fn framework_update_triggers_an_immediate_resend() {
    let mut rig = AgentRig::attached();
    let container = launches(&rig.launch(task("t")))[0].container.clone();
    rig.started(&container);
    let update = UpdateFramework {
        framework: Some(framework()),
    };
    let effects = rig.order(order::Order::UpdateFramework(update));
    assert_eq!(states(&statuses(&effects)), [TaskState::TaskStarting]);
}

#[test]
fn updates_wait_for_a_leader() {
    let mut rig = AgentRig::attached();
    let container = rig.run(task("t"));
    rig.step(Input::LinkDown(LINK));
    assert!(updates(&rig.exited(&container, 0)).is_empty());
    assert!(updates(&rig.advance(100_000)).is_empty());
    assert_eq!(states(&statuses(&rig.attach())), [TaskState::TaskFinished]);
}

#[test]
fn pending_updates_survive_a_restart_in_order() {
    let mut rig = AgentRig::attached();
    let container = launches(&rig.launch(task("t")))[0].container.clone();
    let before = statuses(&rig.started(&container));
    rig.exited(&container, 0);
    rig.restart(dead);
    let effects = rig.attach();
    assert_eq!(statuses(&effects), before);
    let seen = rig.acknowledge_all(&effects);
    let expected = [
        TaskState::TaskStarting,
        TaskState::TaskRunning,
        TaskState::TaskFinished,
    ];
    assert_eq!(states(&seen), expected);
    assert!(
        rig.disk.keys().all(|key| !matches!(key[0], 0x10..=0x13)),
        "nothing is left over"
    );
}

#[test]
fn duplicate_is_detected_after_a_restart() {
    let mut rig = AgentRig::attached();
    rig.run_custom("e", "t");
    let effects = rig.update("e", status("t", TaskState::TaskRunning, 1));
    rig.acknowledge_all(&effects);
    rig.restart(alive);
    rig.subscribe("e", 1);
    rig.attach();
    let effects = rig.update("e", status("t", TaskState::TaskRunning, 1));
    assert!(statuses(&effects).is_empty());
    assert_eq!(events(&effects).len(), 1);
}

#[test]
fn update_for_a_finished_task_is_acknowledged_but_not_forwarded() {
    let mut rig = AgentRig::attached();
    rig.run_custom("e", "t");
    let end = status("t", TaskState::TaskFinished, 1);
    let effects = rig.update("e", end.clone());
    rig.acknowledge_all(&effects);
    // The executor also resends the terminal update if its acknowledgement was lost.
    for late in [end, status("t", TaskState::TaskStarting, 2)] {
        let effects = rig.update("e", late);
        assert_eq!(event_types(&effects), [event::Type::Acknowledged]);
        assert!(statuses(&effects).is_empty());
    }
}

/// Returns whether a step's checkpoint must survive a power loss.
fn outlasts_power(effects: &[Effect]) -> bool {
    let Some(Effect::Checkpoint(writes)) = effects.first() else {
        panic!("nothing is stored by {effects:?}");
    };
    writes.iter().any(|write| write.outlasts_power)
}

#[test]
fn only_state_that_matters_after_a_power_loss_is_synced() {
    let mut rig = AgentRig::attached();
    let launched = rig.launch(task("t"));
    assert!(outlasts_power(&launched), "it must not be launched twice");
    let container = launches(&launched)[0].container.clone();
    let started = rig.started(&container);
    assert!(!outlasts_power(&started), "it does not run any more then");
    let ended = rig.exited(&container, 0);
    assert!(outlasts_power(&ended), "a terminal status must be durable");
    let first = updates(&started).remove(0);
    assert!(!outlasts_power(&rig.acknowledge(&first)));
}

#[test]
fn agent_without_a_leader_tells_the_other_masters_once_that_it_has_updates() {
    let mut rig = AgentRig::attached();
    let (container, other) = (rig.run(task("t")), LinkId(LINK.0 + 1));
    rig.step(Input::LinkUp(other));
    assert_eq!(to_masters(&rig.step(Input::LinkDown(LINK))), []);
    let notice = from_agent::Message::HasUpdates(HasUpdates {});
    assert_eq!(to_masters(&rig.exited(&container, 0)), [(other, notice)]);
    assert_eq!(to_masters(&rig.advance(100_000)), []);
}
