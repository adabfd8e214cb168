//! Operations on resources, from ACCEPT or an operator to the agent and back.

use std::collections::VecDeque;

use caprock_leader::{AgentSessionId, Config, Input, Reply};
use caprock_model::Resources;
use caprock_proto::caprock::session::{ApplyOperation, OperationUpdate, from_agent, order::Order};
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::resource::disk_info::Persistence;
use caprock_proto::mesos::v1::resource::{
    AllocationInfo, DiskInfo, ReservationInfo, reservation_info,
};
use caprock_proto::mesos::v1::scheduler::{Call, call, event};
use caprock_proto::mesos::v1::{
    OperationId, OperationState, OperationStatus, Resource, Uuid, Volume, master, volume,
};
use prost::Message;

use crate::harness::*;

const AGENT: &str = "cpus:4;mem:1024;disk:100";

/// Creates an agent and a framework with role `eng`, with no pending effects.
fn pair() -> (Harness, AgentSessionId, Scheduler) {
    pair_in(Harness::new())
}

fn pair_with(config: Config) -> (Harness, AgentSessionId, Scheduler) {
    pair_in(Harness::with(config))
}

fn pair_in(mut harness: Harness) -> (Harness, AgentSessionId, Scheduler) {
    let agent = harness.agent(AGENT);
    let mut info = framework_info(&[Capability::MultiRole, Capability::ReservationRefinement]);
    info.roles = vec!["eng".to_owned()];
    let scheduler = harness.subscribe(info);
    harness.pass(10);
    (harness, agent, scheduler)
}

fn reserved(text: &str) -> Vec<Resource> {
    let mut protos = resources(text);
    for proto in &mut protos {
        proto.reservations = vec![ReservationInfo {
            r#type: Some(reservation_info::Type::Dynamic as i32),
            role: Some("eng".to_owned()),
            ..ReservationInfo::default()
        }];
    }
    protos
}

fn volume(size: u32, id: &str) -> Resource {
    let mut disk = reserved(&format!("disk:{size}")).remove(0);
    disk.disk = Some(DiskInfo {
        persistence: Some(Persistence {
            id: id.to_owned(),
            principal: None,
        }),
        volume: Some(Volume {
            mode: volume::Mode::Rw as i32,
            container_path: "data".to_owned(),
            ..Volume::default()
        }),
        ..DiskInfo::default()
    });
    disk
}

fn of(kind: operation::Type, id: &str) -> Operation {
    let id = (!id.is_empty()).then(|| OperationId {
        value: id.to_owned(),
    });
    Operation {
        r#type: Some(kind as i32),
        id,
        ..Operation::default()
    }
}

fn reserve(text: &str, id: &str) -> Operation {
    Operation {
        reserve: Some(operation::Reserve {
            source: Vec::new(),
            resources: reserved(text),
        }),
        ..of(operation::Type::Reserve, id)
    }
}

fn create(volume: Resource, id: &str) -> Operation {
    let volumes = vec![volume];
    Operation {
        create: Some(operation::Create { volumes }),
        ..of(operation::Type::Create, id)
    }
}

fn applied(harness: &Harness, agent: AgentSessionId) -> Vec<ApplyOperation> {
    let orders = harness.orders(agent).into_iter();
    orders
        .filter_map(|order| match order {
            Order::ApplyOperation(order) => Some(order),
            _ => None,
        })
        .collect()
}

/// Makes the agent report that it has applied an operation.
fn report(harness: &mut Harness, agent: AgentSessionId, order: &ApplyOperation) {
    report_as(harness, agent, order, OperationState::OperationFinished);
}

fn report_as(
    harness: &mut Harness,
    agent: AgentSessionId,
    order: &ApplyOperation,
    state: OperationState,
) {
    let status = OperationStatus {
        operation_id: order.operation.as_ref().and_then(|info| info.id.clone()),
        state: state as i32,
        uuid: Some(Uuid {
            value: "0123456789abcdef".into(),
        }),
        ..OperationStatus::default()
    };
    let update = OperationUpdate {
        framework_id: order.framework_id.clone(),
        status: Some(status.clone()),
        latest_status: Some(status),
        operation_uuid: order.operation_uuid.clone(),
    };
    harness.receive(agent, from_agent::Message::OperationUpdate(update));
}

/// Counts the operations of a type that terminated in this state.
fn ended(harness: &Harness, kind: operation::Type, state: OperationState) -> u64 {
    let ends = harness.leader.view().operation_ends;
    ends.get(&(kind, state)).copied().unwrap_or(0)
}

fn pending_status(harness: &Harness, scheduler: &Scheduler) -> Vec<OperationStatus> {
    let events = harness.events(scheduler.session);
    let updates = events
        .iter()
        .filter_map(|event| event.update_operation_status.as_ref());
    updates.map(|update| update.status.clone()).collect()
}

fn pending(harness: &Harness) -> usize {
    let agents = harness.registry.agents();
    agents.map(|agent| agent.operations.size()).sum()
}

fn total(harness: &Harness) -> Resources {
    harness.registry.agents().next().unwrap().total.clone()
}

/// Sends an operator's RESERVE_RESOURCES call.
fn operator_reserve(harness: &mut Harness, text: &str) -> Reply {
    operator_reserve_once(harness, text, None)
}

/// Sends RESERVE_RESOURCES with an idempotency key.
fn operator_reserve_once(harness: &mut Harness, text: &str, key: Option<&str>) -> Reply {
    let agent_id = harness.only_agent().to_proto();
    let call = master::Call {
        r#type: Some(master::call::Type::ReserveResources as i32),
        reserve_resources: Some(master::call::ReserveResources {
            agent_id,
            source: Vec::new(),
            resources: reserved(text),
        }),
        ..master::Call::default()
    };
    harness.operate(key, call)
}

#[test]
fn all_steps_of_an_accept_are_one_entry_and_reach_the_agent_in_order() {
    let (mut harness, agent, scheduler) = pair();
    let offer = harness.offers(scheduler.session).remove(0);
    let before = harness.registry.applied();
    let mut task = task("t1", &offer, "cpus:1;mem:32");
    task.resources.push(volume(40, "v"));
    let operations = vec![
        reserve("disk:50", ""),
        create(volume(40, "v"), ""),
        launch(vec![task]),
    ];
    let reply = harness.accept(&scheduler, &[&offer], operations);
    assert_eq!(reply, Reply::Accepted);
    assert_eq!(harness.registry.applied(), before + 1);
    let kinds: Vec<&str> = harness
        .orders(agent)
        .iter()
        .map(|order| match order {
            Order::ApplyOperation(order) => {
                let info = order.operation.as_ref().unwrap();
                info.r#type().as_str_name()
            }
            Order::Launch(_) => "LAUNCH",
            _ => "other",
        })
        .collect();
    assert_eq!(kinds, ["RESERVE", "CREATE", "LAUNCH"]);
    harness.take();
    harness.pass(10);
    let next = harness.offers(scheduler.session).remove(0);
    let left = Resources::from_protos(&next.resources)
        .unwrap()
        .unallocated();
    assert_eq!(left.reserved_to("eng").disk().to_f64(), 10.0);
    assert_eq!(left.unreserved().disk().to_f64(), 50.0);
}

#[test]
fn operation_result_is_resent_until_acknowledged() {
    let (mut harness, agent, scheduler) = pair();
    let offer = harness.offers(scheduler.session).remove(0);
    harness.accept(&scheduler, &[&offer], vec![reserve("cpus:1", "op")]);
    let order = applied(&harness, agent).remove(0);
    for _ in 0..2 {
        harness.take();
        report(&mut harness, agent, &order);
        let reported = pending_status(&harness, &scheduler).remove(0);
        assert_eq!(reported.state(), OperationState::OperationFinished);
        assert!(reported.agent_id.is_some() && reported.uuid.is_some());
        assert_eq!(
            ended(&harness, operation::Type::Reserve, reported.state()),
            1
        );
    }
    let acknowledge = |uuid: &'static str| Call {
        acknowledge_operation_status: Some(call::AcknowledgeOperationStatus {
            agent_id: Some(offer.agent_id.clone()),
            uuid: uuid.into(),
            operation_id: OperationId {
                value: "op".to_owned(),
            },
            ..call::AcknowledgeOperationStatus::default()
        }),
        ..Call::default()
    };
    let kind = call::Type::AcknowledgeOperationStatus;
    assert_eq!(
        harness.call(&scheduler, kind, acknowledge("fedcba9876543210")),
        Reply::Accepted
    );
    assert_eq!(pending(&harness), 1);
    assert_eq!(
        harness.call(&scheduler, kind, acknowledge("0123456789abcdef")),
        Reply::Accepted
    );
    assert_eq!(pending(&harness), 0);
    let orders = harness.orders(agent);
    assert!(matches!(
        orders.last(),
        Some(Order::AcknowledgeOperation(_))
    ));
    // The agent missed the acknowledgement, so it is resent. The framework is not notified again.
    harness.take();
    report(&mut harness, agent, &order);
    assert!(pending_status(&harness, &scheduler).is_empty());
    assert_eq!(harness.orders(agent).len(), 1);
}

#[test]
fn operation_without_an_id_needs_no_acknowledgement() {
    let (mut harness, agent, scheduler) = pair();
    let offer = harness.offers(scheduler.session).remove(0);
    harness.accept(&scheduler, &[&offer], vec![reserve("cpus:1", "")]);
    let order = applied(&harness, agent).remove(0);
    report(&mut harness, agent, &order);
    assert!(pending_status(&harness, &scheduler).is_empty());
    assert_eq!(pending(&harness), 0);
    let finished = OperationState::OperationFinished;
    assert_eq!(ended(&harness, operation::Type::Reserve, finished), 1);
    let orders = harness.orders(agent);
    assert!(matches!(
        orders.last(),
        Some(Order::AcknowledgeOperation(_))
    ));
}

#[test]
fn failed_operation_is_skipped_and_reported_if_it_has_an_id() {
    let (mut harness, agent, scheduler) = pair();
    let offer = harness.offers(scheduler.session).remove(0);
    let mut foreign = reserve("cpus:1", "foreign");
    let resource = &mut foreign.reserve.as_mut().unwrap().resources[0];
    resource.reservations[0].role = Some("ops".to_owned());
    resource.allocation_info = Some(AllocationInfo {
        role: Some("ops".to_owned()),
    });
    let operations = vec![
        reserve("cpus:99", "large"),
        reserve("cpus:99", ""),
        foreign,
        create(volume(40, "v"), "bare"),
        reserve("cpus:1", "good"),
    ];
    harness.accept(&scheduler, &[&offer], operations);
    let failed = pending_status(&harness, &scheduler);
    let ids: Vec<&str> = failed
        .iter()
        .map(|status| status.operation_id.as_ref().unwrap().value.as_str())
        .collect();
    assert_eq!(ids, ["large", "foreign", "bare"]);
    for status in &failed {
        assert_eq!(status.state(), OperationState::OperationError);
        assert!(status.uuid.is_none() && status.agent_id.is_none());
    }
    let error = OperationState::OperationError;
    assert_eq!(ended(&harness, operation::Type::Reserve, error), 2);
    assert_eq!(ended(&harness, operation::Type::Create, error), 1);
    assert!(failed[0].message().contains("does not contain"));
    assert!(failed[1].message().contains("only has roles '{ eng }'"));
    assert_eq!(applied(&harness, agent).len(), 1);
    assert_eq!(total(&harness).reserved_to("eng").cpus().to_f64(), 1.0);
}

#[test]
fn operation_on_a_disconnected_agent_is_reported_as_failed() {
    let (mut harness, agent, scheduler) = pair();
    let offer = harness.offers(scheduler.session).remove(0);
    harness.step(Input::AgentDisconnected(agent));
    harness.accept(&scheduler, &[&offer], vec![reserve("cpus:1", "op")]);
    let statuses = pending_status(&harness, &scheduler);
    let states = Vec::from_iter(statuses.iter().map(OperationStatus::state));
    assert_eq!(states, [OperationState::OperationError]);
    assert_eq!(pending(&harness), 0);
}

#[test]
fn agent_is_withheld_until_a_failed_operation_is_rolled_back() {
    let (mut harness, agent, scheduler) = pair();
    let is_shown_as_offerable = |harness: &Harness| {
        let view = harness.leader.cluster_view(&harness.registry, harness.now);
        let agents = &view.as_ref().unwrap().agents;
        agents[&harness.only_agent()].condition.may_be_offered()
    };
    let offered_reservations = |harness: &Harness| {
        let offers = harness.offers(scheduler.session).into_iter();
        let offered = offers.map(|offer| Resources::from_protos(&offer.resources).unwrap());
        Vec::from_iter(offered.map(|it| it.unallocated().reserved_to("eng").cpus().to_f64()))
    };
    let offer = harness.offers(scheduler.session).remove(0);
    harness.take();
    harness.accept(&scheduler, &[&offer], vec![reserve("cpus:1", "op")]);
    let order = applied(&harness, agent).remove(0);
    harness.pass(1_000);
    assert_eq!(offered_reservations(&harness), [1.0]);

    harness.take();
    harness.held = Some(VecDeque::new());
    report_as(&mut harness, agent, &order, OperationState::OperationFailed);
    harness.pass(1_000);
    assert_eq!(harness.kinds(scheduler.session), [event::Type::Rescind]);
    assert!(!is_shown_as_offerable(&harness));

    harness.let_go();
    harness.pass(1_000);
    assert!(is_shown_as_offerable(&harness));
    assert_eq!(offered_reservations(&harness), [0.0]);
}

#[test]
fn operator_calls_rescind_conflicting_offers() {
    let (mut harness, agent, scheduler) = pair();
    let offer = harness.offers(scheduler.session).remove(0);
    harness.take();
    let reply = operator_reserve(&mut harness, "cpus:5");
    assert!(matches!(reply, Reply::Conflict(_)), "{reply:?}");
    assert!(harness.kinds(scheduler.session).is_empty(), "for nothing");
    assert_eq!(operator_reserve(&mut harness, "cpus:3"), Reply::Accepted);
    assert_eq!(harness.kinds(scheduler.session), [event::Type::Rescind]);
    assert_eq!(applied(&harness, agent).len(), 1);
    let reply = operator_reserve(&mut harness, "");
    assert!(matches!(reply, Reply::BadRequest(_)), "{reply:?}");
    // The offered resources no longer exist.
    harness.take();
    let task = task("t1", &offer, "cpus:4;mem:32");
    harness.accept(&scheduler, &[&offer], vec![launch(vec![task])]);
    assert!(harness.orders(agent).is_empty());
}

#[test]
fn next_leader_resends_pending_operations() {
    let (mut harness, agent, scheduler) = pair();
    let offer = harness.offers(scheduler.session).remove(0);
    let operations = vec![reserve("cpus:1", "one"), reserve("mem:64", "two")];
    harness.accept(&scheduler, &[&offer], operations);
    let orders = applied(&harness, agent);
    report(&mut harness, agent, &orders[0]);
    harness.elect();
    harness.take();
    let id = harness.only_agent().to_string();
    let registration = harness
        .registry
        .agents()
        .next()
        .unwrap()
        .registration_id
        .clone();
    let session = harness.agent_as(&registration, &id, AGENT);
    let repeated = applied(&harness, session);
    assert_eq!(repeated, orders[1..]);
    let mut info = framework_info(&[Capability::MultiRole, Capability::ReservationRefinement]);
    info.roles = vec!["eng".to_owned()];
    info.id = Some(caprock_proto::mesos::v1::FrameworkId {
        value: scheduler.id,
    });
    let scheduler = harness.subscribe(info);
    harness.take();
    let reconcile = Call {
        reconcile_operations: Some(call::ReconcileOperations::default()),
        ..Call::default()
    };
    harness.call(&scheduler, call::Type::ReconcileOperations, reconcile);
    let states: Vec<OperationState> = pending_status(&harness, &scheduler)
        .iter()
        .map(OperationStatus::state)
        .collect();
    let expected = [
        OperationState::OperationFinished,
        OperationState::OperationPending,
    ];
    assert_eq!(states, expected);
}

/// RESERVE_RESOURCES takes free resources, so applying it twice would reserve twice as much.
#[test]
fn retried_operator_call_is_applied_once() {
    let (mut harness, _, _) = pair();
    let reserved_cpus = |harness: &Harness| total(harness).reserved_to("eng").cpus().to_f64();
    let once = |harness: &mut Harness| operator_reserve_once(harness, "cpus:1", Some("k1"));
    assert_eq!(once(&mut harness), Reply::Accepted);
    assert_eq!(reserved_cpus(&harness), 1.0);
    assert_eq!(once(&mut harness), Reply::Accepted);
    assert_eq!(reserved_cpus(&harness), 1.0);
    // The next leader finds the call in the log.
    harness.elect();
    assert_eq!(once(&mut harness), Reply::Accepted);
    assert_eq!(reserved_cpus(&harness), 1.0);
    let other = operator_reserve_once(&mut harness, "cpus:1", Some("k2"));
    assert_eq!(other, Reply::Accepted);
    assert_eq!(reserved_cpus(&harness), 2.0);
}

#[test]
fn operator_call_with_a_lost_result_is_logged_once() {
    let (mut harness, _, _) = pair();
    let reserved_cpus = |harness: &Harness| total(harness).reserved_to("eng").cpus().to_f64();
    harness.answers_are_lost = true;
    let lost = operator_reserve_once(&mut harness, "cpus:1", Some("k1"));
    assert!(matches!(lost, Reply::Unavailable(_)), "{lost:?}");
    harness.answers_are_lost = false;
    let again = operator_reserve_once(&mut harness, "cpus:1", Some("k1"));
    assert_eq!(again, Reply::Accepted);
    assert_eq!(reserved_cpus(&harness), 1.0);
    // A rejection is also replayed.
    let too_much = operator_reserve_once(&mut harness, "cpus:1000", Some("k3"));
    assert!(matches!(too_much, Reply::Conflict(_)), "{too_much:?}");
}

#[test]
fn reservations_and_volumes_are_limited_in_size() {
    let long_id = "o".repeat(250);
    for large in [
        reserve("cpus:1", &long_id),
        create(volume(40, "v"), &long_id),
    ] {
        for excess in [0, 1] {
            let mut config = Config::default();
            config.sizes.info = large.encoded_len() - excess;
            let (mut harness, agent, scheduler) = pair_with(config);
            let offer = harness.offers(scheduler.session).remove(0);
            harness.accept(
                &scheduler,
                &[&offer],
                vec![reserve("disk:50", ""), large.clone()],
            );
            assert_eq!(applied(&harness, agent).len(), 2 - excess);
            let failed = pending_status(&harness, &scheduler);
            assert_eq!(failed.len(), excess);
            for status in failed {
                assert_eq!(status.state(), OperationState::OperationError);
                assert!(status.message().contains("--max-info-size"), "{status:?}");
            }
        }
    }
}

#[test]
fn reservation_of_an_operator_is_limited_in_size() {
    let mut resources = reserved("cpus:1");
    resources[0].reservations[0].principal = Some("p".repeat(1_000));
    let payload = |harness: &Harness| master::call::ReserveResources {
        agent_id: harness.only_agent().to_proto(),
        source: Vec::new(),
        resources: resources.clone(),
    };
    let size = payload(&pair().0).encoded_len();
    for limit in [size, size - 1] {
        let mut config = Config::default();
        config.sizes.info = limit;
        let (mut harness, ..) = pair_with(config);
        let call = master::Call {
            r#type: Some(master::call::Type::ReserveResources as i32),
            reserve_resources: Some(payload(&harness)),
            ..master::Call::default()
        };
        match harness.operate(None, call) {
            Reply::BadRequest(text) if limit < size => assert!(text.contains("--max-info-size")),
            reply => assert_eq!((reply, limit), (Reply::Accepted, size)),
        }
    }
}

#[test]
fn reservations_are_refused_at_the_quota_of_the_state() {
    let used = pair().0.registry.state_bytes();
    for (quota, is_refused) in [(4 * used, false), (used, true)] {
        let mut config = Config::default();
        config.sizes.state = quota;
        let (mut harness, _, scheduler) = pair_with(config);
        let offer = harness.offers(scheduler.session).remove(0);
        harness.accept(&scheduler, &[&offer], vec![reserve("cpus:1", "op")]);
        let failed = pending_status(&harness, &scheduler);
        let names_quota = |it: &OperationStatus| it.message().contains("--max-state-size");
        assert_eq!(failed.iter().any(names_quota), is_refused, "{failed:?}");
        let reply = operator_reserve(&mut harness, "cpus:1");
        assert_eq!(matches!(reply, Reply::Conflict(_)), is_refused, "{reply:?}");
    }
}
