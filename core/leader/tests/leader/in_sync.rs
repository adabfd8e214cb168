//! Tests for agents that a new leader offers before they have attached.

use std::collections::VecDeque;

use caprock_leader::{AgentSessionId, Config, Input, Reply};
use caprock_model::Inventory;
use caprock_proto::caprock::registry::UpdateMaintenanceSchedule;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::session::{
    Confirm, Hello, InSync, from_agent, from_master, order::Order,
};
use caprock_proto::mesos::v1::Offer;
use caprock_proto::mesos::v1::scheduler::event;

use crate::agent_life::{schedule, unavailability};
use crate::harness::{AGENT, Harness, Scheduler, framework_info, launch, task};

/// A follower with the stream of agent `a`, which waits behind other streams for its turn.
struct Cluster {
    harness: Harness,
    scheduler: Scheduler,
    agent: String,
    session: AgentSessionId,
}

impl Cluster {
    /// The agent's turn comes `turn` seconds after the election. `prepare` runs at the old leader.
    fn new(turn: usize, prepare: impl FnOnce(&mut Harness, &Scheduler, &Offer)) -> Self {
        let mut harness = Harness::with(Config {
            reattach_rate: 1,
            ..Config::default()
        });
        harness.agent_as("a", "", AGENT);
        let scheduler = harness.subscribe(framework_info(&[]));
        harness.pass(10);
        let offer = harness.offers(scheduler.session).pop().unwrap();
        let before = harness.registry.clone();
        prepare(&mut harness, &scheduler, &offer);
        harness.step(Input::Deposed);
        harness.leader.stand_by(&before);
        let mut session = AgentSessionId(0);
        for _ in 0..=turn {
            session = AgentSessionId(harness.fresh());
            let hello = Hello::default();
            harness.step(Input::AgentConnected { session, hello });
        }
        let agent = offer.agent_id.value;
        let mut cluster = Self {
            harness,
            scheduler,
            agent: agent.clone(),
            session,
        };
        cluster.notify(&agent);
        cluster
    }

    fn idle(turn: usize) -> Self {
        Self::new(turn, |_, _, _| {})
    }

    fn notify(&mut self, agent: &str) {
        let agent_id = agent.to_owned();
        let notice = from_agent::Message::InSync(InSync { agent_id });
        self.harness.receive(self.session, notice);
    }

    /// Elects the follower, and returns its offers after this time.
    fn elect(&mut self, ms: i64) -> Vec<Offer> {
        self.harness.take();
        self.harness.elect();
        let info = framework_info(&[]);
        self.scheduler = self.harness.resubscribe(&self.scheduler, info);
        self.offers_after(ms)
    }

    fn offers_after(&mut self, ms: i64) -> Vec<Offer> {
        self.harness.pass(ms);
        self.harness.offers(self.scheduler.session)
    }

    fn attach(&mut self) {
        let report = self.harness.attach("a", &self.agent, AGENT);
        let confirm = Confirm {
            agent_id: self.agent.clone(),
            digest: Inventory::of(&report).digest().to_vec().into(),
            term: report.term,
            serial: report.serial,
        };
        let confirm = from_agent::Message::Confirm(confirm);
        self.harness.receive(self.session, confirm);
    }

    fn is_greeted(&self) -> bool {
        let mut messages = self.harness.messages(self.session).into_iter();
        messages.any(|message| matches!(message, from_master::Message::Standing(_)))
    }

    fn has_rescinded(&self) -> bool {
        let kinds = self.harness.kinds(self.scheduler.session);
        kinds.contains(&event::Type::Rescind)
    }

    fn connected(&self) -> usize {
        self.harness.leader.view().connected_agents.size()
    }
}

#[test]
fn agent_is_offered_from_the_first_interval_and_gets_its_launch_once_it_has_attached() {
    let mut cluster = Cluster::idle(30);
    assert!(cluster.elect(900).is_empty());
    assert_eq!(cluster.connected(), 1);
    let offer = cluster.offers_after(200).pop().unwrap();
    assert_eq!(cluster.harness.messages(cluster.session), []);

    let operations = vec![launch(vec![task("t", &offer, "cpus:1")])];
    let scheduler = &cluster.scheduler;
    cluster.harness.accept(scheduler, &[&offer], operations);
    assert!(cluster.is_greeted());
    assert_eq!(cluster.harness.orders(cluster.session), []);
    cluster.attach();
    let orders = cluster.harness.orders(cluster.session);
    assert!(matches!(&orders[..], [Order::Launch(_)]), "{orders:?}");
}

#[test]
fn offer_has_the_current_maintenance_window_before_the_agent_attaches() {
    let scheduled = || {
        Cluster::new(30, |harness, _, _| {
            assert_eq!(schedule(harness, &["host-a"]), Reply::Ok);
        })
    };
    let offer = scheduled().elect(1_100).pop().unwrap();
    assert_eq!(offer.unavailability, Some(unavailability()));

    // The follower has seen the window, which is then moved to another machine.
    let mut cluster = scheduled();
    let harness = &mut cluster.harness;
    harness.leader.stand_by(&harness.registry);
    let mut moved = (*harness.registry.maintenance().schedule).clone();
    moved.windows[0].machine_ids[0].hostname = Some("host-b".to_owned());
    let update = UpdateMaintenanceSchedule {
        schedule: Some(moved),
    };
    let entry = caprock_registry::entry(harness.now, Command::UpdateMaintenanceSchedule(update));
    let index = harness.registry.applied() + 1;
    harness.registry.apply(index, &entry).unwrap();
    assert_eq!(cluster.elect(1_100).pop().unwrap().unavailability, None);
}

#[test]
fn offer_stays_valid_when_the_agent_attaches() {
    let mut cluster = Cluster::idle(3);
    assert_eq!(cluster.elect(3_100).len(), 1);
    assert!(cluster.is_greeted());
    cluster.attach();
    assert_eq!(cluster.offers_after(5_000).len(), 1);
    assert!(!cluster.has_rescinded());
}

#[test]
fn agent_is_not_offered_after_a_withdrawal_or_without_its_stream() {
    let ends: [fn(&mut Cluster); 2] = [
        |cluster| cluster.notify(""),
        |cluster| {
            let closed = Input::AgentDisconnected(cluster.session);
            cluster.harness.step(closed);
        },
    ];
    for end in ends {
        let mut before_election = Cluster::idle(30);
        end(&mut before_election);
        assert!(before_election.elect(5_000).is_empty());

        let mut cluster = Cluster::idle(30);
        assert_eq!(cluster.elect(1_100).len(), 1);
        end(&mut cluster);
        assert!(cluster.has_rescinded());
        assert_eq!(
            (cluster.offers_after(5_000).len(), cluster.connected()),
            (1, 0)
        );
    }
}

#[test]
fn agent_that_died_with_the_leader_is_offered_only_until_its_turn() {
    let mut small = Cluster::idle(0);
    assert!(small.elect(5_000).is_empty());

    let mut large = Cluster::idle(3);
    assert_eq!(large.elect(3_100).len(), 1);
    assert_eq!((large.offers_after(1_000).len(), large.connected()), (1, 0));
    assert!(large.has_rescinded());
}

#[test]
fn agent_that_ignores_a_launch_is_no_longer_offered() {
    let mut cluster = Cluster::idle(30);
    let offer = cluster.elect(1_100).pop().unwrap();
    let operations = vec![launch(vec![task("t", &offer, "cpus:1")])];
    let scheduler = &cluster.scheduler;
    cluster.harness.accept(scheduler, &[&offer], operations);
    cluster.harness.pass(500);
    cluster.harness.take();
    assert_eq!(cluster.connected(), 0);
    assert!(cluster.offers_after(10_000).is_empty());
}

#[test]
fn notice_for_an_agent_that_is_not_in_the_log_is_ignored() {
    let mut cluster = Cluster::idle(30);
    cluster.notify("unknown");
    assert!(cluster.elect(2_000).is_empty());
    assert_eq!(cluster.connected(), 0);
}

#[test]
fn notice_of_an_unreachable_agent_is_ignored_while_it_returns() {
    let mut cluster = Cluster::new(30, |harness, _, _| harness.pass(100_000));
    assert_eq!(cluster.harness.unreachable_agents(), 1);
    assert!(cluster.elect(2_000).is_empty());
    cluster.harness.held = Some(VecDeque::new());
    let report = cluster.harness.attach("a", &cluster.agent, AGENT);
    let report = from_agent::Message::Attach(report);
    cluster.harness.receive(cluster.session, report);
    assert_eq!(cluster.connected(), 0);
    cluster.harness.let_go();
    assert_eq!(cluster.connected(), 1);
}

#[test]
fn agent_with_a_launch_in_flight_takes_the_first_turn() {
    let mut cluster = Cluster::new(30, |harness, scheduler, offer| {
        let operations = vec![launch(vec![task("t", offer, "cpus:1")])];
        harness.accept(scheduler, &[offer], operations);
    });
    cluster.elect(1);
    assert!(cluster.is_greeted());
}
