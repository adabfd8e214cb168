//! Tests for calls that gateways queue across a failover or retry.

use std::collections::VecDeque;

use caprock_leader::{
    AgentSessionId, Caller, Effect, Effects, Input, ProposalFailure, Reply, RequestId,
};
use caprock_model::Millis;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::session::order::Order;
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::scheduler::{Call, call, event::Type};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{Filters, FrameworkId, FrameworkInfo, Offer, TaskState};
use caprock_registry::KEY_REUSED;

use crate::harness::{Harness, Scheduler, framework_info, launch, task};

const AGENT: &str = "cpus:4;mem:1024";
const SMALL: &str = "cpus:1;mem:64";
const PARTITION_AWARE: &[Capability] = &[Capability::PartitionAware];

/// A cluster in which a framework received an offer before the leader changed.
struct Failover {
    harness: Harness,
    agent_id: String,
    scheduler: Scheduler,
    offer: Offer,
}

impl Failover {
    fn offered() -> Self {
        let mut harness = Harness::new();
        harness.agent_as("r1", "", AGENT);
        let scheduler = harness.subscribe(framework_info(PARTITION_AWARE));
        harness.pass(2);
        let offer = harness.offers(scheduler.session).remove(0);
        let agent_id = offer.agent_id.value.clone();
        harness.take();
        Self {
            harness,
            agent_id,
            scheduler,
            offer,
        }
    }

    fn elect(&mut self) {
        self.harness.elect();
        self.subscribe_again();
    }

    fn subscribe_again(&mut self) {
        let mut info = framework_info(PARTITION_AWARE);
        info.id = Some(FrameworkId {
            value: self.scheduler.id.clone(),
        });
        self.scheduler = self.harness.subscribe(info);
        self.harness.take();
    }

    fn attach(&mut self) -> AgentSessionId {
        let id = self.agent_id.clone();
        self.harness.agent_as("r1", &id, AGENT)
    }

    fn accept(&mut self, key: &str, vouched: bool, operations: Vec<Operation>) -> Reply {
        let (caller, call) = self.call(key, vouched, operations);
        let scheduler = self.scheduler.clone();
        self.harness
            .call_as(&scheduler, caller, call::Type::Accept, call)
    }

    /// Sends an ACCEPT without waiting for its reply.
    fn send(&mut self, key: &str, operations: Vec<Operation>) -> RequestId {
        let (caller, mut call) = self.call(key, false, operations);
        call.r#type = Some(call::Type::Accept.into());
        call.framework_id = Some(self.scheduler.id.as_str().into());
        self.harness.send_call(caller, call)
    }

    fn call(&self, key: &str, vouched: bool, operations: Vec<Operation>) -> (Caller, Call) {
        let caller = Caller {
            stream_id: Some(format!("s{}", self.scheduler.session.0)),
            idempotency_key: Some(key.to_owned()),
            previous_offers: vouched.then(|| self.offer.clone()).into_iter().collect(),
            ..Caller::default()
        };
        let accept = call::Accept {
            offer_ids: vec![self.offer.id.clone()],
            operations,
            filters: Some(Filters {
                refuse_seconds: Some(0.0),
            }),
        };
        let call = Call {
            accept: Some(accept),
            ..Call::default()
        };
        (caller, call)
    }

    fn launch(&self, tasks: &[(&str, &str)]) -> Operation {
        let tasks = tasks
            .iter()
            .map(|(id, wanted)| task(id, &self.offer, wanted));
        launch(tasks.collect())
    }

    fn tasks(&self) -> Vec<String> {
        let framework = self
            .harness
            .registry
            .framework(&self.scheduler.id.as_str().into());
        let tasks = framework
            .into_iter()
            .flat_map(|framework| framework.tasks.keys());
        tasks.map(ToString::to_string).collect()
    }

    fn ends(&self) -> Vec<(String, TaskState, Reason)> {
        let statuses = self.harness.statuses(self.scheduler.session);
        let ends = statuses.iter();
        ends.map(|s| (s.task_id.value.clone(), s.state(), s.reason()))
            .collect()
    }
}

fn launched(orders: &[Order]) -> Vec<String> {
    let launches = orders.iter().filter_map(|order| match order {
        Order::Launch(launch) => launch.task.as_ref(),
        _ => None,
    });
    launches.map(|task| task.task_id.value.clone()).collect()
}

#[test]
fn retried_call_is_applied_once() {
    let mut failover = Failover::offered();
    let operation = failover.launch(&[("t1", SMALL), ("huge", "cpus:99")]);
    let reply = failover.accept("k", false, vec![operation.clone()]);
    assert_eq!(reply, Reply::Accepted);
    let error = ("huge".to_owned(), TaskState::TaskError, Reason::TaskInvalid);
    assert_eq!(failover.ends(), std::slice::from_ref(&error));
    failover.harness.take();
    // Retry first with the same leader, then with a new one that knows the call from the log.
    for vouched in [false, true] {
        let reply = failover.accept("k", vouched, vec![operation.clone()]);
        assert_eq!(reply, Reply::Accepted);
        assert_eq!(failover.tasks(), ["t1"]);
        let reported_again = Vec::from_iter(vouched.then(|| error.clone()));
        assert_eq!(failover.ends(), reported_again);
        failover.elect();
        let agent = failover.attach();
        assert_eq!(launched(&failover.harness.orders(agent)), ["t1"]);
        failover.harness.take();
    }
}

#[test]
fn applied_call_is_not_rejected_after_its_stream_closes() {
    let mut failover = Failover::offered();
    let operation = failover.launch(&[("t1", SMALL)]);
    let (caller, again) = failover.call("k", false, vec![operation.clone()]);
    assert_eq!(
        failover.accept("k", false, vec![operation]),
        Reply::Accepted
    );
    // The response is lost, and the scheduler resubscribes.
    failover.subscribe_again();
    let scheduler = failover.scheduler.clone();
    let mut repeat = |caller| {
        let (kind, call) = (call::Type::Accept, again.clone());
        failover.harness.call_as(&scheduler, caller, kind, call)
    };
    assert_eq!(repeat(caller.clone()), Reply::Accepted);
    let unheard_of = Caller {
        idempotency_key: Some("other".to_owned()),
        ..caller
    };
    assert!(matches!(repeat(unheard_of), Reply::BadRequest(_)));
    assert_eq!(failover.tasks(), ["t1"]);
}

#[test]
fn different_accept_with_the_same_key_is_rejected() {
    let mut failover = Failover::offered();
    let first = vec![failover.launch(&[("t1", SMALL)])];
    let other = vec![failover.launch(&[("t2", SMALL)])];
    let reused = Reply::Conflict(KEY_REUSED.to_owned());
    failover.harness.held = Some(VecDeque::new());
    failover.send("k", first.clone());
    assert_eq!(failover.accept("k", false, other.clone()), reused);
    failover.harness.let_go();
    failover.harness.held = None;
    assert_eq!(failover.accept("k", false, other.clone()), reused);
    failover.elect();
    assert_eq!(failover.accept("k", true, other), reused);
    assert_eq!(failover.accept("k", true, first), Reply::Accepted);
    assert_eq!(failover.tasks(), ["t1"]);
}

#[test]
fn idempotency_keys_are_scoped_to_the_framework() {
    let mut failover = Failover::offered();
    let operation = failover.launch(&[("t1", SMALL)]);
    failover.accept("k", false, vec![operation]);
    failover.scheduler = failover.harness.subscribe(framework_info(PARTITION_AWARE));
    failover.harness.take();
    failover.harness.pass(1_000);
    failover.offer = failover
        .harness
        .offers(failover.scheduler.session)
        .remove(0);
    let operation = failover.launch(&[("t2", SMALL)]);
    assert_eq!(
        failover.accept("k", false, vec![operation]),
        Reply::Accepted
    );
    assert_eq!(failover.tasks(), ["t2"]);
}

#[test]
fn retry_applies_the_missing_part_of_a_call() {
    let mut failover = Failover::offered();
    let first = failover.launch(&[("t1", SMALL)]);
    let second = failover.launch(&[("t2", SMALL)]);
    let operations = vec![first, Operation::default(), second];
    // Only the first of two entries got into the log before the leader died.
    failover.harness.held = Some(VecDeque::new());
    failover.send("k", operations.clone());
    failover.harness.let_go();
    assert_eq!(failover.harness.held.take().map(|held| held.len()), Some(1));
    failover.elect();
    failover.attach();
    failover.harness.take();
    assert_eq!(failover.accept("k", true, operations), Reply::Accepted);
    assert_eq!(failover.tasks(), ["t1", "t2"]);
    assert_eq!(failover.ends(), []);
}

#[test]
fn queued_accept_uses_offers_of_the_previous_leader() {
    let mut failover = Failover::offered();
    failover.elect();
    // The agent has not reattached yet. It receives the order when it does.
    let operation = failover.launch(&[("t1", SMALL)]);
    assert_eq!(failover.accept("k", true, vec![operation]), Reply::Accepted);
    assert_eq!(failover.ends(), []);
    let agent = failover.attach();
    assert_eq!(launched(&failover.harness.orders(agent)), ["t1"]);
    assert_eq!(failover.tasks(), ["t1"]);
}

#[test]
fn previous_offers_are_invalid_without_a_gateway() {
    let mut failover = Failover::offered();
    failover.elect();
    failover.attach();
    let operation = failover.launch(&[("t1", SMALL)]);
    assert_eq!(
        failover.accept("k", false, vec![operation]),
        Reply::Accepted
    );
    let dropped = (
        "t1".to_owned(),
        TaskState::TaskDropped,
        Reason::InvalidOffers,
    );
    assert_eq!(failover.ends(), [dropped]);
    assert!(failover.tasks().is_empty());
}

#[test]
fn gateway_cannot_vouch_for_current_or_foreign_offers() {
    let mut failover = Failover::offered();
    let dropped = (
        "t1".to_owned(),
        TaskState::TaskDropped,
        Reason::InvalidOffers,
    );
    let decline = Call {
        decline: Some(call::Decline {
            offer_ids: vec![failover.offer.id.clone()],
            ..call::Decline::default()
        }),
        ..Call::default()
    };
    let scheduler = failover.scheduler.clone();
    failover
        .harness
        .call(&scheduler, call::Type::Decline, decline);
    let operation = failover.launch(&[("t1", SMALL)]);
    failover.accept("k1", true, vec![operation.clone()]);
    assert_eq!(failover.ends(), std::slice::from_ref(&dropped));
    failover.elect();
    failover.attach();
    failover.harness.take();
    let own = failover.offer.clone();
    failover.offer.framework_id.value = "other".to_owned();
    failover.accept("k2", true, vec![operation.clone()]);
    assert_eq!(failover.ends(), std::slice::from_ref(&dropped));
    failover.harness.take();
    failover.offer = own;
    let info = caprock_proto::mesos::v1::resource::AllocationInfo {
        role: Some("foreign".to_owned()),
    };
    failover.offer.allocation_info = Some(info);
    failover.accept("k3", true, vec![operation]);
    assert_eq!(failover.ends(), [dropped]);
    assert!(failover.tasks().is_empty());
}

#[test]
fn offer_survives_a_resumed_stream_but_not_a_new_scheduler() {
    for (resumes, is_closed) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut failover = Failover::offered();
        let subscribe = |failover: &mut Failover, key: &str, resumes| {
            let caller = Caller {
                idempotency_key: Some(key.to_owned()),
                through_gateway: true,
                resumes,
                ..Caller::default()
            };
            let mut subscribe = call::Subscribe {
                framework_info: framework_info(PARTITION_AWARE),
                ..call::Subscribe::default()
            };
            subscribe.framework_info.id = Some(failover.offer.framework_id.clone());
            failover.scheduler = failover.harness.subscribe_by(caller, subscribe);
            failover.harness.pass(2);
        };
        subscribe(&mut failover, "first", false);
        let session = failover.scheduler.session;
        failover.offer = failover.harness.offers(session).remove(0);
        if is_closed {
            failover.harness.step(Input::SessionClosed(session));
        }
        let key = if resumes { "first" } else { "second" };
        subscribe(&mut failover, key, resumes);
        failover.harness.take();
        let operation = failover.launch(&[("t1", SMALL)]);
        assert_eq!(failover.accept("k", true, vec![operation]), Reply::Accepted);
        let case = format!("resumes: {resumes}, closed: {is_closed}");
        assert_eq!(failover.tasks().len(), usize::from(resumes), "{case}");
        assert_eq!(failover.ends().len(), usize::from(!resumes), "{case}");
    }
}

#[test]
fn queued_call_takes_precedence_over_new_offers() {
    let mut failover = Failover::offered();
    failover.elect();
    failover.attach();
    failover.harness.pass(2);
    let fresh = failover
        .harness
        .offers(failover.scheduler.session)
        .remove(0);
    assert_ne!(fresh.id, failover.offer.id);
    let operation = failover.launch(&[("t1", SMALL)]);
    assert_eq!(failover.accept("k", true, vec![operation]), Reply::Accepted);
    assert_eq!(failover.tasks(), ["t1"]);
    // The framework may use the remainder of the new offer.
    failover.offer = fresh;
    let operation = failover.launch(&[("t2", "cpus:3;mem:64"), ("t3", SMALL)]);
    assert_eq!(
        failover.accept("k2", false, vec![operation]),
        Reply::Accepted
    );
    assert_eq!(failover.tasks(), ["t1", "t2"]);
    let dropped = (
        "t3".to_owned(),
        TaskState::TaskDropped,
        Reason::InvalidOffers,
    );
    assert_eq!(failover.ends(), [dropped], "only t3 is reported as dropped");
}

/// Regression test: a framework that accepted such an offer anyway was told that its task could
/// never run.
#[test]
fn shrunk_offer_is_rescinded_soon() {
    let mut failover = Failover::offered();
    failover.elect();
    failover.attach();
    failover.harness.pass(2);
    let fresh = failover
        .harness
        .offers(failover.scheduler.session)
        .remove(0);
    let operation = failover.launch(&[("t1", SMALL)]);
    failover.accept("k", true, vec![operation]);
    let session = failover.scheduler.session;
    assert!(!failover.harness.kinds(session).contains(&Type::Rescind));
    failover.harness.take();
    failover.harness.pass(1_010);
    assert_eq!(failover.harness.kinds(session)[0], Type::Rescind);
    let offers = failover.harness.offers(session);
    let cpus = offers[0]
        .resources
        .iter()
        .find(|r| r.name == "cpus")
        .unwrap();
    assert_eq!(cpus.scalar.unwrap().value, 3.0);
    failover.harness.take();
    failover.offer = fresh;
    let crossing = failover.launch(&[("t2", "cpus:4;mem:64")]);
    failover.accept("k2", false, vec![crossing]);
    let dropped = (TaskState::TaskDropped, Reason::InvalidOffers);
    assert_eq!(failover.ends(), [("t2".to_owned(), dropped.0, dropped.1)]);
}

#[test]
fn queued_call_rescinds_the_offer_of_another_framework() {
    let mut failover = Failover::offered();
    failover.harness.elect();
    let other = failover.harness.subscribe(framework_info(&[]));
    failover.attach();
    failover.harness.pass(2);
    let fresh = failover.harness.offers(other.session).remove(0);
    failover.subscribe_again();
    let operation = failover.launch(&[("t1", SMALL)]);
    assert_eq!(failover.accept("k", true, vec![operation]), Reply::Accepted);
    assert_eq!(failover.tasks(), ["t1"]);
    assert_eq!(failover.harness.kinds(other.session), [Type::Rescind]);
    // A call that crosses the RESCIND still gets what is free.
    let crossing = launch(vec![task("t2", &fresh, "cpus:3;mem:64")]);
    failover.harness.accept(&other, &[&fresh], vec![crossing]);
    assert_eq!(failover.harness.statuses(other.session), []);
}

#[test]
fn queued_call_cannot_use_resources_that_were_taken_meanwhile() {
    let mut failover = Failover::offered();
    let old = failover.offer.clone();
    failover.elect();
    failover.attach();
    failover.harness.pass(2);
    failover.offer = failover
        .harness
        .offers(failover.scheduler.session)
        .remove(0);
    let operation = failover.launch(&[("t1", "cpus:3.5;mem:64")]);
    failover.accept("k1", false, vec![operation]);
    failover.harness.take();
    failover.offer = old;
    let operation = failover.launch(&[("t2", SMALL), ("t3", "cpus:0.5;mem:64")]);
    assert_eq!(
        failover.accept("k2", true, vec![operation]),
        Reply::Accepted
    );
    let dropped = (
        "t2".to_owned(),
        TaskState::TaskDropped,
        Reason::InvalidOffers,
    );
    assert_eq!(failover.ends(), [dropped]);
    assert_eq!(failover.tasks(), ["t1", "t3"]);
}

#[test]
fn calls_for_another_term_are_refused() {
    let mut failover = Failover::offered();
    let caller = |term: u64, scheduler: &Scheduler| Caller {
        stream_id: Some(format!("s{}", scheduler.session.0)),
        term: Some(term),
        ..Caller::default()
    };
    let scheduler = failover.scheduler.clone();
    let mut revive = |term: u64| {
        let caller = caller(term, &scheduler);
        let harness = &mut failover.harness;
        harness.call_as(&scheduler, caller, call::Type::Revive, Call::default())
    };
    assert_eq!(revive(1), Reply::Accepted);
    assert!(matches!(revive(0), Reply::Unavailable(_)));
    assert!(matches!(revive(2), Reply::Unavailable(_)));
}

#[test]
fn retried_subscription_creates_one_framework() {
    let mut harness = Harness::new();
    let mut ids = Vec::new();
    for number in 0..2u64 {
        if number == 1 {
            harness.elect();
        }
        let (session, request) = (harness.fresh(), harness.fresh());
        harness.step(Input::Subscribe {
            request: RequestId(request),
            caller: Caller {
                idempotency_key: Some("key".to_owned()),
                ..Caller::default()
            },
            session: caprock_leader::SessionId(session),
            stream_id: format!("s{session}"),
            framework_id: None,
            subscribe: call::Subscribe {
                framework_info: framework_info(&[]),
                ..call::Subscribe::default()
            },
        });
        let events = harness.events(caprock_leader::SessionId(session));
        ids.push(events[0].subscribed.clone().unwrap().framework_id.value);
    }
    assert_eq!(ids, ["m1-0000", "m1-0000"]);
    assert_eq!(harness.registry.frameworks().count(), 1);
}

#[test]
fn a_resumed_stream_does_not_displace_a_newer_one() {
    let mut failover = Failover::offered();
    let id = failover.scheduler.id.clone();
    let subscribe = |harness: &mut Harness, key: &str, resumes: bool| {
        let session = caprock_leader::SessionId(harness.fresh());
        let mut info = framework_info(PARTITION_AWARE);
        info.id = Some(FrameworkId { value: id.clone() });
        harness.take();
        harness.step(Input::Subscribe {
            request: RequestId(session.0),
            caller: Caller {
                idempotency_key: Some(key.to_owned()),
                resumes,
                ..Caller::default()
            },
            session,
            stream_id: format!("s{}", session.0),
            framework_id: Some(id.clone()),
            subscribe: call::Subscribe {
                framework_info: info,
                ..call::Subscribe::default()
            },
        });
        harness.kinds(session)[0]
    };
    failover.harness.elect();
    let harness = &mut failover.harness;
    assert_eq!(subscribe(harness, "old", true), Type::Subscribed);
    assert_eq!(
        subscribe(harness, "old", true),
        Type::Subscribed,
        "its own stream"
    );
    assert_eq!(
        subscribe(harness, "new", false),
        Type::Subscribed,
        "a failover"
    );
    assert_eq!(subscribe(harness, "old", true), Type::Error);
    assert_eq!(
        subscribe(harness, "old", false),
        Type::Subscribed,
        "asked by the scheduler"
    );
}

#[test]
fn offer_rescinded_by_an_agent_report_can_still_be_accepted() {
    let mut failover = Failover::offered();
    failover.elect();
    failover.harness.agent_as("r1", &failover.agent_id, AGENT);
    failover.harness.pass(100);
    failover.offer = failover
        .harness
        .offers(failover.scheduler.session)
        .remove(0);
    failover.harness.take();
    // The agent reattaches with more resources.
    let news = "cpus:8;mem:1024";
    failover.harness.agent_as("r1", &failover.agent_id, news);
    let kinds = failover.harness.kinds(failover.scheduler.session);
    assert!(kinds.contains(&Type::Rescind), "{kinds:?}");
    failover.harness.take();
    let crossing = failover.launch(&[("t1", SMALL)]);
    failover.accept("k1", false, vec![crossing]);
    assert_eq!(failover.ends(), []);
    assert_eq!(failover.tasks(), ["t1"]);
    failover.harness.pass(20_000);
    failover.harness.take();
    let late = failover.launch(&[("t2", SMALL)]);
    failover.accept("k2", false, vec![late]);
    let dropped = (TaskState::TaskDropped, Reason::InvalidOffers);
    assert_eq!(failover.ends(), [("t2".to_owned(), dropped.0, dropped.1)]);
}

/// `failover_timeout` is 0: Mesos removes such a framework as soon as its stream ends.
#[test]
fn framework_has_the_reconnect_grace_after_losing_its_gateway() {
    for (through_gateway, has_left, comes_back, stays) in [
        (true, false, true, true),
        (true, false, false, false),
        (true, true, false, false),
        (false, false, false, false),
    ] {
        let mut harness = Harness::new();
        let caller = Caller {
            through_gateway,
            ..Caller::default()
        };
        let subscribe = |id: Option<FrameworkId>| call::Subscribe {
            framework_info: FrameworkInfo {
                id,
                failover_timeout: None,
                ..framework_info(PARTITION_AWARE)
            },
            ..call::Subscribe::default()
        };
        let scheduler = harness.subscribe_by(caller.clone(), subscribe(None));
        let id = scheduler.id.as_str();
        if has_left {
            let stream_id = caprock_core_testing::leader::caller(scheduler.session).stream_id;
            harness.step(Input::SchedulerLeft(stream_id.unwrap()));
        }
        harness.step(Input::SessionClosed(scheduler.session));
        harness.pass(599_000);
        let is_there = harness.registry.framework(&id.into()).is_some();
        assert_eq!(is_there, through_gateway && !has_left);
        if comes_back {
            let value = id.to_owned();
            harness.subscribe_by(caller, subscribe(Some(FrameworkId { value })));
        }
        harness.pass(5_000);
        assert_eq!(harness.registry.framework(&id.into()).is_some(), stays);
    }
}

#[test]
fn concurrent_duplicates_share_one_proposal() {
    let mut failover = Failover::offered();
    let (_, accept) = failover.call("k", false, vec![failover.launch(&[("t1", SMALL)])]);
    let accept = Call {
        r#type: Some(call::Type::Accept as i32),
        framework_id: Some(FrameworkId {
            value: failover.scheduler.id.clone(),
        }),
        ..accept
    };
    let mut out = Effects::new();
    for request in [900, 901] {
        let (caller, _) = failover.call("k", false, Vec::new());
        let input = Input::Call {
            request: RequestId(request),
            caller,
            call: accept.clone(),
        };
        let (leader, registry) = (&mut failover.harness.leader, &failover.harness.registry);
        leader.step(registry, Millis(2_000_000), input, &mut out);
    }
    let proposals = |out: &Effects| -> Vec<_> {
        let proposed = out.iter().filter_map(|effect| match effect {
            Effect::Propose { proposal, entry } => Some((*proposal, (**entry).clone())),
            _ => None,
        });
        proposed.collect()
    };
    let proposed = proposals(&out);
    assert_eq!(proposed.len(), 1);
    let (proposal, entry) = proposed[0].clone();
    assert!(matches!(entry.command, Some(Command::Launch(_))));
    assert!(
        entry.idempotency_key.ends_with("/k/0"),
        "{}",
        entry.idempotency_key
    );
    let mut registry = failover.harness.registry.clone();
    let outcome = registry.apply(1_000, &entry).unwrap();
    let result = Ok(caprock_leader::Applied {
        index: 1_000,
        outcome,
    });
    let input = Input::Applied { proposal, result };
    out.clear();
    failover
        .harness
        .leader
        .step(&registry, Millis(2_000_000), input, &mut out);
    let answered = out.iter().filter_map(|effect| match effect {
        Effect::Reply { request, reply } => Some((request.0, reply.clone())),
        _ => None,
    });
    let answered: Vec<_> = answered.collect();
    assert_eq!(answered, [(900, Reply::Accepted), (901, Reply::Accepted)]);
}

#[test]
fn uncommitted_call_can_be_retried_in_the_same_term() {
    let mut failover = Failover::offered();
    let operations = || {
        let tasks = vec![task("t", &failover.offer, SMALL)];
        vec![launch(tasks)]
    };
    let (first, second) = (operations(), operations());
    failover.harness.log_refuses = true;
    let refused = failover.accept("key", false, first);
    assert!(matches!(refused, Reply::Unavailable(_)), "{refused:?}");
    failover.harness.log_refuses = false;
    failover.harness.take();
    assert_eq!(failover.accept("key", false, second), Reply::Accepted);
    let reported = failover.harness.statuses(failover.scheduler.session);
    assert_eq!(reported, [], "the offer was still good");
    let framework = failover.scheduler.id.as_str().into();
    let task = failover.harness.registry.task(&framework, &"t".into());
    assert!(task.is_some(), "it is launched");
}

#[test]
fn uncommitted_call_can_be_retried_after_the_rest_of_its_offer_was_offered_again() {
    let mut failover = Failover::offered();
    let operations = vec![failover.launch(&[("t", SMALL)])];
    failover.harness.held = Some(VecDeque::new());
    let first = failover.send("key", operations.clone());
    failover.harness.pass(1_100);
    assert_eq!(failover.harness.offers(failover.scheduler.session).len(), 1);
    for (proposal, _) in failover.harness.held.take().unwrap() {
        let result = Err(ProposalFailure::NotCommitted);
        failover.harness.step(Input::Applied { proposal, result });
    }
    let refused = failover.harness.reply_to(first);
    assert!(matches!(refused, Reply::Unavailable(_)), "{refused:?}");
    assert_eq!(failover.accept("key", false, operations), Reply::Accepted);
    assert_eq!(failover.ends(), []);
    assert_eq!(failover.tasks(), ["t"]);
}

#[test]
fn call_with_a_generated_key_is_not_applied_again_by_the_next_leader() {
    let mut failover = Failover::offered();
    let operations = vec![failover.launch(&[("t", SMALL)])];
    let (mut caller, call) = failover.call("key", false, operations.clone());
    caller.has_unique_key = true;
    let (scheduler, kind) = (failover.scheduler.clone(), call::Type::Accept);
    let reply = failover.harness.call_as(&scheduler, caller, kind, call);
    assert_eq!(reply, Reply::Accepted);
    failover.elect();
    assert_eq!(failover.accept("key", true, operations), Reply::Accepted);
    assert_eq!(failover.ends(), []);
    assert_eq!(failover.tasks(), ["t"]);
}
