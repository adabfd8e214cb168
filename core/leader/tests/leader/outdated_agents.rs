//! Tests for agents that are older than the previous release.

use caprock_leader::{AgentSessionId, Config, Input};
use caprock_model::{AgentId, release};
use caprock_proto::caprock::session::{Health, Hello, InSync, from_agent};

use crate::harness::{AGENT, Harness, framework_info};

fn connect(harness: &mut Harness, version: Option<&str>) -> AgentSessionId {
    let session = AgentSessionId(harness.fresh());
    let hello = Hello {
        caprock_version: version.map(str::to_owned),
        ..Hello::default()
    };
    harness.step(Input::AgentConnected { session, hello });
    session
}

fn attach(harness: &mut Harness, id: &str, version: Option<&str>) -> AgentSessionId {
    let session = connect(harness, version);
    let report = harness.attach("a", id, AGENT);
    harness.receive(session, from_agent::Message::Attach(report));
    session
}

fn only_agent(harness: &Harness) -> AgentId {
    harness.registry.agents().next().unwrap().id.clone()
}

#[test]
fn outdated_agent_is_attached_but_not_offered_until_it_is_upgraded() {
    for (old, new) in [("0.8.0", Some(release::PREVIOUS)), ("", None)] {
        let mut harness = Harness::new();
        let session = attach(&mut harness, "", Some(old));
        let (id, scheduler) = (only_agent(&harness), harness.subscribe(framework_info(&[])));
        harness.pass(2_000);
        harness.receive(session, from_agent::Message::Health(Health::default()));
        harness.pass(2_000);
        assert_eq!(harness.offers(scheduler.session), []);
        let view = harness.leader.view();
        assert!(view.connected_agents.contains_key(&id));
        assert_eq!(view.conditions(&id)[0].kind, "outdated");

        attach(&mut harness, id.as_str(), new);
        harness.pass(2_000);
        assert_eq!(harness.offers(scheduler.session).len(), 1);
    }
}

#[test]
fn new_leader_does_not_offer_an_outdated_agent_that_is_in_sync() {
    for (version, offers) in [("0.8.0", 0), (release::PREVIOUS, 1)] {
        let mut harness = Harness::with(Config {
            reattach_rate: 1,
            ..Config::default()
        });
        harness.agent(AGENT);
        harness.step(Input::Deposed);
        harness.leader.stand_by(&harness.registry);
        // These streams get their turns first.
        for _ in 0..30 {
            connect(&mut harness, None);
        }
        let session = connect(&mut harness, Some(version));
        let agent_id = only_agent(&harness).to_string();
        harness.receive(session, from_agent::Message::InSync(InSync { agent_id }));
        harness.elect();
        let scheduler = harness.subscribe(framework_info(&[]));
        harness.pass(1_100);
        assert_eq!(harness.offers(scheduler.session).len(), offers, "{version}");
    }
}
