//! Tests for how long agents may take to reregister after an election.

use caprock_leader::{AgentSessionId, Config, Input};
use caprock_model::{AgentId, DurationMs};
use caprock_proto::caprock::session::Hello;
use caprock_proto::mesos::v1::framework_info::capability::Type as Capability;
use caprock_proto::mesos::v1::{FrameworkInfo, TaskState};

use crate::harness::{Harness, framework_info, launch, task};

const AGENT: &str = "cpus:4;mem:1024";
const MINUTE: i64 = 60_000;

fn name(number: usize) -> String {
    format!("r{number}")
}

/// Creates `count` agents, of which the first `away` do not return after an election.
fn after_election(config: Config, count: usize, away: usize) -> Harness {
    let mut harness = Harness::with(config);
    harness.answers_pings = true;
    let agents: Vec<AgentSessionId> = (0..count)
        .map(|number| harness.agent_as(&name(number), "", AGENT))
        .collect();
    // The time for which these agents were absent under the previous leader does not count.
    for agent in &agents[..away] {
        harness.step(Input::AgentDisconnected(*agent));
    }
    harness.pass(MINUTE);
    harness.take();
    harness.elect();
    come_back(&mut harness, away..count);
    harness
}

fn come_back(harness: &mut Harness, numbers: std::ops::Range<usize>) {
    for number in numbers {
        let known = harness
            .registry
            .agent_by_registration(&name(number))
            .unwrap();
        let id = known.id.to_string();
        harness.agent_as(&name(number), &id, AGENT);
    }
}

#[test]
fn reregistration_timeout_starts_at_the_election() {
    let mut harness = after_election(Config::default(), 20, 2);
    assert_eq!(harness.leader.view().unconfirmed_agents, 2);
    harness.pass(10 * MINUTE - 1);
    assert_eq!(harness.unreachable_agents(), 0);
    harness.pass(1);
    assert_eq!(harness.unreachable_agents(), 2);
    assert_eq!(harness.logged("ALARM"), 0);
}

#[test]
fn agents_are_not_missing_before_all_have_had_their_turn() {
    for (count, alarms, unreachable) in [(60, 1, 0), (2, 0, 2)] {
        let mut harness = Harness::with(Config {
            agent_reregister_timeout: DurationMs::from_secs(15),
            reattach_rate: 1,
            ..Config::default()
        });
        for number in 0..count {
            harness.agent_as(&name(number), "", AGENT);
        }
        harness.step(Input::Deposed);
        for _ in 0..61 {
            let (session, hello) = (AgentSessionId(harness.fresh()), Hello::default());
            harness.step(Input::AgentConnected { session, hello });
        }
        harness.elect();
        let outcome = |harness: &Harness| (harness.logged("ALARM"), harness.unreachable_agents());
        harness.pass(61_000 + 14_999);
        assert_eq!(outcome(&harness), (0, 0));
        harness.pass(1);
        assert_eq!(outcome(&harness), (alarms, unreachable));
    }
}

#[test]
fn returned_agent_is_not_marked_unreachable_while_it_waits_for_its_turn() {
    let config = Config {
        reattach_rate: 1,
        ..Config::default()
    };
    let mut harness = after_election(config, 1, 1);
    harness.pass(10 * MINUTE - 1_000);
    for agent_id in ["w", "x", "y", "z", harness.only_agent().as_str()] {
        let session = AgentSessionId(harness.fresh());
        let hello = Hello {
            agent_id: agent_id.to_owned(),
            ..Hello::default()
        };
        harness.step(Input::AgentConnected { session, hello });
    }
    harness.pass(15_000);
    assert_eq!(harness.unreachable_agents(), 0);
    harness.pass(1_000);
    assert_eq!(harness.unreachable_agents(), 1, "it did not use its turn");
}

#[test]
fn tasks_of_a_missing_agent_are_reported_when_its_timeout_expires() {
    let mut harness = Harness::new();
    harness.agent(AGENT);
    let info = FrameworkInfo {
        checkpoint: Some(true),
        ..framework_info(&[Capability::PartitionAware])
    };
    let scheduler = harness.subscribe(info.clone());
    harness.pass(2);
    let offer = harness.offers(scheduler.session)[0].clone();
    let operations = vec![launch(vec![task("t", &offer, "cpus:1")])];
    harness.accept(&scheduler, &[&offer], operations);
    harness.elect();
    let again = harness.subscribe(FrameworkInfo {
        id: Some(caprock_model::FrameworkId::from(scheduler.id).to_proto()),
        ..info
    });
    harness.pass(10 * MINUTE - 1);
    assert!(harness.statuses(again.session).is_empty());
    harness.pass(1);
    let status = &harness.statuses(again.session)[0];
    assert_eq!(status.state(), TaskState::TaskUnreachable);
    assert_eq!(
        status.message(),
        "agent did not reregister within 10m after master failover"
    );
}

#[test]
fn removal_rate_limit_applies_after_an_election() {
    let config = Config {
        agent_removal_rate_limit: Some("1/20mins".parse().unwrap()),
        ..Config::default()
    };
    let mut harness = after_election(config, 20, 3);
    harness.pass(10 * MINUTE);
    assert_eq!(harness.unreachable_agents(), 1);
    // One of them comes back before its turn.
    come_back(&mut harness, 2..3);
    harness.pass(20 * MINUTE - 1);
    assert_eq!(harness.unreachable_agents(), 1);
    harness.pass(60 * MINUTE);
    assert_eq!(harness.unreachable_agents(), 2);
}

#[test]
fn mass_loss_needs_over_half_and_at_least_three_agents() {
    for (count, away, is_mass) in [(9, 3, false), (8, 4, false), (7, 4, true), (3, 2, false)] {
        let mut harness = after_election(Config::default(), count, away);
        harness.pass(30 * MINUTE);
        let expected = if is_mass { 0 } else { away };
        assert_eq!(harness.unreachable_agents(), expected, "{away} of {count}");
        assert_eq!(
            harness.logged("ALARM"),
            usize::from(is_mass),
            "{away} of {count}"
        );
        assert_eq!(harness.leader.view().mass_loss, is_mass.then_some(away));
    }
}

#[test]
fn marking_resumes_when_enough_agents_return() {
    let mut harness = after_election(Config::default(), 7, 4);
    harness.pass(30 * MINUTE);
    assert_eq!(
        (harness.unreachable_agents(), harness.logged("ALARM")),
        (0, 1)
    );
    come_back(&mut harness, 1..4);
    harness.pass(MINUTE);
    assert_eq!(harness.unreachable_agents(), 1);
    let away = harness
        .registry
        .agents()
        .find(|agent| !agent.is_reachable());
    let expected = harness.registry.agent_by_registration(&name(0)).unwrap();
    assert_eq!(away.unwrap().id, AgentId::clone(&expected.id));
    assert_eq!(harness.leader.view().mass_loss, None);
}

/// Mesos' master exits when more agents would be removed than this limit allows.
#[test]
fn recovery_limit_pauses_removals_below_the_mass_loss_minimum() {
    let config = Config {
        recovery_removal_limit_percent: 10,
        ..Config::default()
    };
    let mut harness = after_election(config.clone(), 20, 2);
    harness.pass(30 * MINUTE);
    assert_eq!(
        (harness.unreachable_agents(), harness.logged("ALARM")),
        (2, 0)
    );
    let mut harness = after_election(config, 15, 2);
    harness.pass(30 * MINUTE);
    assert_eq!(
        (harness.unreachable_agents(), harness.logged("ALARM")),
        (0, 1)
    );
    assert_eq!(harness.leader.view().mass_loss, Some(2));
}

/// Opens a stream for each agent of the registry, without attaching any.
fn connect_all(harness: &mut Harness) -> Vec<AgentSessionId> {
    let ids: Vec<String> = harness
        .registry
        .agents()
        .map(|it| it.id.to_string())
        .collect();
    let connect = |agent_id| {
        let session = AgentSessionId(harness.fresh());
        let hello = Hello {
            agent_id,
            ..Hello::default()
        };
        harness.step(Input::AgentConnected { session, hello });
        session
    };
    ids.into_iter().map(connect).collect()
}

#[test]
fn agents_that_connect_after_the_election_are_not_missing_while_they_wait() {
    let config = Config {
        reattach_rate: 1,
        agent_ping_timeout: DurationMs::from_secs(1),
        ..Config::default()
    };
    let mut harness = after_election(config, 20, 20);
    let sessions = connect_all(&mut harness);
    harness.pass(2_500);
    assert_eq!(harness.logged("ALARM"), 0);
    assert!(harness.leader.view().waiting_agents.size() >= 17);
    for session in sessions {
        harness.step(Input::AgentDisconnected(session));
    }
    harness.pass(1_000);
    assert_eq!(harness.leader.view().mass_loss, Some(20));
    assert!(harness.leader.view().waiting_agents.is_empty());
}
