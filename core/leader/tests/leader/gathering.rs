//! Tests that freed resources are offered immediately to a waiting framework, and combined for one
//! that already holds an offer.

use caprock_leader::{AgentSessionId, Config};
use caprock_proto::mesos::v1::{Offer, TaskState};

use crate::harness::*;

/// Launches tasks `a` and `b` with one CPU each. The framework holds the rest of their agent.
fn running(total: &str) -> (Harness, AgentSessionId, Scheduler, Vec<Offer>) {
    let mut harness = Harness::with(Config::default());
    let agent = harness.agent(total);
    let scheduler = harness.subscribe(framework_info(&[]));
    harness.pass(10);
    let offer = harness.offers(scheduler.session).remove(0);
    harness.take();
    let tasks = ["a", "b"].map(|id| task(id, &offer, "cpus:1"));
    harness.accept(&scheduler, &[&offer], vec![launch(tasks.to_vec())]);
    harness.pass(6_100);
    let held = harness.offers(scheduler.session);
    harness.take();
    (harness, agent, scheduler, held)
}

/// Finishes both tasks 3 ms apart, and returns the CPUs of the offers received 3 ms after each.
fn offers(harness: &mut Harness, agent: AgentSessionId, scheduler: &Scheduler) -> [Vec<f64>; 2] {
    ["a", "b"].map(|id| {
        harness.take();
        let uuid = format!("uuid-of-{id:8}");
        harness.update(agent, (&scheduler.id, id), TaskState::TaskFinished, &uuid);
        harness.pass(3);
        let offers = harness.offers(scheduler.session);
        let cpus = offers.iter().filter_map(|offer| offer.resources[0].scalar);
        cpus.map(|cpus| cpus.value).collect()
    })
}

#[test]
fn framework_without_an_offer_gets_one_immediately() {
    let (mut harness, agent, scheduler, held) = running("cpus:2");
    assert_eq!(held, []);
    assert_eq!(offers(&mut harness, agent, &scheduler)[0], [1.0]);
}

#[test]
fn framework_holding_an_offer_gets_one_combined_offer() {
    let (mut harness, agent, scheduler, held) = running("cpus:3");
    assert_eq!(held.len(), 1);
    assert_eq!(offers(&mut harness, agent, &scheduler), [vec![], vec![2.0]]);
}
