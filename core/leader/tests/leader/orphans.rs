//! Tests for tasks that are in the log but not on their agent, and vice versa.

use caprock_leader::{AgentSessionId, Effect, Input};
use caprock_proto::caprock::session::{
    Attach, Hello, ReportedFramework, ReportedTask, from_agent, order::Order,
};
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{FrameworkId, FrameworkInfo, Offer, TaskState, TaskStatus};

use crate::harness::{Harness, Scheduler, framework_info, launch, task};

const AGENT: &str = "cpus:4;mem:1024";
const MINUTE: i64 = 60_000;

/// Builds the report of an agent that runs task `t` of a framework that is not in the log.
fn report(harness: &Harness, agent: &str, info: &FrameworkInfo) -> Attach {
    let offer = Offer {
        agent_id: caprock_model::AgentId::from(agent).to_proto(),
        ..Offer::default()
    };
    let status = TaskStatus {
        state: TaskState::TaskRunning as i32,
        ..TaskStatus::default()
    };
    let framework_id = info.id.as_ref().unwrap().value.clone();
    Attach {
        frameworks: vec![ReportedFramework {
            info: Some(info.clone()),
        }],
        tasks: vec![ReportedTask {
            info: Some(task("t", &offer, "cpus:1")),
            framework_id,
            latest_status: Some(status.clone()),
            sent_status: Some(status),
            launch_index: 1,
        }],
        ..harness.attach("a", agent, AGENT)
    }
}

fn named(id: &str, failover_timeout: f64) -> FrameworkInfo {
    FrameworkInfo {
        id: Some(FrameworkId {
            value: id.to_owned(),
        }),
        failover_timeout: Some(failover_timeout),
        ..framework_info(&[Capability::PartitionAware])
    }
}

fn is_known(harness: &Harness, framework: &str) -> bool {
    harness.registry.framework(&framework.into()).is_some()
}

/// Attaches an agent with a task of the framework `lost`, which is not in the log.
fn orphaned(failover_timeout: f64) -> (Harness, AgentSessionId) {
    let mut harness = Harness::new();
    harness.answers_pings = true;
    let attach = report(&harness, "m0-S0", &named("lost", failover_timeout));
    let agent = harness.connect(attach);
    assert_eq!(harness.logged("t of lost"), 1);
    let taken = harness
        .leader
        .view()
        .metrics
        .get("caprock/tasks_taken_up")
        .copied();
    assert_eq!(taken, Some(1.0));
    harness.pass(1_000);
    assert_eq!(harness.logged("unless it subscribes within 10m"), 1);
    (harness, agent)
}

fn kills(harness: &Harness, agent: AgentSessionId) -> usize {
    let is_kill = |order: &Order| matches!(order, Order::ShutdownFramework(_) | Order::Kill(_));
    harness
        .orders(agent)
        .iter()
        .filter(|order| is_kill(order))
        .count()
}

#[test]
fn tasks_of_an_unknown_framework_are_killed_after_a_grace() {
    let (mut harness, agent) = orphaned(0.0);
    harness.pass(10 * MINUTE - 1_000);
    assert_eq!(kills(&harness, agent), 0);
    assert!(is_known(&harness, "lost"));
    harness.pass(2_000);
    assert!(!is_known(&harness, "lost"));
    assert!(matches!(
        &harness.orders(agent).pop(),
        Some(Order::ShutdownFramework(order)) if order.framework_id == "lost"
    ));
}

#[test]
fn tasks_of_an_unknown_framework_are_kept_after_a_restore() {
    let mut harness = Harness::new();
    harness.answers_pings = true;
    let restart = caprock_registry::quarantine::Restart::Restore;
    harness.registry.begin_quarantine(restart, &[]);
    let attach = report(&harness, "m0-S0", &named("lost", 0.0));
    let agent = harness.connect(attach);
    harness.pass(11 * MINUTE);
    assert_eq!(kills(&harness, agent), 0);
    assert_eq!(harness.registry.quarantined_frameworks().count(), 1);
}

#[test]
fn orphan_grace_restarts_with_the_next_leader() {
    let (mut harness, _) = orphaned(0.0);
    harness.pass(5 * MINUTE);
    harness.elect();
    harness.pass(10 * MINUTE - 1_000);
    assert!(is_known(&harness, "lost"));
    harness.pass(3_000);
    assert!(!is_known(&harness, "lost"));
}

#[test]
fn a_framework_that_subscribes_in_time_keeps_its_tasks() {
    let (mut harness, agent) = orphaned(0.0);
    harness.pass(9 * MINUTE);
    harness.subscribe(named("lost", 0.0));
    harness.pass(20 * MINUTE);
    assert_eq!(kills(&harness, agent), 0);
    assert!(harness.registry.task(&"lost".into(), &"t".into()).is_some());
}

#[test]
fn a_longer_failover_timeout_is_respected() {
    let mut harness = Harness::new();
    harness.answers_pings = true;
    let attach = report(&harness, "m0-S0", &named("lost", 3_600.0));
    harness.connect(attach);
    harness.pass(59 * MINUTE);
    assert!(is_known(&harness, "lost"));
    harness.pass(2 * MINUTE);
    assert!(!is_known(&harness, "lost"));
}

#[test]
fn task_of_a_known_framework_is_adopted_and_reported() {
    let mut harness = Harness::new();
    harness.answers_pings = true;
    let scheduler = harness.subscribe(framework_info(&[Capability::PartitionAware]));
    let info = FrameworkInfo {
        id: Some(FrameworkId {
            value: scheduler.id.clone(),
        }),
        ..framework_info(&[Capability::PartitionAware])
    };
    let attach = report(&harness, "m0-S0", &info);
    let agent = harness.connect(attach);
    let status = &harness.statuses(scheduler.session)[0];
    assert_eq!(status.state(), TaskState::TaskRunning);
    assert_eq!(status.reason(), Reason::AgentReregistered);
    assert_eq!(harness.logged("tasks that are not in the log"), 1);
    harness.pass(60 * MINUTE);
    assert_eq!(kills(&harness, agent), 0);
    assert!(
        harness
            .registry
            .task(&scheduler.id.as_str().into(), &"t".into())
            .is_some()
    );
}

/// Creates a task that is in the log but whose agent disconnected before receiving it.
fn never_ordered(capabilities: &[Capability]) -> (Harness, Scheduler, Attach) {
    let mut harness = Harness::new();
    let agent = harness.agent_as("a", "", AGENT);
    let scheduler = harness.subscribe(FrameworkInfo {
        checkpoint: Some(true),
        failover_timeout: Some(3_600.0),
        ..framework_info(capabilities)
    });
    harness.pass(2);
    let offer = harness.offers(scheduler.session)[0].clone();
    let operations = vec![launch(vec![task("t", &offer, "cpus:1")])];
    harness.accept(&scheduler, &[&offer], operations);
    let id = harness.only_agent().to_string();
    // The agent's report does not contain the task.
    let empty = harness.attach("a", &id, AGENT);
    harness.step(Input::AgentDisconnected(agent));
    harness.elect();
    (harness, scheduler, empty)
}

#[test]
fn recent_undelivered_launch_is_resent() {
    let (mut harness, scheduler, empty) = never_ordered(&[]);
    harness.pass(9 * MINUTE);
    let agent = harness.connect(empty);
    let orders = harness.orders(agent);
    let [Order::Launch(launch)] = &orders[..] else {
        panic!("the launch was not resent: {orders:?}")
    };
    let task = harness
        .registry
        .task(&scheduler.id.as_str().into(), &"t".into());
    assert_eq!(launch.launch_index, task.unwrap().launch_index);
}

/// The agent then reports TASK_DROPPED or TASK_LOST; see `reconciliation_reports_unknown_tasks` in
/// core/agent.
#[test]
fn old_undelivered_launch_is_reconciled_with_the_agent() {
    for (capabilities, aware) in [(&[Capability::PartitionAware][..], true), (&[][..], false)] {
        let (mut harness, _, empty) = never_ordered(capabilities);
        harness.pass(9 * MINUTE + 59_000);
        harness.now += caprock_model::DurationMs(1_001);
        let agent = harness.connect(empty);
        let orders = harness.orders(agent);
        let [Order::Reconcile(asked)] = &orders[..] else {
            panic!("{orders:?}")
        };
        assert_eq!(asked.tasks[0].task_id, "t");
        assert_eq!(asked.tasks[0].partition_aware, aware);
    }
}

/// Found by simulation (seed 910000029955): a stale message permanently revived a task that had
/// terminated.
#[test]
fn late_messages_from_a_replaced_stream_are_ignored() {
    let mut harness = Harness::new();
    let previous = AgentSessionId(harness.fresh());
    let hello = Hello::default();
    harness.step(Input::AgentConnected {
        session: previous,
        hello,
    });
    harness.agent_as("a", "", AGENT);
    let agent = harness.registry.agents().next().unwrap().id.clone();
    let attach = report(&harness, &agent, &named("lost", 0.0));
    harness.receive(previous, from_agent::Message::Attach(attach));
    assert!(!is_known(&harness, "lost"));
    let connected = &harness.leader.view().connected_agents;
    assert!(connected.contains_key(&agent));
    let closes =
        |effect: &Effect| matches!(effect, Effect::CloseAgent(session) if *session == previous);
    assert!(harness.take().iter().any(closes));
}
