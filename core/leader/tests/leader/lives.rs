//! Tests for frameworks and agents that disconnect and return, and for leader changes.

use std::collections::VecDeque;

use caprock_leader::{AgentSessionId, Effect, Input, ProposalFailure, Reply, SubscribeError};
use caprock_proto::caprock::session::{
    Attach, ReportedFramework, ReportedTask, Unregister, from_agent, from_master, order::Order,
};
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::scheduler::{Call, call, event::Type};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{
    CheckStatusInfo, ContainerStatus, FrameworkInfo, NetworkInfo, TaskState, TaskStatus,
};

use crate::harness::{Harness, Scheduler, framework_info, launch, task};

const AGENT: &str = "cpus:4;mem:1024";

/// Creates an agent, a framework and its running task `t`.
fn running(info: FrameworkInfo) -> (Harness, AgentSessionId, Scheduler) {
    let mut harness = Harness::new();
    let agent = harness.agent_as("a", "", AGENT);
    let scheduler = harness.subscribe(info);
    harness.pass(2);
    let offer = harness.offers(scheduler.session)[0].clone();
    let operations = vec![launch(vec![task("t", &offer, "cpus:1")])];
    assert_eq!(
        harness.accept(&scheduler, &[&offer], operations),
        Reply::Accepted
    );
    harness.update(
        agent,
        (&scheduler.id, "t"),
        TaskState::TaskRunning,
        "uuid-of-16-bytes",
    );
    harness.pass(10);
    harness.take();
    (harness, agent, scheduler)
}

/// Builds the report that the agent from `running` sends when it returns.
fn report(harness: &Harness, scheduler: &Scheduler, state: TaskState) -> Attach {
    let id = harness.only_agent().to_string();
    let framework = harness.registry.framework(&scheduler.id.as_str().into());
    let known = framework.and_then(|framework| {
        let id = "t".into();
        let unreachable = framework.unreachable_tasks.get(&id);
        framework.task(&id).or(unreachable).cloned()
    });
    let info = known.map(|task| task.info.whole());
    let status = TaskStatus {
        state: state as i32,
        ..TaskStatus::default()
    };
    Attach {
        frameworks: vec![ReportedFramework {
            info: framework.map(|f| (*f.info).clone()),
        }],
        tasks: vec![ReportedTask {
            info,
            framework_id: scheduler.id.clone(),
            latest_status: Some(status),
            sent_status: None,
            launch_index: 0,
        }],
        ..harness.attach("a", &id, AGENT)
    }
}

#[test]
fn a_second_subscription_replaces_the_first() {
    let (mut harness, _, first) = running(framework_info(&[]));
    let second = harness.resubscribe(&first, framework_info(&[]));
    assert_eq!(second.id, first.id);
    assert_eq!(harness.kinds(first.session), [Type::Error]);
    assert!(harness.is_closed(first.session));
    assert_eq!(
        harness.kinds(second.session)[..2],
        [Type::Subscribed, Type::Heartbeat]
    );
    assert!(!harness.kinds(second.session).contains(&Type::Rescind));
}

#[test]
fn framework_that_does_not_resubscribe_is_removed() {
    let (mut harness, agent, scheduler) = running(framework_info(&[]));
    harness.step(Input::SessionClosed(scheduler.session));
    harness.pass(59_000);
    assert!(
        harness
            .registry
            .framework(&scheduler.id.as_str().into())
            .is_some()
    );
    harness.pass(1_100);
    assert!(
        harness
            .registry
            .framework(&scheduler.id.as_str().into())
            .is_none()
    );
    assert!(matches!(
        &harness.orders(agent)[..],
        [Order::ShutdownFramework(_)]
    ));
    let again = harness.resubscribe(&scheduler, framework_info(&[]));
    let events = harness.events(again.session);
    assert_eq!(
        events[0].error.as_ref().unwrap().message,
        "Framework has been removed"
    );
    let refused = Reply::Refused(again.session, SubscribeError::FrameworkRemoved);
    let is_refusal =
        |effect: &Effect| matches!(effect, Effect::Reply { reply, .. } if *reply == refused);
    assert!(harness.effects.iter().any(is_refusal));
}

#[test]
fn framework_without_failover_timeout_is_removed_immediately() {
    let info = FrameworkInfo {
        failover_timeout: None,
        ..framework_info(&[])
    };
    let (mut harness, _, scheduler) = running(info);
    harness.step(Input::SessionClosed(scheduler.session));
    assert!(
        harness
            .registry
            .completed_framework(&scheduler.id.as_str().into())
            .is_some()
    );
}

#[test]
fn election_does_not_count_as_a_disconnection() {
    let info = FrameworkInfo {
        failover_timeout: None,
        ..framework_info(&[])
    };
    let (mut harness, _, scheduler) = running(info.clone());
    harness.elect();
    harness.pass(20_000);
    let again = harness.resubscribe(&scheduler, info);
    assert_eq!(again.id, scheduler.id);
    assert_eq!(harness.kinds(again.session)[0], Type::Subscribed);
    harness.pass(60_000);
    assert!(
        harness
            .registry
            .framework(&scheduler.id.as_str().into())
            .is_some()
    );
    assert!(
        harness
            .registry
            .task(&scheduler.id.as_str().into(), &"t".into())
            .is_some()
    );
}

#[test]
fn teardown_closes_the_stream_and_kills_the_tasks() {
    let (mut harness, agent, scheduler) = running(framework_info(&[]));
    let reply = harness.call(&scheduler, call::Type::Teardown, Call::default());
    assert_eq!(reply, Reply::Accepted);
    assert!(harness.is_closed(scheduler.session));
    assert!(harness.statuses(scheduler.session).is_empty());
    assert!(matches!(
        &harness.orders(agent)[..],
        [Order::ShutdownFramework(_)]
    ));
}

#[test]
fn non_checkpointed_tasks_are_lost_when_the_agent_disconnects() {
    let (mut harness, agent, scheduler) = running(framework_info(&[]));
    harness.step(Input::AgentDisconnected(agent));
    assert!(harness.kinds(scheduler.session).contains(&Type::Rescind));
    assert!(harness.statuses(scheduler.session).is_empty());
    harness.pass(1_000);
    let status = &harness.statuses(scheduler.session)[0];
    assert_eq!(status.reason(), Reason::AgentDisconnected);
    assert!(!harness.kinds(scheduler.session).contains(&Type::Failure));
}

#[test]
fn a_silent_agent_is_unreachable_and_returns_with_its_tasks() {
    let info = FrameworkInfo {
        checkpoint: Some(true),
        ..framework_info(&[Capability::PartitionAware])
    };
    let (mut harness, _, scheduler) = running(info);
    harness.pass(74_000);
    assert!(harness.statuses(scheduler.session).is_empty());
    harness.pass(17_000);
    let kinds: Vec<Type> = harness
        .kinds(scheduler.session)
        .into_iter()
        .filter(|kind| *kind != Type::Heartbeat && *kind != Type::Offers)
        .collect();
    assert_eq!(kinds, [Type::Update, Type::Rescind, Type::Failure]);
    let status = &harness.statuses(scheduler.session)[0];
    assert_eq!(status.state(), TaskState::TaskUnreachable);
    assert_eq!(status.message(), "health check timed out");
    assert!(status.unreachable_time.is_some());

    harness.take();
    let mut attach = report(&harness, &scheduler, TaskState::TaskRunning);
    let reported = TaskStatus {
        task_id: "t".into(),
        state: TaskState::TaskRunning as i32,
        healthy: Some(true),
        check_status: Some(CheckStatusInfo::default()),
        container_status: Some(ContainerStatus {
            network_infos: vec![NetworkInfo::default()],
            ..ContainerStatus::default()
        }),
        ..TaskStatus::default()
    };
    attach.tasks[0].latest_status = Some(reported.clone());
    attach.tasks[0].sent_status = Some(reported.clone());
    harness.connect(attach);
    let status = &harness.statuses(scheduler.session)[0];
    assert_eq!(status.state(), TaskState::TaskRunning);
    assert_eq!(status.reason(), Reason::AgentReregistered);
    assert!(status.uuid.is_none());
    assert_eq!(status.healthy, reported.healthy);
    assert_eq!(status.check_status, reported.check_status);
    assert_eq!(status.container_status, reported.container_status);
}

fn checkpointing() -> FrameworkInfo {
    FrameworkInfo {
        checkpoint: Some(true),
        ..framework_info(&[])
    }
}

/// Kills `t`, and returns the number of KILL orders that the agent receives for it.
fn kill(harness: &mut Harness, scheduler: &Scheduler, agent: AgentSessionId) -> usize {
    let call = Call {
        kill: Some(call::Kill {
            task_id: "t".into(),
            ..call::Kill::default()
        }),
        ..Call::default()
    };
    harness.take();
    let reply = harness.call(scheduler, call::Type::Kill, call);
    assert_eq!(reply, Reply::Accepted);
    kills(harness, agent)
}

fn kills(harness: &Harness, agent: AgentSessionId) -> usize {
    let orders = harness.orders(agent).into_iter();
    orders.filter(|it| matches!(it, Order::Kill(_))).count()
}

#[test]
fn new_leader_repeats_a_kill_only_until_the_executor_has_answered() {
    let (mut harness, agent, scheduler) = running(checkpointing());
    assert_eq!(kill(&mut harness, &scheduler, agent), 1);
    harness.elect();
    let agent = harness.connect(report(&harness, &scheduler, TaskState::TaskRunning));
    assert_eq!(kills(&harness, agent), 1);

    let killing = TaskState::TaskKilling;
    harness.update(agent, (&scheduler.id, "t"), killing, "uuid-of-16-byte2");
    harness.pass(10);
    harness.elect();
    let agent = harness.connect(report(&harness, &scheduler, killing));
    assert_eq!(kills(&harness, agent), 0);
    let scheduler = harness.resubscribe(&scheduler, checkpointing());
    assert_eq!(kill(&mut harness, &scheduler, agent), 1);
}

#[test]
fn repetition_of_a_kill_has_its_index_and_a_new_request_has_another() {
    let index = |harness: &Harness, agent| {
        let mut orders = harness.orders(agent).into_iter();
        let index = orders.find_map(|order| match order {
            Order::Kill(kill) => kill.request_index,
            _ => None,
        });
        index.unwrap()
    };
    let (mut harness, agent, scheduler) = running(checkpointing());
    kill(&mut harness, &scheduler, agent);
    let first = index(&harness, agent);
    harness.take();
    harness.elect();
    let agent = harness.connect(report(&harness, &scheduler, TaskState::TaskRunning));
    assert_eq!(index(&harness, agent), first);

    let scheduler = harness.resubscribe(&scheduler, checkpointing());
    harness.step(Input::AgentDisconnected(agent));
    kill(&mut harness, &scheduler, agent);
    harness.elect();
    let agent = harness.connect(report(&harness, &scheduler, TaskState::TaskRunning));
    assert!(index(&harness, agent) > first);
}

#[test]
fn kill_of_a_task_that_is_already_being_killed_waits_for_its_agent() {
    for (was_killed, fails_over) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut harness, agent, scheduler) = running(checkpointing());
        if was_killed {
            kill(&mut harness, &scheduler, agent);
        }
        let killing = TaskState::TaskKilling;
        harness.update(agent, (&scheduler.id, "t"), killing, "uuid-of-16-byte2");
        harness.pass(10);
        harness.step(Input::AgentDisconnected(agent));
        assert_eq!(kill(&mut harness, &scheduler, agent), 0);
        if fails_over {
            harness.elect();
        }
        let agent = harness.connect(report(&harness, &scheduler, killing));
        assert_eq!(kills(&harness, agent), 1, "{was_killed}, {fails_over}");
    }
}

/// An agent that receives the info resends its pending updates.
#[test]
fn agents_receive_the_info_of_a_framework_only_if_it_has_changed() {
    let (mut harness, agent, scheduler) = running(checkpointing());
    for (name, suppressed, orders) in [
        ("test", vec!["*".to_owned()], 0),
        ("test", Vec::new(), 0),
        ("renamed", Vec::new(), 1),
        ("renamed", vec!["*".to_owned()], 0),
        ("test", Vec::new(), 1),
    ] {
        let update = call::UpdateFramework {
            framework_info: FrameworkInfo {
                id: Some(scheduler.id.as_str().into()),
                name: name.to_owned(),
                ..checkpointing()
            },
            suppressed_roles: suppressed,
            offer_constraints: None,
        };
        let call = Call {
            update_framework: Some(update),
            ..Call::default()
        };
        harness.take();
        let reply = harness.call(&scheduler, call::Type::UpdateFramework, call);
        assert_eq!(reply, Reply::Ok);
        assert_eq!(harness.orders(agent).len(), orders, "{name}");
    }
}

#[test]
fn agent_keeps_its_tasks_at_a_new_address_once_the_old_connection_has_closed() {
    let info = FrameworkInfo {
        checkpoint: Some(true),
        ..framework_info(&[])
    };
    let (mut harness, old, scheduler) = running(info);
    let moved = Attach {
        address: "elsewhere:5051".to_owned(),
        ..report(&harness, &scheduler, TaskState::TaskRunning)
    };
    let address = |harness: &Harness| {
        let agent = harness.registry.agent(&harness.only_agent());
        agent.unwrap().address.to_string()
    };
    let new = harness.connect(moved.clone());
    let is_told_to_retry = |message: &from_master::Message| match message {
        from_master::Message::Refused(refused) => !refused.shutdown,
        _ => false,
    };
    assert!(harness.messages(new).iter().any(is_told_to_retry));
    assert_eq!(address(&harness), "a:5051");

    harness.step(Input::AgentDisconnected(old));
    harness.receive(new, from_agent::Message::Attach(moved));
    harness.pass(10);
    assert_eq!(address(&harness), "elsewhere:5051");
    assert!(harness.statuses(scheduler.session).is_empty());
    let task = harness
        .registry
        .task(&scheduler.id.as_str().into(), &"t".into());
    assert_eq!(task.unwrap().state, TaskState::TaskRunning);
}

#[test]
fn unregistered_agent_is_reported_to_all_frameworks() {
    let (mut harness, agent, scheduler) = running(framework_info(&[]));
    harness.receive(
        agent,
        from_agent::Message::Unregister(Unregister::default()),
    );
    let status = &harness.statuses(scheduler.session)[0];
    assert_eq!(
        status.message(),
        "Agent host-a removed: the agent unregistered"
    );
    assert_eq!(
        harness.kinds(scheduler.session).last(),
        Some(&Type::Failure)
    );
    assert_eq!(harness.registry.agents().len(), 0);
}

#[test]
fn repeated_registration_yields_the_same_agent() {
    let mut harness = Harness::new();
    let first = harness.agent_as("a", "", AGENT);
    harness.step(Input::AgentDisconnected(first));
    harness.agent_as("a", "", AGENT);
    assert_eq!(harness.registry.agents().len(), 1);
}

#[test]
fn an_agent_gets_the_id_that_its_certificate_names() {
    let mut harness = Harness::new();
    let mut attach = harness.attach("a", "", AGENT);
    attach.certified_id = "certified".to_owned();
    harness.connect(attach);
    assert_eq!(harness.only_agent().as_str(), "certified");
}

#[test]
fn undelivered_launch_is_resent_and_other_tasks_are_reconciled() {
    let (mut harness, agent, scheduler) = running(framework_info(&[]));
    harness.step(Input::AgentDisconnected(agent));
    harness.elect();
    let again = harness.resubscribe(&scheduler, framework_info(&[]));
    let id = harness.only_agent().to_string();
    let empty = harness.attach("a", &id, AGENT);
    let agent = harness.connect(empty);
    let orders = harness.orders(agent);
    let [Order::Reconcile(asked)] = &orders[..] else {
        panic!("{orders:?}")
    };
    assert_eq!(asked.tasks[0].task_id, "t");

    harness.pass(2);
    let offer = harness.offers(again.session)[0].clone();
    harness.accept(
        &again,
        &[&offer],
        vec![launch(vec![task("u", &offer, "cpus:1")])],
    );
    let launched = harness.orders(agent).pop();
    harness.step(Input::AgentDisconnected(agent));
    harness.elect();
    let attach = report(&harness, &again, TaskState::TaskRunning);
    let agent = harness.connect(attach);
    let orders = harness.orders(agent);
    assert!(orders.contains(&launched.unwrap()), "{orders:?}");
}

#[test]
fn a_framework_removed_meanwhile_is_shut_down_on_the_agent() {
    let (mut harness, agent, scheduler) = running(framework_info(&[]));
    let attach = report(&harness, &scheduler, TaskState::TaskRunning);
    harness.step(Input::AgentDisconnected(agent));
    harness.call(&scheduler, call::Type::Teardown, Call::default());
    let agent = harness.connect(attach);
    assert!(matches!(
        &harness.orders(agent)[..],
        [Order::ShutdownFramework(_)]
    ));
    assert!(
        harness
            .registry
            .framework(&scheduler.id.as_str().into())
            .is_none()
    );
}

/// Regression test for simulator seed 148: the removal was applied, its result was lost, and the
/// agents were never notified.
#[test]
fn agents_learn_of_a_removal_whose_answer_was_lost() {
    let info = FrameworkInfo {
        failover_timeout: None,
        ..framework_info(&[])
    };
    let (mut harness, agent, scheduler) = running(info);
    harness.answers_are_lost = true;
    harness.step(Input::SessionClosed(scheduler.session));
    harness.answers_are_lost = false;
    harness.pass(1_000);
    let is_shutdown = |order: &Order| matches!(order, Order::ShutdownFramework(_));
    assert!(harness.orders(agent).iter().any(is_shutdown));
}

#[test]
fn update_for_a_removed_framework_triggers_its_shutdown() {
    let (mut harness, agent, scheduler) = running(framework_info(&[]));
    harness.call(&scheduler, call::Type::Teardown, Call::default());
    harness.take();
    let whose = (scheduler.id.as_str(), "t");
    harness.update(agent, whose, TaskState::TaskFinished, "0123456789abcdef");
    assert!(matches!(
        &harness.orders(agent)[..],
        [Order::ShutdownFramework(_)]
    ));
}

#[test]
fn deposed_leader_rejects_calls_and_closes_its_streams() {
    let (mut harness, _, scheduler) = running(framework_info(&[]));
    harness.step(Input::Deposed);
    assert!(harness.is_closed(scheduler.session));
    let reply = harness.call(&scheduler, call::Type::Revive, Call::default());
    assert_eq!(reply, Reply::Unavailable("No leader elected".to_owned()));
    assert_eq!(harness.leader.view().offers.size(), 0);
}

#[test]
fn agent_is_told_about_the_leader_and_its_attachment() {
    let mut harness = Harness::new();
    let agent = harness.agent_as("a", "", AGENT);
    let messages = harness.messages(agent);
    assert!(matches!(&messages[0], from_master::Message::Standing(s) if s.is_leader));
    let from_master::Message::Attached(attached) = &messages[1] else {
        panic!("{messages:?}")
    };
    assert_eq!(attached.agent_id, "m1-S0");
    assert_eq!(
        (attached.ping_timeout_ms, attached.max_ping_timeouts),
        (15_000, 5)
    );
}

#[test]
fn report_for_an_earlier_term_does_not_bring_a_finished_task_back() {
    let (mut harness, agent, scheduler) = running(framework_info(&[]));
    let delayed = Attach {
        term: 1,
        ..report(&harness, &scheduler, TaskState::TaskRunning)
    };
    let id = harness.only_agent().to_string();
    // These bytes are a valid UUID of version 4.
    let uuid = "aaaaaa@\u{80}aaaaaaa";
    harness.update(agent, (&scheduler.id, "t"), TaskState::TaskFailed, uuid);
    harness.pass(10);
    let acknowledge = call::Acknowledge {
        agent_id: harness.only_agent().to_proto(),
        task_id: delayed.tasks[0].info.as_ref().unwrap().task_id.clone(),
        uuid: uuid.into(),
    };
    let acknowledge = Call {
        acknowledge: Some(acknowledge),
        ..Call::default()
    };
    let reply = harness.call(&scheduler, call::Type::Acknowledge, acknowledge);
    assert_eq!(reply, Reply::Accepted);
    let has_task = |harness: &Harness| {
        let framework = scheduler.id.as_str().into();
        harness.registry.task(&framework, &"t".into()).is_some()
    };
    assert!(!has_task(&harness));

    harness.elect();
    let session = harness.connect(delayed);
    assert!(!has_task(&harness));
    harness.take();
    let current = Attach {
        term: 2,
        ..harness.attach("a", &id, AGENT)
    };
    harness.receive(session, from_agent::Message::Attach(current));
    let messages = harness.messages(session);
    assert!(matches!(messages[0], from_master::Message::Attached(_)));
}

#[test]
fn agent_is_not_offered_while_its_attachment_may_still_be_committed() {
    let (mut harness, _, scheduler) = running(framework_info(&[]));
    let smaller = Attach {
        info: harness.attach("a", "", "cpus:2;mem:1024").info,
        ..report(&harness, &scheduler, TaskState::TaskRunning)
    };
    harness.held = Some(VecDeque::new());
    harness.connect(smaller);
    let proposal = harness.held.as_ref().unwrap()[0].0;
    let result = Err(ProposalFailure::Unknown);
    harness.step(Input::Applied { proposal, result });
    harness.take();
    harness.pass(10_000);
    assert_eq!(harness.offers(scheduler.session), []);

    // The entry is lost. The result of a later one shows that.
    harness.held.as_mut().unwrap().pop_front();
    harness.let_go();
    harness.pass(10_000);
    assert_eq!(harness.offers(scheduler.session).len(), 1);
}
