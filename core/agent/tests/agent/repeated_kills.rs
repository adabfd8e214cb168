//! Tests that a custom executor gets each kill once, although the leader repeats its orders.

use caprock_model::DurationMs;
use caprock_proto::caprock::session::{Drain, Kill, Reactivate, order::Order};
use caprock_proto::mesos::v1::{KillPolicy, TaskState};

use caprock_agent_core::{ConnectionId, Effects, Input};
use caprock_core_testing::agent::*;

use crate::drain::drain;

fn running() -> AgentRig {
    let mut rig = AgentRig::attached();
    rig.run_custom("e", "t");
    rig.update("e", status("t", TaskState::TaskRunning, 1));
    rig
}

fn restart(rig: &mut AgentRig) {
    rig.restart(alive);
    rig.subscribe("e", 9);
    rig.attach();
}

fn kill(request_index: Option<u64>, grace_ms: Option<i64>) -> Order {
    Order::Kill(Kill {
        framework_id: FRAMEWORK.to_string(),
        task_id: "t".to_string(),
        kill_policy: grace_ms.map(|ms| KillPolicy {
            grace_period: Some(DurationMs(ms).to_proto()),
        }),
        request_index,
    })
}

/// Reports the KILL events as sent, as the shell does, and returns their number.
fn send(rig: &mut AgentRig, effects: &Effects) -> usize {
    let events = events(effects).into_iter();
    let kills: Vec<_> = events.filter(|(_, it)| it.kill.is_some()).collect();
    for (connection, _) in &kills {
        rig.step(Input::KillSent(*connection, "t".into()));
    }
    kills.len()
}

fn delivers(rig: &mut AgentRig, order: Order) -> usize {
    let effects = rig.order(order);
    send(rig, &effects)
}

#[test]
fn repetition_is_dropped_also_after_a_restart() {
    let mut rig = running();
    assert_eq!(delivers(&mut rig, kill(Some(7), None)), 1);
    assert_eq!(delivers(&mut rig, kill(Some(7), None)), 0);
    restart(&mut rig);
    assert_eq!(delivers(&mut rig, kill(Some(7), None)), 0);
}

#[test]
fn every_new_request_is_delivered() {
    let mut rig = running();
    // The index is optional, and a restore from a backup can lower it.
    for index in [Some(7), Some(8), None, None, Some(3)] {
        assert_eq!(delivers(&mut rig, kill(index, None)), 1, "{index:?}");
    }
}

#[test]
fn request_from_a_snapshot_is_compared_by_its_policy() {
    let mut rig = running();
    assert_eq!(delivers(&mut rig, kill(Some(0), None)), 1);
    assert_eq!(delivers(&mut rig, kill(Some(7), None)), 1);
    assert_eq!(delivers(&mut rig, kill(Some(0), None)), 0);
    assert_eq!(delivers(&mut rig, kill(Some(7), None)), 0);
    assert_eq!(delivers(&mut rig, kill(Some(0), Some(10))), 1);
}

#[test]
fn kill_that_a_crash_has_kept_from_the_executor_is_delivered_later() {
    for is_connected in [true, false] {
        let mut rig = running();
        if !is_connected {
            rig.step(Input::ConnectionClosed(ConnectionId(1)));
        }
        rig.order(kill(Some(7), None));
        // This writes the task's record.
        rig.update("e", status("t", TaskState::TaskRunning, 2));
        restart(&mut rig);
        assert_eq!(delivers(&mut rig, kill(Some(7), None)), 1);
    }
}

#[test]
fn held_kill_is_delivered_once() {
    let mut rig = running();
    rig.step(Input::ConnectionClosed(ConnectionId(1)));
    assert_eq!(delivers(&mut rig, kill(Some(7), None)), 0);
    let effects = rig.subscribe("e", 2);
    assert_eq!(send(&mut rig, &effects), 1);
    assert_eq!(delivers(&mut rig, kill(Some(7), None)), 0);
}

#[test]
fn drain_kills_once_beside_a_request() {
    let mut rig = running();
    let first = drain(Some(60_000), false);
    for expected in [1, 0, 0] {
        assert_eq!(delivers(&mut rig, Order::Drain(first)), expected);
        assert_eq!(delivers(&mut rig, kill(Some(7), None)), expected);
        restart(&mut rig);
    }
    rig.order(Order::Reactivate(Reactivate {}));
    let second = Drain {
        started_ms: 6,
        ..first
    };
    assert_eq!(delivers(&mut rig, Order::Drain(second)), 1);
}
