//! Tests for reregistration by digest.

use caprock_core_testing::leader::caller;
use caprock_leader::{AgentSessionId, Config, Input};
use caprock_model::{DurationMs, Inventory};
use caprock_proto::caprock::session::{
    Attach, Confirm, Fenced, HasUpdates, Hello, ReportedFramework, ReportedTask, Standing,
    from_agent, from_master, order::Order,
};
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::scheduler::{Call, call};

use crate::harness::{Harness, Scheduler, framework_info, launch, task};

const AGENT: &str = "cpus:4;mem:1024";

/// Creates an agent, a framework and its running task `t`.
fn running() -> (Harness, AgentSessionId, Scheduler) {
    let mut harness = Harness::new();
    let agent = harness.agent_as("a", "", AGENT);
    let scheduler = harness.subscribe(framework_info(&[]));
    run(&mut harness, agent, &scheduler, "t");
    (harness, agent, scheduler)
}

fn run(harness: &mut Harness, agent: AgentSessionId, scheduler: &Scheduler, id: &str) {
    harness.pass(1_100);
    let offer = harness.offers(scheduler.session).pop().unwrap();
    let operations = vec![launch(vec![task(id, &offer, "cpus:0.1")])];
    harness.accept(scheduler, &[&offer], operations);
    let uuid = format!("{id}-uuid-of-16-bytes");
    harness.update(
        agent,
        (&scheduler.id, id),
        TaskState::TaskRunning,
        &uuid[..16],
    );
    harness.pass(1_100);
    harness.take();
}

/// Builds the report of an agent that matches the log.
fn report(harness: &Harness) -> Attach {
    let id = harness.only_agent();
    let known = harness.registry.agent(&id).unwrap();
    let mut attach = harness.attach("a", id.as_str(), AGENT);
    for (framework, task) in &known.tasks {
        let found = harness.registry.framework(framework).unwrap();
        let info = Some((*found.info).clone());
        if !attach.frameworks.iter().any(|f| f.info == info) {
            attach.frameworks.push(ReportedFramework { info });
        }
        let task = found.task(task).unwrap();
        attach.tasks.push(ReportedTask {
            info: Some(task.info.whole()),
            framework_id: framework.to_string(),
            launch_index: task.launch_index,
            ..ReportedTask::default()
        });
    }
    attach
}

fn connect(harness: &mut Harness) -> AgentSessionId {
    let session = AgentSessionId(harness.fresh());
    let hello = Hello::default();
    harness.step(Input::AgentConnected { session, hello });
    session
}

fn confirm(harness: &mut Harness, attach: &Attach) -> AgentSessionId {
    let session = connect(harness);
    let confirm = Confirm {
        agent_id: attach.agent_id.clone(),
        digest: Inventory::of(attach).digest().to_vec().into(),
        term: attach.term,
        serial: attach.serial,
    };
    harness.receive(session, from_agent::Message::Confirm(confirm));
    session
}

fn is_attached(harness: &Harness, session: AgentSessionId) -> bool {
    let messages = harness.messages(session);
    messages
        .iter()
        .any(|message| matches!(message, from_master::Message::Attached(_)))
}

fn is_asked_for_all(harness: &Harness, session: AgentSessionId) -> bool {
    let messages = harness.messages(session);
    messages
        .iter()
        .any(|message| matches!(message, from_master::Message::AttachFully(_)))
}

#[test]
fn matching_digest_attaches_without_a_log_entry() {
    let (mut harness, _, _) = running();
    harness.elect();
    assert_eq!(harness.leader.view().unconfirmed_agents, 1);
    let before = harness
        .registry
        .agent(&harness.only_agent())
        .unwrap()
        .clone();
    let attach = report(&harness);
    let session = confirm(&mut harness, &attach);
    assert!(is_attached(&harness, session));
    assert!(harness.orders(session).is_empty(), "it is of one mind");
    let view = harness.leader.view();
    assert_eq!(view.unconfirmed_agents, 0);
    assert_eq!(view.connected_agents.size(), 1);
    assert_eq!(harness.metric("caprock/agents_attached_by_digest"), 1.0);
    assert_eq!(harness.metric("master/slave_reregistrations"), 1.0);
    let after = harness.registry.agent(&harness.only_agent()).unwrap();
    assert_eq!(before.reregistered_at, after.reregistered_at);
}

/// An executor may have exited since then, which the agent would not report again.
#[test]
fn digest_for_an_earlier_term_is_ignored() {
    let mut harness = Harness::new();
    harness.agent_as("a", "", AGENT);
    harness.elect();
    for (term, is_current) in [(1, false), (2, true)] {
        let attach = Attach {
            term,
            ..report(&harness)
        };
        let session = confirm(&mut harness, &attach);
        assert_eq!(is_attached(&harness, session), is_current, "term {term}");
    }
}

/// Regression test: an agent that waited a second for its response was counted as reregistering.
#[test]
fn repeated_attach_is_not_counted_as_a_reregistration() {
    let mut harness = Harness::new();
    let session = harness.agent_as("a", "", AGENT);
    let id = harness.only_agent();
    let registered_at = harness.registry.agent(&id).unwrap().registered_at;
    harness.pass(2_000);
    let again = harness.attach("a", "", AGENT);
    harness.receive(session, from_agent::Message::Attach(again));
    assert!(is_attached(&harness, session));
    assert_eq!(
        harness.leader.view().attached_at.get(&id),
        Some(&registered_at)
    );
}

#[test]
fn mismatched_digest_triggers_a_full_report() {
    let (mut harness, _, _) = running();
    harness.elect();
    let mut attach = report(&harness);
    let lost = attach.tasks.pop().unwrap();
    let session = confirm(&mut harness, &attach);
    assert!(is_asked_for_all(&harness, session) && !is_attached(&harness, session));
    assert_eq!(harness.leader.view().unconfirmed_agents, 1);
    harness.receive(session, from_agent::Message::Attach(attach));
    assert!(is_attached(&harness, session));
    let orders = harness.orders(session);
    let asked = orders.iter().find_map(|order| match order {
        Order::Reconcile(reconcile) => Some(&reconcile.tasks[0].task_id),
        _ => None,
    });
    assert_eq!(asked, Some(&lost.info.unwrap().task_id.value));
    assert_eq!(harness.metric("caprock/agents_attached_in_full"), 1.0);
    assert_eq!(harness.metric("caprock/agent_digests_that_differ"), 1.0);
}

#[test]
fn unknown_or_unreachable_agent_must_send_a_full_report() {
    let (mut harness, agent, _) = running();
    let mut attach = report(&harness);
    harness.step(Input::AgentDisconnected(agent));
    harness.pass(6 * 15_000);
    let session = confirm(&mut harness, &attach);
    assert!(is_asked_for_all(&harness, session));
    attach.agent_id = "unknown".to_owned();
    let session = confirm(&mut harness, &attach);
    assert!(is_asked_for_all(&harness, session));
}

#[test]
fn lost_kill_is_resent() {
    let (mut harness, _, scheduler) = running();
    harness.elect();
    let scheduler = harness.resubscribe(&scheduler, framework_info(&[]));
    let kill = caprock_proto::mesos::v1::scheduler::Call {
        kill: Some(caprock_proto::mesos::v1::scheduler::call::Kill {
            task_id: caprock_proto::mesos::v1::TaskId {
                value: "t".to_owned(),
            },
            ..Default::default()
        }),
        ..Default::default()
    };
    let kind = caprock_proto::mesos::v1::scheduler::call::Type::Kill;
    harness.call(&scheduler, kind, kill);
    let attach = report(&harness);
    let session = confirm(&mut harness, &attach);
    assert!(matches!(&harness.orders(session)[..], [Order::Kill(kill)] if kill.task_id == "t"));
}

#[test]
fn agents_are_asked_to_attach_at_a_limited_rate() {
    let mut harness = Harness::with(Config {
        reattach_rate: 10,
        ..Config::default()
    });
    let sessions = [(); 4].map(|()| connect(&mut harness));
    let greeted = |harness: &Harness| sessions.map(|session| greetings(harness, session));
    assert_eq!(greeted(&harness), [1, 0, 0, 0]);
    // A second Hello does not take a second turn, and a closed stream receives nothing.
    harness.receive(sessions[1], from_agent::Message::Hello(Hello::default()));
    harness.step(Input::AgentDisconnected(sessions[2]));
    harness.pass(100);
    assert_eq!(greeted(&harness), [1, 1, 0, 0]);
    harness.pass(200);
    assert_eq!(greeted(&harness), [1, 1, 0, 1]);
}

/// Counts how often the stream was invited to attach immediately.
fn greetings(harness: &Harness, session: AgentSessionId) -> usize {
    let greets = |message: &from_master::Message| match message {
        from_master::Message::Standing(Standing { is_leader, .. }) => *is_leader,
        _ => false,
    };
    harness.messages(session).into_iter().filter(greets).count()
}

#[test]
fn agent_that_has_seen_a_newer_leader_counts_as_disconnected() {
    let (mut harness, agent, scheduler) = running();
    let fenced = |order_term| {
        from_agent::Message::Fenced(Fenced {
            order_term,
            highest_term: 9,
            ..Fenced::default()
        })
    };
    // A rejection from this member's earlier term is ignored.
    harness.receive(agent, fenced(0));
    assert_eq!(harness.leader.view().connected_agents.size(), 1);
    harness.receive(agent, fenced(1));
    assert_eq!(harness.leader.view().connected_agents.size(), 0);
    assert_eq!(harness.metric("caprock/fenced_orders"), 2.0);
    harness.take();
    harness.pass(3_000);
    assert!(harness.offers(scheduler.session).is_empty());
    // The agent is asked to attach, which shows whether the fence still applies.
    harness.pass(DurationMs(15_000).0);
    assert!(
        harness
            .messages(agent)
            .iter()
            .any(|message| matches!(message, from_master::Message::Ping(ping) if !ping.attached))
    );
}

#[test]
fn agent_with_pending_orders_is_asked_to_attach_immediately() {
    pending_orders_skip_the_turn(true);
    // The streams of a new agent were opened before it had an ID.
    pending_orders_skip_the_turn(false);
}

fn pending_orders_skip_the_turn(hello_has_id: bool) {
    let mut harness = Harness::with(Config {
        reattach_rate: 1,
        ..Config::default()
    });
    harness.agent_as("a", "", AGENT);
    let scheduler = harness.subscribe(framework_info(&[]));
    harness.pass(10);
    let offer = harness.offers(scheduler.session).pop().unwrap();
    harness.elect();
    connect(&mut harness);
    let session = AgentSessionId(harness.fresh());
    let hello = Hello {
        agent_id: if hello_has_id {
            offer.agent_id.value.clone()
        } else {
            String::new()
        },
        hostname: offer.hostname.clone(),
        ..Hello::default()
    };
    harness.step(Input::AgentConnected { session, hello });
    let scheduler = harness.resubscribe(&scheduler, framework_info(&[]));
    harness.pass(100);
    assert_eq!(greetings(&harness, session), 0);
    // A gateway has held this call through the election.
    let accept = Some(call::Accept {
        offer_ids: vec![offer.id.clone()],
        operations: vec![launch(vec![task("t", &offer, "cpus:1")])],
        filters: None,
    });
    let mut gateway = caller(scheduler.session);
    gateway.previous_offers = vec![offer];
    let call = Call {
        accept,
        ..Call::default()
    };
    harness.call_as(&scheduler, gateway, call::Type::Accept, call);
    assert_eq!(greetings(&harness, session), 1);
}

#[test]
fn new_leader_greets_the_streams_of_its_standby_and_those_with_updates_first() {
    let mut harness = Harness::with(Config {
        reattach_rate: 10,
        ..Config::default()
    });
    harness.step(Input::Deposed);
    let sessions = [(); 4].map(|()| connect(&mut harness));
    let greeted = |harness: &Harness| sessions.map(|session| greetings(harness, session));
    let has_updates = from_agent::Message::HasUpdates(HasUpdates {});
    harness.receive(sessions[3], has_updates.clone());
    harness.step(Input::AgentDisconnected(sessions[0]));
    assert_eq!(greeted(&harness), [0; 4], "a follower sends nothing");
    harness.elect();
    assert_eq!(greeted(&harness), [0, 0, 0, 1]);
    harness.receive(sessions[2], has_updates);
    harness.pass(100);
    assert_eq!(greeted(&harness), [0, 0, 1, 1]);
    harness.pass(100);
    assert_eq!(greeted(&harness), [0, 1, 1, 1]);
}

#[test]
fn standby_follows_a_registry_that_a_snapshot_has_replaced() {
    let (mut harness, ..) = running();
    let mut other = Harness::new();
    for name in ["x", "y", "z"] {
        other.agent_as(name, "", AGENT);
    }
    harness.step(Input::Deposed);
    harness.leader.stand_by(&other.registry);
    harness.elect();
    assert_eq!(harness.leader.view().unconfirmed_agents, 1);
    let attach = report(&harness);
    confirm(&mut harness, &attach);
    assert_eq!(harness.leader.view().unconfirmed_agents, 0);
    assert_eq!(harness.leader.check_allocator(&harness.registry), Ok(()));
}
