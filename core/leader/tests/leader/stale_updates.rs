//! Tests for non-terminal updates of tasks that the log does not have as active.

use std::collections::VecDeque;

use caprock_leader::{AgentSessionId, Input};
use caprock_proto::caprock::session::{StatusUpdate, from_agent, order::Order};
use caprock_proto::mesos::v1::TaskState::{TaskKilled, TaskLost, TaskRunning, TaskStarting};
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use crate::harness::{Harness, Scheduler, framework_info, launch, task};

const AGENT: &str = "cpus:4;mem:1024";
const FIRST: &str = "0123456789abcdef";
const SECOND: &str = "fedcba9876543210";

/// Launches task `t` for a framework without checkpointing.
fn launched() -> (Harness, AgentSessionId, Scheduler) {
    let mut harness = Harness::new();
    harness.answers_pings = true;
    let agent = harness.agent_as("a", "", AGENT);
    let scheduler = harness.subscribe(framework_info(&[]));
    harness.pass(2);
    let offer = harness.offers(scheduler.session)[0].clone();
    let tasks = vec![task("t", &offer, "cpus:1")];
    harness.accept(&scheduler, &[&offer], vec![launch(tasks)]);
    harness.take();
    (harness, agent, scheduler)
}

/// Disconnects the agent until its task is lost, and reconnects it.
fn lost() -> (Harness, AgentSessionId, Scheduler) {
    let (mut harness, agent, scheduler) = launched();
    harness.step(Input::AgentDisconnected(agent));
    harness.pass(30_000);
    assert_eq!(states(&harness, &scheduler), [TaskLost]);
    let attach = harness.attach("a", &harness.only_agent(), AGENT);
    let agent = harness.connect(attach);
    harness.take();
    (harness, agent, scheduler)
}

fn states(harness: &Harness, scheduler: &Scheduler) -> Vec<TaskState> {
    let statuses = harness.statuses(scheduler.session);
    statuses.iter().map(|status| status.state()).collect()
}

fn acknowledges_first(orders: &[Order]) -> bool {
    matches!(orders, [Order::Acknowledge(order)] if order.uuid == FIRST.as_bytes())
}

#[test]
fn lost_task_is_not_revived_and_its_terminal_update_is_forwarded() {
    let (mut harness, agent, scheduler) = lost();
    harness.update(agent, (&scheduler.id, "t"), TaskRunning, FIRST);
    assert_eq!(states(&harness, &scheduler), []);
    assert!(acknowledges_first(&harness.orders(agent)));
    harness.update(agent, (&scheduler.id, "t"), TaskKilled, SECOND);
    assert_eq!(states(&harness, &scheduler), [TaskKilled]);
    assert!(acknowledges_first(&harness.orders(agent)));
}

#[test]
fn terminated_task_that_the_log_has_forgotten_is_not_revived() {
    let (mut harness, agent, scheduler) = launched();
    let update = StatusUpdate {
        framework_id: scheduler.id.clone(),
        status: Some(TaskStatus {
            task_id: "forgotten".into(),
            state: TaskRunning as i32,
            uuid: Some(FIRST.into()),
            ..TaskStatus::default()
        }),
        latest_state: TaskKilled as i32,
        ..StatusUpdate::default()
    };
    harness.receive(agent, from_agent::Message::Update(update));
    assert_eq!(states(&harness, &scheduler), []);
    assert!(acknowledges_first(&harness.orders(agent)));
}

#[test]
fn update_from_another_agent_than_the_recorded_one_is_not_forwarded() {
    let (mut harness, _, scheduler) = launched();
    let other = harness.agent_as("b", "", AGENT);
    harness.take();
    harness.update(other, (&scheduler.id, "t"), TaskRunning, FIRST);
    assert_eq!(states(&harness, &scheduler), []);
    assert!(acknowledges_first(&harness.orders(other)));
}

#[test]
fn update_that_is_logged_after_the_end_of_its_task_is_not_forwarded() {
    let (mut harness, agent, scheduler) = launched();
    harness.held = Some(VecDeque::new());
    harness.update(agent, (&scheduler.id, "t"), TaskLost, "");
    harness.update(agent, (&scheduler.id, "t"), TaskStarting, FIRST);
    while harness.held.as_ref().is_some_and(|held| !held.is_empty()) {
        harness.let_go();
    }
    assert_eq!(states(&harness, &scheduler), [TaskLost]);
}

#[test]
fn update_of_a_task_that_was_never_launched_is_forwarded_as_in_mesos() {
    let (mut harness, agent, scheduler) = launched();
    harness.update(agent, (&scheduler.id, "invented"), TaskRunning, FIRST);
    assert_eq!(states(&harness, &scheduler), [TaskRunning]);
    assert_eq!(harness.orders(agent), []);
}
