//! Tests that the job runner, and no other framework, can keep an agent from the others.

use caprock_core_testing::leader::caller;
use caprock_leader::{Caller, EARMARK_LEASE};
use caprock_proto::mesos::v1::resource::AllocationInfo;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{Offer, Request, Resource};

use crate::harness::*;

fn request(harness: &mut Harness, scheduler: &Scheduler, offers: &[Offer], is_job_runner: bool) {
    let requests = offers.iter().map(|offer| Request {
        agent_id: Some(offer.agent_id.clone()),
        resources: vec![Resource {
            allocation_info: Some(AllocationInfo {
                role: Some("*".to_owned()),
            }),
            ..Resource::default()
        }],
    });
    let call = Call {
        request: Some(call::Request {
            requests: requests.collect(),
        }),
        ..Call::default()
    };
    let caller = Caller {
        is_job_runner,
        ..caller(scheduler.session)
    };
    harness.call_as(scheduler, caller, call::Type::Request, call);
}

/// Lets one scheduler request an agent and return its offer. Also returns a second scheduler.
fn requested(is_job_runner: bool) -> (Harness, Scheduler, Scheduler) {
    let (mut harness, _, first) = pair(&[]);
    let offers = harness.offers(first.session);
    let second = harness.subscribe(framework_info(&[]));
    request(&mut harness, &first, &offers, is_job_runner);
    harness.take();
    harness.accept(&first, &[&offers[0]], Vec::new());
    harness.pass(2_000);
    (harness, first, second)
}

#[test]
fn request_of_an_ordinary_framework_has_no_effect() {
    let (harness, _, second) = requested(false);
    assert_eq!(harness.offers(second.session).len(), 1);
}

#[test]
fn earmarked_agent_is_offered_only_to_the_runner() {
    let (mut harness, runner, other) = requested(true);
    harness.pass(6_000);
    assert_eq!(harness.offers(other.session), []);
    assert_eq!(harness.offers(runner.session).len(), 1);
}

/// Leaves an earmarked agent unused, two seconds after the request.
fn unused() -> (Harness, Scheduler, Scheduler) {
    let (mut harness, runner, other) = requested(true);
    let offer = harness.offers(runner.session).remove(0);
    harness.call(&runner, call::Type::Suppress, Call::default());
    harness.accept(&runner, &[&offer], Vec::new());
    (harness, runner, other)
}

#[test]
fn earmark_ends_with_the_next_request() {
    let (mut harness, runner, other) = unused();
    harness.pass(2_000);
    assert_eq!(harness.offers(other.session), []);
    request(&mut harness, &runner, &[], true);
    harness.pass(1_100);
    assert_eq!(harness.offers(other.session).len(), 1);
}

#[test]
fn earmark_ends_with_its_lease() {
    let (mut harness, _, other) = unused();
    harness.pass(EARMARK_LEASE.0 - 3_000);
    assert_eq!(harness.offers(other.session), []);
    harness.pass(2_100);
    assert_eq!(harness.offers(other.session).len(), 1);
}
