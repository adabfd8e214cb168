//! Tests that the log charges an executor's resources exactly while it is running or about to
//! start.

use std::collections::VecDeque;

use caprock_leader::{AgentSessionId, Caller, Input, ProposalFailure, RequestId};
use caprock_model::DurationMs;
use caprock_proto::caprock::session::order::Order;
use caprock_proto::caprock::session::{Hello, from_agent};
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{
    ExecutorId, ExecutorInfo, FrameworkId, Offer, TaskGroupInfo, executor_info,
};

use crate::harness::{AGENT, Harness, Scheduler, pair, resources, task};

/// Builds a group of one task under the executor `pod`.
fn group(id: &str, offer: &Offer, scheduler: &Scheduler) -> Operation {
    let executor = ExecutorInfo {
        r#type: Some(executor_info::Type::Default as i32),
        executor_id: ExecutorId {
            value: "pod".to_owned(),
        },
        framework_id: Some(FrameworkId {
            value: scheduler.id.clone(),
        }),
        resources: resources("cpus:0.1;mem:32;disk:1"),
        ..ExecutorInfo::default()
    };
    let tasks = vec![task(id, offer, "cpus:1;mem:32")];
    Operation {
        r#type: Some(operation::Type::LaunchGroup as i32),
        launch_group: Some(operation::LaunchGroup {
            executor,
            task_group: TaskGroupInfo { tasks },
        }),
        ..Operation::default()
    }
}

/// Accepts an offer; the answer may come later.
fn accept(harness: &mut Harness, scheduler: &Scheduler, offer: &Offer, operations: Vec<Operation>) {
    let call = Call {
        r#type: Some(call::Type::Accept as i32),
        framework_id: Some(FrameworkId {
            value: scheduler.id.clone(),
        }),
        accept: Some(call::Accept {
            offer_ids: vec![offer.id.clone()],
            operations,
            filters: None,
        }),
        ..Call::default()
    };
    let request = RequestId(harness.fresh());
    let caller = Caller {
        stream_id: Some(format!("s{}", scheduler.session.0)),
        ..Caller::default()
    };
    harness.step(Input::Call {
        request,
        caller,
        call,
    });
}

fn executors(harness: &Harness) -> usize {
    let agent = harness.registry.agents().next().unwrap();
    agent.executors.size()
}

#[test]
fn the_first_launch_in_the_log_starts_the_executor() {
    let (mut harness, agent, scheduler) = pair(&[]);
    let offer = harness.offers(scheduler.session)[0].clone();
    harness.take();
    harness.held = Some(VecDeque::new());
    let groups = ["a", "b"].map(|id| group(id, &offer, &scheduler));
    accept(&mut harness, &scheduler, &offer, groups.to_vec());
    let (lost, _) = harness.held.as_mut().and_then(VecDeque::pop_front).unwrap();
    harness.let_go();
    let orders = harness.orders(agent);
    let [Order::LaunchGroup(launch)] = &orders[..] else {
        panic!("{orders:?}")
    };
    assert!(launch.new_executor, "no other launch starts the executor");
    // Only now does the leader learn that the other launch, which would have started the executor,
    // was not committed.
    let result = Err(ProposalFailure::NotCommitted);
    harness.step(Input::Applied {
        proposal: lost,
        result,
    });
    assert_eq!(harness.orders(agent).len(), 1);
    assert_eq!(executors(&harness), 1);
}

#[test]
fn executor_of_an_expired_launch_is_removed() {
    let (mut harness, agent, scheduler) = pair(&[]);
    let offer = harness.offers(scheduler.session)[0].clone();
    let id = offer.agent_id.value.clone();
    harness.held = Some(VecDeque::new());
    accept(
        &mut harness,
        &scheduler,
        &offer,
        vec![group("a", &offer, &scheduler)],
    );
    harness.step(Input::AgentDisconnected(agent));
    harness.let_go();
    assert_eq!(executors(&harness), 1);
    // The order never reached the agent, which returns just before the launch expires.
    harness.now += DurationMs(600_000);
    let session = AgentSessionId(harness.fresh());
    let hello = Hello::default();
    harness.step(Input::AgentConnected { session, hello });
    let mut attach = harness.attach("registration1", &id, AGENT);
    attach.version = "2".to_owned();
    harness.receive(session, from_agent::Message::Attach(attach));
    harness.now += DurationMs(1);
    harness.let_go();
    let orders = harness.orders(session);
    assert!(matches!(orders[..], [Order::Reconcile(_)]), "{orders:?}");
    harness.let_go();
    assert_eq!(executors(&harness), 0);
}

#[test]
fn executor_that_exited_between_two_reports_is_removed() {
    let (mut harness, agent, scheduler) = pair(&[]);
    let offer = harness.offers(scheduler.session)[0].clone();
    harness.held = Some(VecDeque::new());
    let mut report = harness.attach("registration1", &offer.agent_id.value, AGENT);
    let running = group("a", &offer, &scheduler).launch_group.unwrap();
    report.executors = vec![running.executor];
    harness.receive(agent, from_agent::Message::Attach(report.clone()));
    // The agent attaches again before its first report is committed.
    report.executors.clear();
    harness.receive(agent, from_agent::Message::Attach(report));
    harness.let_go();
    assert_eq!(executors(&harness), 1);
    harness.let_go();
    harness.let_go();
    assert_eq!(executors(&harness), 0);
}

#[test]
fn launch_with_unknown_outcome_inherits_the_executor_of_a_failed_launch() {
    for failure in [ProposalFailure::NotCommitted, ProposalFailure::Unknown] {
        let (mut harness, agent, scheduler) = pair(&[]);
        let offer = harness.offers(scheduler.session)[0].clone();
        harness.take();
        harness.held = Some(VecDeque::new());
        let groups = ["a", "b"].map(|id| group(id, &offer, &scheduler));
        accept(&mut harness, &scheduler, &offer, groups.to_vec());
        let (proposal, _) = harness.held.as_mut().and_then(VecDeque::pop_front).unwrap();
        harness.answers_are_lost = true;
        harness.let_go();
        let result = Err(failure);
        harness.step(Input::Applied { proposal, result });
        (harness.held, harness.answers_are_lost) = (None, false);
        harness.pass(1_100);
        let orders = harness.orders(agent);
        let [Order::LaunchGroup(launch)] = &orders[..] else {
            panic!("{orders:?}")
        };
        assert!(launch.new_executor, "no other launch starts the executor");
    }
}
