//! Tests that a running leader follows changed settings.

use caprock_leader::config::parse_min_allocatable;
use caprock_leader::{Config, Input};
use caprock_model::DurationMs;
use caprock_proto::caprock::session::from_master::Message;

use crate::harness::{Harness, framework_info};

const AGENT: &str = "cpus:4;mem:1024";
const MINUTE: i64 = 60_000;

fn configure(harness: &mut Harness, config: Config) {
    harness.step(Input::Configured(Box::new(config)));
}

/// Starts a term in which these agents never return.
fn with_absent_agents(config: Config, count: usize) -> Harness {
    let mut harness = Harness::with(config);
    for number in 0..count {
        harness.agent_as(&format!("r{number}"), "", AGENT);
    }
    harness.elect();
    harness
}

#[test]
fn allocator_follows_a_new_minimum() {
    let mut harness = Harness::with(Config {
        min_allocatable_resources: parse_min_allocatable("cpus:8").unwrap(),
        ..Config::default()
    });
    harness.agent(AGENT);
    let scheduler = harness.subscribe(framework_info(&[]));
    harness.pass(2_000);
    assert_eq!(harness.offers(scheduler.session).len(), 0);
    configure(&mut harness, Config::default());
    harness.pass(100);
    assert_eq!(harness.offers(scheduler.session).len(), 1);
}

#[test]
fn settings_of_a_follower_apply_at_its_election() {
    let mut harness = Harness::new();
    harness.step(Input::Deposed);
    harness.leader.stand_by(&harness.registry);
    let config = Config {
        min_allocatable_resources: parse_min_allocatable("cpus:8").unwrap(),
        ..Config::default()
    };
    configure(&mut harness, config);
    harness.elect();
    harness.agent(AGENT);
    let scheduler = harness.subscribe(framework_info(&[]));
    harness.pass(2_000);
    assert_eq!(harness.offers(scheduler.session).len(), 0);
}

#[test]
fn absent_agent_gets_the_new_reregistration_timeout() {
    for minutes in [2, 20] {
        let mut harness = with_absent_agents(Config::default(), 1);
        harness.pass(MINUTE);
        let config = Config {
            agent_reregister_timeout: DurationMs(minutes * MINUTE),
            ..Config::default()
        };
        configure(&mut harness, config);
        harness.pass((minutes - 1) * MINUTE - 1);
        assert_eq!(harness.unreachable_agents(), 0);
        harness.pass(1);
        assert_eq!(harness.unreachable_agents(), 1);
    }
}

#[test]
fn queued_agents_are_marked_once_the_rate_limit_is_removed() {
    let limited = Config {
        agent_removal_rate_limit: Some("1/1days".parse().unwrap()),
        ..Config::default()
    };
    let mut harness = with_absent_agents(limited, 2);
    harness.pass(11 * MINUTE);
    assert_eq!(harness.unreachable_agents(), 1);
    configure(&mut harness, Config::default());
    harness.pass(1);
    assert_eq!(harness.unreachable_agents(), 2);
}

#[test]
fn longer_ping_timeout_keeps_the_interval_that_agents_expect() {
    let mut harness = Harness::new();
    let agent = harness.agent(AGENT);
    let config = Config {
        agent_ping_timeout: DurationMs(2 * MINUTE),
        ..Config::default()
    };
    configure(&mut harness, config);
    harness.take();
    harness.pass(MINUTE);
    let messages = harness.messages(agent);
    let pings = messages.iter().filter(|it| matches!(it, Message::Ping(_)));
    assert_eq!(pings.count(), 4);
    harness.pass(9 * MINUTE);
    assert_eq!(harness.unreachable_agents(), 0);
    harness.pass(MINUTE);
    assert_eq!(harness.unreachable_agents(), 1);
}

#[test]
fn new_offer_timeout_applies_to_outstanding_offers() {
    let mut harness = Harness::new();
    harness.agent(AGENT);
    let scheduler = harness.subscribe(framework_info(&[]));
    harness.pass(2_000);
    let is_rescinded = |harness: &Harness| {
        let events = harness.events(scheduler.session);
        events.iter().any(|event| event.rescind.is_some())
    };
    let config = Config {
        offer_timeout: Some(DurationMs(5_000)),
        ..Config::default()
    };
    configure(&mut harness, config);
    harness.pass(4_000);
    assert!(!is_rescinded(&harness));
    harness.pass(2_000);
    assert!(is_rescinded(&harness));
}
