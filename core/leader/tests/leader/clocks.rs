//! Tests with masters whose clocks differ by hours, so that logged timestamps are meaningless to
//! the next leader.

use caprock_leader::{AgentSessionId, Caller, Input, Reply};
use caprock_model::DurationMs;
use caprock_proto::caprock::session::order::Order;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{Filters, FrameworkId, Offer};

use crate::harness::*;

const HOURS: [i64; 3] = [0, 5, -5];

/// Elects a leader whose clock is this many hours ahead.
fn elect_with_clock(harness: &mut Harness, hours: i64) {
    harness.wakes.clear();
    harness.now += DurationMs::from_secs(hours * 3_600);
    harness.elect();
    harness.take();
}

fn is_there(harness: &Harness, scheduler: &Scheduler) -> bool {
    let id = scheduler.id.as_str().into();
    harness.registry.framework(&id).is_some()
}

#[test]
fn disconnected_framework_gets_its_full_timeout_after_an_election() {
    for hours in HOURS {
        let (mut harness, _, scheduler) = pair(&[]);
        harness.step(Input::SessionClosed(scheduler.session));
        harness.pass(40_000);
        elect_with_clock(&mut harness, hours);
        harness.pass(59_000);
        assert!(is_there(&harness, &scheduler), "{hours} hours");
        harness.pass(2_000);
        assert!(!is_there(&harness, &scheduler), "{hours} hours");
    }
}

#[test]
fn subscribed_framework_gets_its_full_timeout_after_an_election() {
    for hours in HOURS {
        let (mut harness, _, scheduler) = pair(&[]);
        elect_with_clock(&mut harness, hours);
        harness.pass(599_000);
        assert!(is_there(&harness, &scheduler), "{hours} hours");
        harness.pass(2_000);
        assert!(!is_there(&harness, &scheduler), "{hours} hours");
    }
}

fn launches(harness: &Harness, agent: AgentSessionId) -> usize {
    let orders = harness.orders(agent);
    let launch = |order: &&Order| matches!(order, Order::Launch(_));
    orders.iter().filter(launch).count()
}

#[test]
fn undelivered_launch_is_resent_by_the_next_leader() {
    for hours in HOURS {
        let mut harness = Harness::new();
        harness.agent_as("a", "", AGENT);
        let scheduler = harness.subscribe(framework_info(&[]));
        harness.pass(2);
        let offer = harness.offers(scheduler.session).remove(0);
        let operations = vec![launch(vec![task("t", &offer, "cpus:1")])];
        harness.accept(&scheduler, &[&offer], operations);
        elect_with_clock(&mut harness, hours);
        let agent = harness.agent_as("a", &offer.agent_id.value, AGENT);
        assert_eq!(launches(&harness, agent), 1, "{hours} hours");

        // After ten minutes the launch is no longer resent.
        harness.take();
        harness.answers_pings = true;
        harness.pass(601_000);
        let agent = harness.agent_as("a", &offer.agent_id.value, AGENT);
        assert_eq!(launches(&harness, agent), 0, "{hours} hours");
    }
}

fn accept(harness: &mut Harness, scheduler: &Scheduler, key: &str, offer: &Offer, id: &str) {
    let caller = Caller {
        stream_id: Some(format!("s{}", scheduler.session.0)),
        idempotency_key: Some(key.to_owned()),
        previous_offers: vec![offer.clone()],
        ..Caller::default()
    };
    let accept = call::Accept {
        offer_ids: vec![offer.id.clone()],
        operations: vec![launch(vec![task(id, offer, "cpus:1")])],
        filters: Some(Filters {
            refuse_seconds: Some(0.0),
        }),
    };
    let call = Call {
        accept: Some(accept),
        ..Call::default()
    };
    let reply = harness.call_as(scheduler, caller, call::Type::Accept, call);
    assert_eq!(reply, Reply::Accepted);
}

#[test]
fn call_is_applied_once_despite_clock_skew() {
    let (mut harness, _, mut scheduler) = pair(&[]);
    let offer = harness.offers(scheduler.session).remove(0);
    accept(&mut harness, &scheduler, "first", &offer, "t1");
    for (number, hours) in HOURS.into_iter().enumerate() {
        elect_with_clock(&mut harness, hours);
        let mut info = framework_info(&[]);
        info.id = Some(FrameworkId {
            value: scheduler.id.clone(),
        });
        scheduler = harness.subscribe(info);
        harness.agent_as("registration1", &offer.agent_id.value, AGENT);
        harness.pass(2);
        // Old keys are evicted when another call with a key arrives.
        let next = harness.offers(scheduler.session).remove(0);
        let id = format!("other{number}");
        accept(&mut harness, &scheduler, &id, &next, &id);
        let remembered = |harness: &Harness| {
            let key = format!("{}/first/0", scheduler.id);
            harness.registry.remembered(&key).is_some()
        };
        assert!(remembered(&harness), "{hours} hours");
        harness.pass(1_100);
        assert!(remembered(&harness), "{hours} hours");
    }
}

#[test]
fn idempotency_keys_expire() {
    let (mut harness, _, scheduler) = pair(&[]);
    harness.answers_pings = true;
    let offer = harness.offers(scheduler.session).remove(0);
    accept(&mut harness, &scheduler, "first", &offer, "t1");
    let key = format!("{}/first/0", scheduler.id);
    for (seconds, id, is_there) in [(890, "t2", true), (12, "t3", false)] {
        harness.take();
        harness.pass(seconds * 1_000);
        let offer = harness.offers(scheduler.session).pop();
        let offer = offer.unwrap_or_else(|| panic!("no offer for {id}"));
        accept(&mut harness, &scheduler, id, &offer, id);
        assert_eq!(harness.registry.remembered(&key).is_some(), is_there);
    }
}

#[test]
fn timestamps_include_the_pauses_that_timeouts_exclude() {
    let (mut harness, _, scheduler) = pair(&[]);
    let paused = DurationMs::from_secs(3_600);
    harness.leader.set_paused(paused);
    let offer = harness.offers(scheduler.session).remove(0);
    let tasks = vec![task("t", &offer, "cpus:1"), task("big", &offer, "cpus:999")];
    let timestamp = harness.now + paused;
    harness.accept(&scheduler, &[&offer], vec![launch(tasks)]);
    let launched = harness
        .registry
        .task(&scheduler.id.as_str().into(), &"t".into());
    assert_eq!(launched.unwrap().launched_at, timestamp);
    let rejection = harness.statuses(scheduler.session).remove(0);
    assert_eq!(rejection.timestamp, Some(timestamp.seconds_f64()));

    // A stream that closes directly after the pause would get the reconnect grace.
    harness.pass(5_000);
    harness.step(Input::SessionClosed(scheduler.session));
    harness.pass(59_000);
    assert!(is_there(&harness, &scheduler));
    harness.pass(2_000);
    assert!(!is_there(&harness, &scheduler));
}
