//! Tests that a leader tells apart its leaderships within one term.

use std::collections::VecDeque;

use caprock_leader::{AgentSessionId, Caller, Config, Effect, Input, Reply, RequestId, SessionId};
use caprock_model::Inventory;
use caprock_proto::caprock::session::{
    Attach, Confirm, Hello, StatusUpdate, from_agent, from_master,
};
use caprock_proto::mesos::v1::scheduler::call;

use crate::harness::{Harness, framework_info};

const AGENT: &str = "cpus:4;mem:1024";

fn open(harness: &mut Harness) -> AgentSessionId {
    let session = AgentSessionId(harness.fresh());
    let hello = Hello::default();
    harness.step(Input::AgentConnected { session, hello });
    session
}

/// Subscribes as the job runner does, which names its leadership.
fn subscribe(harness: &mut Harness, serial: u64) {
    let number = harness.fresh();
    harness.step(Input::Subscribe {
        request: RequestId(number),
        caller: Caller {
            term: Some(1),
            serial: Some(serial),
            ..Caller::default()
        },
        session: SessionId(number),
        stream_id: format!("s{number}"),
        framework_id: None,
        subscribe: call::Subscribe {
            framework_info: framework_info(&[]),
            ..call::Subscribe::default()
        },
    });
}

#[test]
fn report_for_an_earlier_leadership_of_the_term_is_ignored() {
    // An agent of the previous release names no serial number.
    for (serial, is_accepted) in [(1, false), (2, true), (0, true)] {
        for is_digest in [false, true] {
            let mut harness = Harness::new();
            harness.agent_as("a", "", AGENT);
            harness.resume();
            let attach = Attach {
                term: 1,
                serial,
                ..harness.attach("a", harness.only_agent().as_str(), AGENT)
            };
            let report = match is_digest {
                true => from_agent::Message::Confirm(Confirm {
                    agent_id: attach.agent_id.clone(),
                    digest: Inventory::of(&attach).digest().to_vec().into(),
                    term: 1,
                    serial,
                }),
                false => from_agent::Message::Attach(attach),
            };
            let session = open(&mut harness);
            harness.receive(session, report);
            let attached = harness.leader.view().connected_agents.size();
            assert_eq!(attached == 1, is_accepted, "{serial} {is_digest}");
        }
    }
}

#[test]
fn call_for_an_earlier_leadership_of_the_term_is_refused() {
    for (serial, is_refused) in [(1, true), (2, false)] {
        let mut harness = Harness::new();
        harness.resume();
        subscribe(&mut harness, serial);
        let is_refusal = |effect: &Effect| {
            matches!(
                effect,
                Effect::Reply {
                    reply: Reply::Unavailable(_),
                    ..
                }
            )
        };
        assert_eq!(harness.effects.iter().any(is_refusal), is_refused);
        assert_eq!(harness.registry.frameworks().count() == 0, is_refused);
    }
}

#[test]
fn resumed_leader_reuses_no_proposal_id() {
    let mut harness = Harness::new();
    harness.held = Some(VecDeque::new());
    for serial in [2, 3] {
        harness.resume();
        subscribe(&mut harness, serial);
    }
    let held = harness.held.take().unwrap();
    let ids = Vec::from_iter(held.into_iter().map(|(id, _)| id));
    assert!(
        ids.len() >= 2 && ids.is_sorted_by(|one, next| one < next),
        "{ids:?}"
    );
}

#[test]
fn agent_whose_update_was_dropped_takes_the_next_turn() {
    let mut harness = Harness::with(Config {
        reattach_rate: 10,
        ..Config::default()
    });
    harness.step(Input::Deposed);
    let sessions = [(); 4].map(|()| open(&mut harness));
    let greeted = |harness: &Harness| {
        let is_greeting =
            |it: &from_master::Message| matches!(it, from_master::Message::Standing(_));
        sessions.map(|session| harness.messages(session).iter().any(is_greeting))
    };
    let update = from_agent::Message::Update(StatusUpdate::default());
    harness.receive(sessions[3], update.clone());
    harness.resume();
    assert_eq!(greeted(&harness), [false, false, false, true]);
    harness.receive(sessions[2], update);
    harness.pass(100);
    assert_eq!(greeted(&harness), [false, false, true, true]);
}
