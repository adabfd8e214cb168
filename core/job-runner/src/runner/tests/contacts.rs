//! Tests from which time `lost_after` counts for an agent.

use std::sync::Arc;

use caprock_leader::{LeaderView, Stock};
use caprock_model::{AgentId, Millis};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{AdmitAgent, AgentDescription, MarkAgentUnreachable};
use caprock_proto::mesos::v1::AgentInfo;
use caprock_registry::{Limits, Outcome, Registry};

use crate::runner::Jobs;
use crate::runner::registry::AgentTracker;

const AGENT: &str = "agent";

struct Cluster {
    jobs: Jobs,
    tracker: AgentTracker,
    registry: Registry,
    view: LeaderView,
}

fn id() -> AgentId {
    AgentId::from(AGENT)
}

impl Cluster {
    /// Returns a cluster whose only agent is connected, but has missed the ping at time 10.
    fn with_silent_agent() -> Self {
        let mut cluster = Self {
            jobs: Jobs::default(),
            tracker: AgentTracker::default(),
            registry: Registry::new(Limits::default()),
            view: LeaderView::default(),
        };
        let agent = Some(AgentDescription {
            agent_id: AGENT.to_owned(),
            info: Some(AgentInfo {
                hostname: "agent.example".to_owned(),
                ..AgentInfo::default()
            }),
            address: "agent.example:5051".to_owned(),
            ..AgentDescription::default()
        });
        cluster.apply(Command::AdmitAgent(AdmitAgent { agent }));
        cluster.view.attached_at.insert_mut(id(), Millis(1));
        cluster.view.connected_agents.insert_mut(id(), ());
        cluster.view.silent_agents.insert_mut(id(), Millis(10));
        assert_eq!(cluster.silent_since(20), Some(Millis(10)));
        cluster
    }

    fn apply(&mut self, command: Command) {
        let entry = caprock_registry::entry(Millis(1), command);
        let outcome = self.registry.apply(self.registry.applied() + 1, &entry);
        assert!(!matches!(outcome.unwrap(), Outcome::Rejected(_)));
    }

    /// Refreshes the runner, and returns when it considers the contact to have been lost.
    fn silent_since(&mut self, now: i64) -> Option<Millis> {
        let supply = Arc::make_mut(&mut self.view.supply);
        supply.set_stock(&id(), Some(Stock::default()));
        let cluster = (&self.registry, &self.view);
        self.tracker.refresh(&mut self.jobs, cluster, Millis(now));
        self.jobs.hosts.silence.get(AGENT).copied()
    }
}

#[test]
fn silence_continues_while_the_agent_disconnects_and_becomes_unreachable() {
    let mut cluster = Cluster::with_silent_agent();
    cluster.view.connected_agents.remove_mut(&id());
    assert_eq!(cluster.silent_since(30), Some(Millis(10)));
    cluster.apply(Command::MarkAgentUnreachable(MarkAgentUnreachable {
        agent_id: AGENT.to_owned(),
        ..MarkAgentUnreachable::default()
    }));
    cluster.view.silent_agents.remove_mut(&id());
    cluster.view.attached_at.remove_mut(&id());
    assert_eq!(cluster.silent_since(40), Some(Millis(10)));
}

#[test]
fn late_pong_before_a_disconnection_restarts_the_silence() {
    let mut cluster = Cluster::with_silent_agent();
    cluster.view.silent_agents.remove_mut(&id());
    cluster.view.connected_agents.remove_mut(&id());
    assert_eq!(cluster.silent_since(30), Some(Millis(30)));
    cluster.view.silent_agents.insert_mut(id(), Millis(35));
    assert_eq!(cluster.silent_since(40), Some(Millis(30)));
}

#[test]
fn late_pong_before_another_missed_ping_restarts_the_silence() {
    let mut cluster = Cluster::with_silent_agent();
    cluster.view.silent_agents.insert_mut(id(), Millis(25));
    assert_eq!(cluster.silent_since(30), Some(Millis(25)));
}

#[test]
fn reconnection_between_two_refreshes_restarts_the_silence() {
    let mut cluster = Cluster::with_silent_agent();
    cluster.view.silent_agents.remove_mut(&id());
    cluster.view.connected_agents.remove_mut(&id());
    assert_eq!(cluster.silent_since(30), Some(Millis(30)));
    cluster.view.connected_agents.insert_mut(id(), ());
    cluster.view.attached_at.insert_mut(id(), Millis(35));
    cluster.view.connected_agents.remove_mut(&id());
    assert_eq!(cluster.silent_since(40), Some(Millis(40)));
}

#[test]
fn silence_after_an_election_starts_when_every_agent_has_had_its_turn() {
    let mut cluster = Cluster::with_silent_agent();
    cluster.tracker = AgentTracker::default();
    cluster.view = LeaderView {
        announced_by: Millis(25_000),
        ..LeaderView::default()
    };
    assert_eq!(cluster.silent_since(30), Some(Millis(25_000)));
    cluster.view.connected_agents.insert_mut(id(), ());
    cluster.view.attached_at.insert_mut(id(), Millis(35));
    assert_eq!(cluster.silent_since(40), None);
    cluster.view.connected_agents.remove_mut(&id());
    assert_eq!(cluster.silent_since(50), Some(Millis(50)));
}

#[test]
fn agent_that_waits_for_its_turn_is_not_silent() {
    let mut cluster = Cluster::with_silent_agent();
    (cluster.tracker, cluster.view) = Default::default();
    assert_eq!(cluster.silent_since(30), Some(Millis(30)));
    let waiting = &mut cluster.view.waiting_agents;
    waiting.insert_mut(id(), caprock_leader::AgentSessionId(1));
    assert_eq!(cluster.silent_since(40), None);
    cluster.view.waiting_agents.remove_mut(&id());
    assert_eq!(cluster.silent_since(50), Some(Millis(50)));
}
