//! Tests for the answers to RECONCILE, and to KILL for an unknown task.

use caprock_leader::Reply;
use caprock_proto::caprock::session::order::Order;
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{AgentId, FrameworkId, TaskId, TaskState};

use crate::harness::{Harness, Scheduler, framework_info, launch, pair, task};

fn reconcile(harness: &mut Harness, scheduler: &Scheduler, tasks: &[(&str, Option<&str>)]) {
    let tasks = tasks
        .iter()
        .map(|(task, agent)| call::reconcile::Task {
            task_id: TaskId {
                value: (*task).to_owned(),
            },
            agent_id: agent.map(|agent| AgentId {
                value: agent.to_owned(),
            }),
        })
        .collect();
    let reconcile = Some(call::Reconcile { tasks });
    let reply = harness.call(
        scheduler,
        call::Type::Reconcile,
        Call {
            reconcile,
            ..Call::default()
        },
    );
    assert_eq!(reply, Reply::Accepted);
}

#[test]
fn reconciliation_reflects_the_state_of_the_agent() {
    let (mut harness, _, scheduler) = pair(&[Capability::PartitionAware]);
    harness.take();
    let agent = harness.only_agent().to_string();
    reconcile(
        &mut harness,
        &scheduler,
        &[("x", None), ("x", Some(&agent)), ("x", Some("other"))],
    );
    let states: Vec<TaskState> = harness
        .statuses(scheduler.session)
        .iter()
        .map(|status| status.state())
        .collect();
    assert_eq!(
        states,
        [
            TaskState::TaskUnknown,
            TaskState::TaskGone,
            TaskState::TaskUnknown
        ]
    );
    // A new leader does not guess before the agent has reregistered.
    harness.elect();
    let mut info = framework_info(&[Capability::PartitionAware]);
    info.id = Some(FrameworkId {
        value: scheduler.id.clone(),
    });
    let scheduler = harness.subscribe(info);
    harness.take();
    reconcile(
        &mut harness,
        &scheduler,
        &[("x", None), ("x", Some(&agent)), ("x", Some("other"))],
    );
    let statuses = harness.statuses(scheduler.session);
    assert_eq!(statuses.len(), 1);
    assert_eq!(statuses[0].message(), "Reconciliation: Task is unknown");
}

#[test]
fn kill_of_an_unknown_task_is_answered_like_a_reconciliation() {
    let (mut harness, agent, scheduler) = pair(&[]);
    let offer = harness.offers(scheduler.session)[0].clone();
    let kill = |task: &str, agent: Option<&str>| Call {
        kill: Some(call::Kill {
            task_id: TaskId {
                value: task.to_owned(),
            },
            agent_id: agent.map(|agent| AgentId {
                value: agent.to_owned(),
            }),
            kill_policy: None,
        }),
        ..Call::default()
    };
    harness.take();
    harness.call(&scheduler, call::Type::Kill, kill("x", None));
    assert_eq!(
        harness.statuses(scheduler.session)[0].state(),
        TaskState::TaskLost
    );
    harness.accept(
        &scheduler,
        &[&offer],
        vec![launch(vec![task("t", &offer, "cpus:1")])],
    );
    harness.take();
    harness.call(&scheduler, call::Type::Kill, kill("t", Some("another")));
    assert!(harness.orders(agent).is_empty() && harness.statuses(scheduler.session).is_empty());
    harness.call(&scheduler, call::Type::Kill, kill("t", None));
    assert!(matches!(&harness.orders(agent)[..], [Order::Kill(_)]));
}
