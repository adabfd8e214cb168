//! Tests for draining, deactivating and removing agents, for maintenance, and for the removal rate
//! limit.

use std::collections::VecDeque;

use caprock_leader::{AgentSessionId, Config, Input, ProposalFailure, Reply, RequestId};
use caprock_model::{AgentId, DurationMs};
use caprock_proto::call::OperatorChange;
use caprock_proto::caprock::registry::remove_agent::Removal;
use caprock_proto::caprock::session::{Pong, Unregister, from_agent, from_master, order::Order};
use caprock_proto::google::protobuf::Duration;
use caprock_proto::mesos::v1::allocator::inverse_offer_status::Status;
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::maintenance::{Schedule, Window};
use caprock_proto::mesos::v1::master::{self, call as asked};
use caprock_proto::mesos::v1::scheduler::{self, call, event::Type};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{
    FrameworkId, FrameworkInfo, MachineId, TaskId, TaskState, TimeInfo, Unavailability,
};

use crate::harness::{Harness, Scheduler, framework_info, launch, task};

const AGENT: &str = "cpus:4;mem:1024";
const UUID: &str = "uuid-of-16-bytes";

fn operate(harness: &mut Harness, kind: asked::Type, call: master::Call) -> Reply {
    let call = master::Call {
        r#type: Some(kind as i32),
        ..call
    };
    harness.operate(None, call)
}

fn drain(harness: &mut Harness, id: &AgentId, mark_gone: bool, seconds: i64) -> Reply {
    let drain_agent = asked::DrainAgent {
        agent_id: id.to_proto(),
        max_grace_period: Some(Duration { seconds, nanos: 0 }),
        mark_gone: Some(mark_gone),
        force_after: None,
    };
    let call = master::Call {
        drain_agent: Some(drain_agent),
        ..master::Call::default()
    };
    operate(harness, asked::Type::DrainAgent, call)
}

fn reactivate(harness: &mut Harness, id: &AgentId) -> Reply {
    let call = master::Call {
        reactivate_agent: Some(asked::ReactivateAgent {
            agent_id: id.to_proto(),
        }),
        ..master::Call::default()
    };
    operate(harness, asked::Type::ReactivateAgent, call)
}

fn mark_gone(harness: &mut Harness, id: &AgentId) -> Reply {
    let call = master::Call {
        mark_agent_gone: Some(asked::MarkAgentGone {
            agent_id: id.to_proto(),
        }),
        ..master::Call::default()
    };
    operate(harness, asked::Type::MarkAgentGone, call)
}

fn machine(hostname: &str) -> MachineId {
    MachineId {
        hostname: Some(hostname.to_owned()),
        ip: None,
    }
}

pub fn unavailability() -> Unavailability {
    Unavailability {
        start: TimeInfo { nanoseconds: 5 },
        duration: None,
    }
}

fn schedule_of(hostnames: &[&str]) -> Schedule {
    let window = Window {
        machine_ids: hostnames.iter().map(|name| machine(name)).collect(),
        unavailability: unavailability(),
    };
    let windows = if hostnames.is_empty() {
        vec![]
    } else {
        vec![window]
    };
    Schedule { windows }
}

fn schedule_call(hostnames: &[&str], replaces: Option<&[&str]>) -> master::Call {
    master::Call {
        r#type: Some(asked::Type::UpdateMaintenanceSchedule as i32),
        update_maintenance_schedule: Some(asked::UpdateMaintenanceSchedule {
            schedule: schedule_of(hostnames),
            replaces: replaces.map(schedule_of),
        }),
        ..master::Call::default()
    }
}

pub fn schedule(harness: &mut Harness, hostnames: &[&str]) -> Reply {
    harness.operate(None, schedule_call(hostnames, None))
}

/// Creates an agent, a framework and its running task `t`.
fn running(capabilities: &[Capability]) -> (Harness, AgentSessionId, Scheduler) {
    let mut harness = Harness::new();
    let agent = harness.agent_as("a", "", AGENT);
    let scheduler = harness.subscribe(FrameworkInfo {
        checkpoint: Some(true),
        ..framework_info(capabilities)
    });
    harness.pass(2);
    let offer = harness.offers(scheduler.session)[0].clone();
    let operations = vec![launch(vec![task("t", &offer, "cpus:1")])];
    harness.accept(&scheduler, &[&offer], operations);
    harness.update(agent, (&scheduler.id, "t"), TaskState::TaskRunning, UUID);
    // The rest of the agent is offered again.
    harness.pass(1_100);
    harness.take();
    (harness, agent, scheduler)
}

fn end(harness: &mut Harness, agent: AgentSessionId, scheduler: &Scheduler) {
    let uuid = "uuid-oA-16-byte2";
    harness.update(agent, (&scheduler.id, "t"), TaskState::TaskKilled, uuid);
    let call = scheduler::Call {
        acknowledge: Some(call::Acknowledge {
            agent_id: harness.only_agent().to_proto(),
            task_id: TaskId {
                value: "t".to_owned(),
            },
            uuid: uuid.as_bytes().to_vec().into(),
        }),
        ..scheduler::Call::default()
    };
    harness.call(scheduler, call::Type::Acknowledge, call);
}

/// Returns whether the agent was told to shut down.
fn is_sent_away(harness: &Harness, agent: AgentSessionId) -> bool {
    harness.messages(agent).iter().any(|message| match message {
        from_master::Message::Refused(refused) => refused.shutdown,
        _ => false,
    })
}

fn is_drained(harness: &Harness, id: &AgentId) -> bool {
    let agent = harness.registry.agent(id).unwrap();
    agent.drain.unwrap().finished
}

#[test]
fn drain_rescinds_offers_and_finishes_after_the_last_acknowledgement() {
    let (mut harness, agent, scheduler) = running(&[]);
    let id = harness.only_agent();
    assert!(matches!(
        drain(&mut harness, &id, false, -1),
        Reply::BadRequest(_)
    ));
    assert!(matches!(
        drain(&mut harness, &AgentId::from("x"), false, 1),
        Reply::BadRequest(_)
    ));
    assert_eq!(drain(&mut harness, &id, false, 1), Reply::Ok);
    let supply = harness.leader.view().supply;
    let state = supply.agents[&id].state;
    assert_eq!(state, caprock_leader::AgentState::Draining);
    assert!(harness.kinds(scheduler.session).contains(&Type::Rescind));
    let orders = harness.orders(agent);
    assert!(
        matches!(&orders[..], [Order::Drain(drain)] if !drain.config.unwrap().mark_gone()),
        "{orders:?}"
    );
    harness.take();
    harness.pass(3_000);
    assert!(harness.offers(scheduler.session).is_empty(), "no offers");
    assert!(matches!(
        reactivate(&mut harness, &id),
        Reply::BadRequest(_)
    ));
    assert!(!is_drained(&harness, &id));
    // The next leader resumes the drain and notifies the agent.
    harness.elect();
    harness.take();
    let agent = {
        let session = AgentSessionId(harness.fresh());
        harness.step(Input::AgentConnected {
            session,
            hello: Default::default(),
        });
        let attach = harness.attach("a", id.as_str(), AGENT);
        harness.receive(session, from_agent::Message::Attach(attach));
        session
    };
    let reported = harness.messages(agent).into_iter().find_map(|m| match m {
        from_master::Message::Attached(attached) => Some(attached.drain.is_some()),
        _ => None,
    });
    assert_eq!(reported, Some(true));
    let info = FrameworkInfo {
        id: Some(FrameworkId {
            value: scheduler.id,
        }),
        ..framework_info(&[])
    };
    let scheduler = harness.subscribe(info);
    end(&mut harness, agent, &scheduler);
    assert!(is_drained(&harness, &id));
    harness.pass(3_000);
    assert!(harness.offers(scheduler.session).is_empty(), "no offers");
    harness.take();
    assert_eq!(reactivate(&mut harness, &id), Reply::Ok);
    assert!(matches!(&harness.orders(agent)[..], [Order::Reactivate(_)]));
    harness.pass(10);
    assert_eq!(harness.offers(scheduler.session).len(), 1);
    assert!(matches!(
        reactivate(&mut harness, &id),
        Reply::BadRequest(_)
    ));
}

#[test]
fn drained_agent_is_marked_gone_if_requested() {
    let (mut harness, agent, scheduler) = running(&[]);
    let id = harness.only_agent();
    assert_eq!(drain(&mut harness, &id, true, 1), Reply::Ok);
    end(&mut harness, agent, &scheduler);
    let removed = harness.registry.removed_agent(&id).unwrap();
    assert_eq!(removed.removal, Removal::Gone);
    assert!(is_sent_away(&harness, agent));
}

#[test]
fn tasks_of_a_gone_agent_are_reported_as_gone() {
    for (capabilities, state, reason) in [
        (
            &[Capability::PartitionAware][..],
            TaskState::TaskGoneByOperator,
            Reason::AgentRemovedByOperator,
        ),
        (&[][..], TaskState::TaskLost, Reason::AgentRemoved),
    ] {
        let (mut harness, agent, scheduler) = running(capabilities);
        let id = harness.only_agent();
        assert_eq!(mark_gone(&mut harness, &id), Reply::Ok);
        let statuses = harness.statuses(scheduler.session);
        assert_eq!(statuses.len(), 1);
        assert_eq!((statuses[0].state(), statuses[0].reason()), (state, reason));
        assert_eq!(statuses[0].message(), "Agent has been marked gone");
        let kinds = harness.kinds(scheduler.session);
        let tail = &kinds[kinds.len() - 2..];
        assert_eq!(tail, [Type::Rescind, Type::Failure]);
        assert!(is_sent_away(&harness, agent));
        assert_eq!(
            mark_gone(&mut harness, &id),
            Reply::Ok,
            "it is gone already"
        );
        let unknown = mark_gone(&mut harness, &AgentId::from("x"));
        assert!(matches!(unknown, Reply::NotFound(_)));
    }
}

#[test]
fn successor_at_an_address_is_admitted_only_after_the_removal_of_the_previous_agent() {
    let (mut harness, agent, _) = running(&[Capability::PartitionAware]);
    let previous = harness.only_agent();
    harness.step(Input::AgentDisconnected(agent));
    let successor = |harness: &mut Harness| {
        let mut attach = harness.attach("a", "", AGENT);
        attach.registration_id = "successor".to_owned();
        harness.connect(attach);
    };
    harness.held = Some(VecDeque::new());
    successor(&mut harness);
    let (proposal, _) = harness.held.as_mut().unwrap().pop_front().unwrap();
    let result = Err(ProposalFailure::NotCommitted);
    harness.step(Input::Applied { proposal, result });
    assert_eq!(harness.held.take().unwrap().len(), 0, "nothing is admitted");

    successor(&mut harness);
    assert_eq!(harness.registry.agents().count(), 1);
    assert_ne!(harness.only_agent(), previous);
}

#[test]
fn gone_agent_is_not_offered_even_if_the_proposal_result_was_lost() {
    let (mut harness, _, scheduler) = running(&[Capability::PartitionAware]);
    let id = harness.only_agent();
    assert!(harness.leader.view().offers.size() > 0);
    harness.answers_are_lost = true;
    let reply = mark_gone(&mut harness, &id);
    assert!(matches!(reply, Reply::Unavailable(_)), "{reply:?}");
    assert_eq!(harness.leader.view().offers.size(), 0);
    let kinds = harness.kinds(scheduler.session);
    assert!(
        kinds.ends_with(&[Type::Rescind, Type::Failure]),
        "{kinds:?}"
    );
}

#[test]
fn removal_that_is_applied_after_its_result_was_lost_reports_terminal_states() {
    for state in [TaskState::TaskGoneByOperator, TaskState::TaskLost] {
        let (mut harness, agent, scheduler) = running(&[Capability::PartitionAware]);
        harness.held = Some(VecDeque::new());
        if state == TaskState::TaskLost {
            harness.receive(
                agent,
                from_agent::Message::Unregister(Unregister::default()),
            );
        } else {
            let agent_id = harness.only_agent().to_proto();
            harness.step(Input::Operator {
                request: RequestId(u64::MAX),
                principal: None,
                idempotency_key: None,
                call: Box::new(OperatorChange::MarkAgentGone(asked::MarkAgentGone {
                    agent_id,
                })),
            });
        }
        let (proposal, entry) = harness.held.take().unwrap().pop_front().unwrap();
        let result = Err(ProposalFailure::Unknown);
        harness.step(Input::Applied { proposal, result });
        let index = harness.registry.applied() + 1;
        harness.registry.apply(index, &entry).unwrap();
        harness.pass(1_100);
        let statuses = harness.statuses(scheduler.session);
        let states: Vec<TaskState> = statuses.iter().map(|status| status.state()).collect();
        assert_eq!(states, [state]);
    }
}

#[test]
fn failure_of_an_unreachable_agent_is_not_repeated_when_it_is_marked_gone() {
    let (mut harness, agent, scheduler) = running(&[Capability::PartitionAware]);
    let id = harness.only_agent();
    harness.step(Input::AgentDisconnected(agent));
    harness.pass(6 * 15_000);
    assert!(!harness.registry.agent(&id).unwrap().is_reachable());
    harness.take();
    assert_eq!(mark_gone(&mut harness, &id), Reply::Ok);
    assert_eq!(harness.kinds(scheduler.session), [Type::Update]);
    let statuses = harness.statuses(scheduler.session);
    assert_eq!(statuses[0].state(), TaskState::TaskGoneByOperator);
}

#[test]
fn frameworks_are_asked_to_leave_a_scheduled_machine() {
    let (mut harness, _, scheduler) = running(&[]);
    let id = harness.only_agent();
    assert_eq!(schedule(&mut harness, &["HOST-a"]), Reply::Ok);
    assert!(harness.kinds(scheduler.session).contains(&Type::Rescind));
    let asked = |harness: &Harness| {
        let events = harness.events(scheduler.session);
        let offers = events.iter().filter_map(|e| e.inverse_offers.as_ref());
        offers
            .flat_map(|o| o.inverse_offers.clone())
            .collect::<Vec<_>>()
    };
    let first = asked(&harness).remove(0);
    assert_eq!(first.agent_id, Some(id.to_proto()));
    assert_eq!(first.unavailability, unavailability());
    harness.pass(5_000);
    assert_eq!(asked(&harness).len(), 1, "one at a time");
    let offer = harness.offers(scheduler.session).remove(0);
    assert_eq!(offer.unavailability, Some(unavailability()));
    let call = scheduler::Call {
        accept_inverse_offers: Some(call::AcceptInverseOffers {
            inverse_offer_ids: vec![first.id],
            filters: None,
        }),
        ..scheduler::Call::default()
    };
    let reply = harness.call(&scheduler, call::Type::AcceptInverseOffers, call);
    assert_eq!(reply, Reply::Accepted);
    let view = harness.leader.view();
    let answers: Vec<Status> = view.inverse_answers.values().map(|a| a.status()).collect();
    assert_eq!(answers, [Status::Accept]);
    harness.pass(4_000);
    assert_eq!(asked(&harness).len(), 1, "it has answered");
    harness.pass(2_000);
    assert_eq!(asked(&harness).len(), 2, "and is asked again after a while");
    harness.take();
    assert_eq!(schedule(&mut harness, &[]), Reply::Ok);
    let kinds = harness.kinds(scheduler.session);
    assert!(kinds.contains(&Type::RescindInverseOffer), "{kinds:?}");
    assert!(harness.leader.view().inverse_answers.is_empty());
}

#[test]
fn conditional_update_of_the_schedule_overwrites_no_other_change() {
    let mut harness = Harness::new();
    let replace = |harness: &mut Harness, old: &[&str], new: &[&str]| {
        harness.operate(None, schedule_call(new, Some(old)))
    };
    assert_eq!(replace(&mut harness, &[], &["a"]), Reply::Ok);
    assert!(matches!(
        replace(&mut harness, &[], &["b"]),
        Reply::Conflict(_)
    ));

    // A change in flight is not in the registry yet.
    harness.held = Some([].into());
    let mut call = schedule_call(&["a", "b"], Some(&["a"]));
    let call = caprock_proto::call::OperatorChange::take_from(&mut call).unwrap();
    let request = caprock_leader::RequestId(harness.fresh());
    harness.step(Input::Operator {
        request,
        principal: None,
        idempotency_key: None,
        call: Box::new(call),
    });
    assert!(matches!(
        replace(&mut harness, &["a"], &["a", "c"]),
        Reply::Conflict(_)
    ));

    // One with an unknown outcome may not be there either, until a later entry is applied.
    harness.answers_are_lost = true;
    harness.let_go();
    (harness.held, harness.answers_are_lost) = (None, false);
    let reply = replace(&mut harness, &["a", "b"], &["c"]);
    assert!(matches!(reply, Reply::Unavailable(_)), "{reply:?}");
    harness.pass(2_000);
    assert_eq!(replace(&mut harness, &["a", "b"], &["c"]), Reply::Ok);
}

#[test]
fn agents_are_shut_down_when_their_machine_goes_down() {
    let (mut harness, agent, scheduler) = running(&[]);
    let id = harness.only_agent();
    assert_eq!(schedule(&mut harness, &["host-a"]), Reply::Ok);
    assert_eq!(drain(&mut harness, &id, false, 1), Reply::Ok);
    harness.take();
    let call = master::Call {
        start_maintenance: Some(asked::StartMaintenance {
            machines: vec![machine("host-a")],
        }),
        ..master::Call::default()
    };
    let reply = operate(&mut harness, asked::Type::StartMaintenance, call.clone());
    assert_eq!(reply, Reply::Ok);
    let statuses = harness.statuses(scheduler.session);
    assert_eq!(statuses[0].state(), TaskState::TaskLost);
    assert_eq!(
        statuses[0].message(),
        "Agent host-a removed: Operator initiated 'Machine DOWN'"
    );
    assert!(harness.registry.agent(&id).is_none());
    assert!(is_sent_away(&harness, agent));
    let again = harness.agent_as("a", "", AGENT);
    assert!(is_sent_away(&harness, again), "no agent may be there");
    assert!(matches!(
        operate(&mut harness, asked::Type::StartMaintenance, call),
        Reply::BadRequest(_)
    ));
    let call = master::Call {
        stop_maintenance: Some(asked::StopMaintenance {
            machines: vec![machine("host-a")],
        }),
        ..master::Call::default()
    };
    let reply = operate(&mut harness, asked::Type::StopMaintenance, call);
    assert_eq!(reply, Reply::Ok);
    harness.agent_as("a", "", AGENT);
    assert_eq!(harness.registry.agents().count(), 1);
}

#[test]
fn new_leader_removes_the_agents_left_on_a_machine_that_is_down() {
    let (mut harness, _, _) = running(&[]);
    let id = harness.only_agent();
    assert_eq!(schedule(&mut harness, &["host-a"]), Reply::Ok);
    let seen = harness.registry.clone();
    // The entry is committed, but its leader dies before it learns that.
    harness.answers_are_lost = true;
    let call = master::Call {
        start_maintenance: Some(asked::StartMaintenance {
            machines: vec![machine("host-a")],
        }),
        ..master::Call::default()
    };
    operate(&mut harness, asked::Type::StartMaintenance, call);
    harness.answers_are_lost = false;
    harness.step(Input::Deposed);
    harness.leader.stand_by(&seen);
    assert!(harness.registry.agent(&id).is_some());
    harness.elect();
    assert!(harness.registry.agent(&id).is_none());
}

/// Creates this many agents and returns their streams.
fn crowd(config: Config, count: usize) -> (Harness, Vec<AgentSessionId>) {
    let mut harness = Harness::with(config);
    let sessions = (0..count).map(|_| harness.agent(AGENT)).collect();
    (harness, sessions)
}

#[test]
fn agents_are_marked_unreachable_at_the_configured_rate() {
    let config = Config {
        agent_removal_rate_limit: Some("1/10mins".parse().unwrap()),
        // The test's agents do not answer pings.
        agent_ping_timeout: DurationMs(10_000_000),
        agent_reregister_timeout: DurationMs(600_000),
        ..Config::default()
    };
    let (mut harness, sessions) = crowd(config, 20);
    for session in &sessions[..2] {
        harness.step(Input::AgentDisconnected(*session));
    }
    harness.pass(600_000);
    assert_eq!(harness.unreachable_agents(), 1);
    harness.pass(599_000);
    assert_eq!(harness.unreachable_agents(), 1);
    harness.pass(1_000);
    assert_eq!(harness.unreachable_agents(), 2);
}

#[test]
fn no_agent_is_marked_unreachable_during_a_mass_loss() {
    let config = Config {
        agent_ping_timeout: DurationMs(600_000),
        agent_reregister_timeout: DurationMs(600_000),
        max_agent_ping_timeouts: 100,
        ..Config::default()
    };
    let (mut harness, sessions) = crowd(config, 5);
    for session in &sessions[..3] {
        harness.step(Input::AgentDisconnected(*session));
    }
    harness.pass(3_000_000);
    assert_eq!(harness.unreachable_agents(), 0);
    assert_eq!(harness.leader.view().mass_loss, Some(3));
    assert_eq!(harness.logged("ALARM"), 1);
    assert_eq!(harness.logged("3 of 5 agents are missing"), 1);
    // An operator marks one agent gone, which brings the rest below the threshold.
    let gone = harness.only_agent();
    assert_eq!(mark_gone(&mut harness, &gone), Reply::Ok);
    harness.pass(1_200_000);
    assert_eq!(harness.leader.view().mass_loss, None);
    assert_eq!(harness.unreachable_agents(), 2);
}

#[test]
fn mass_loss_persists_when_the_streams_of_silent_agents_break() {
    // The test's agents do not answer pings, so they become unreachable at the sixth ping.
    let (mut harness, sessions) = crowd(Config::default(), 10);
    harness.pass(80_000);
    assert_eq!(harness.leader.view().mass_loss, Some(10));
    for session in sessions {
        harness.step(Input::AgentDisconnected(session));
    }
    harness.pass(3_000_000);
    assert_eq!(harness.unreachable_agents(), 0);
    assert_eq!(harness.leader.view().mass_loss, Some(10));
}

#[test]
fn agents_missing_since_an_election_count_as_recovery_removals() {
    let (mut harness, _) = crowd(Config::default(), 2);
    harness.answers_pings = true;
    harness.elect();
    let back = harness.only_agent().to_string();
    let session = harness.agent_as("registration1", &back, AGENT);
    let count = |harness: &Harness, name: &str| harness.leader.view().metrics.get(name).copied();
    harness.pass(600_000);
    assert_eq!(harness.unreachable_agents(), 1);
    assert_eq!(count(&harness, "master/recovery_slave_removals"), Some(1.0));
    harness.step(Input::AgentDisconnected(session));
    harness.pass(600_000);
    assert_eq!(harness.unreachable_agents(), 2);
    assert_eq!(count(&harness, "master/slave_removals"), Some(2.0));
    assert_eq!(count(&harness, "master/recovery_slave_removals"), Some(1.0));
}

#[test]
fn agent_with_slow_ping_replies_stays_healthy() {
    let (mut harness, agent, _) = running(&[]);
    let interval = Config::default().agent_ping_timeout.0;
    harness.pass(interval);
    for sequence in 1..20 {
        harness.pass(interval);
        let pong = Pong {
            sequence,
            ..Pong::default()
        };
        harness.receive(agent, from_agent::Message::Pong(pong));
    }
    let known = harness.registry.agents().next().unwrap();
    assert!(known.is_reachable());
}
