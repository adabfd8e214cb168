//! Tests for sessions, attachment and leader timeouts.

use caprock_model::Inventory;
use caprock_proto::caprock::session::{
    AttachFully, Confirm, Members, Refused, Standing, from_agent, from_master,
};
use caprock_proto::mesos::v1::TaskState;

use caprock_agent_core::{Effect, Effects, Input, LinkId, TimerKey};
use caprock_core_testing::agent::*;

#[test]
fn agent_greets_all_masters_but_attaches_only_to_the_leader() {
    let mut rig = AgentRig::new();
    let effects = rig.step(Input::LinkUp(LINK));
    assert!(matches!(
        to_masters(&effects)[..],
        [(LINK, from_agent::Message::Hello(_))]
    ));
    assert_eq!(attach_requests(&rig.master(LINK, 1, standing(false))), 0);
    let effects = rig.master(LINK, 1, standing(true));
    let (link, attach) = attaches(&effects).remove(0);
    assert_eq!((link, attach.agent_id.as_str()), (LINK, ""));
    assert_eq!(attach.registration_id.len(), 36);
    rig.answer_attach(LINK);
    let view = rig.agent.view();
    assert_eq!(view.agent_id.unwrap().as_str(), AGENT);
    assert_eq!(view.metrics["slave/registered"], 1.0);
}

#[test]
fn the_registration_id_survives_a_crash_before_the_answer() {
    let mut rig = AgentRig::new();
    rig.step(Input::LinkUp(LINK));
    let first = attaches(&rig.master(LINK, 1, standing(true))).remove(0).1;
    rig.restart(alive);
    rig.step(Input::LinkUp(LINK));
    let second = attaches(&rig.master(LINK, 1, standing(true))).remove(0).1;
    assert_eq!(first.registration_id, second.registration_id);
}

#[test]
fn new_leader_receives_the_pending_updates() {
    let mut rig = AgentRig::attached();
    let effects = rig.launch(task("t"));
    let container = launches(&effects)[0].container.clone();
    rig.started(&container);
    let other = LinkId(1);
    rig.step(Input::LinkUp(other));
    rig.term = 2;
    rig.master(other, 2, standing(true));
    let attach = rig.full_report(other);
    assert_eq!(attach.agent_id, AGENT);
    let reported = &attach.tasks[0];
    assert_eq!(
        reported.latest_status.as_ref().unwrap().state(),
        TaskState::TaskRunning
    );
    assert_eq!(
        reported.sent_status.as_ref().unwrap().state(),
        TaskState::TaskStarting
    );
    assert!(
        attach.executors.is_empty(),
        "command executors are not reported"
    );
    let effects = rig.answer_attach(other);
    assert_eq!(states(&statuses(&effects)), [TaskState::TaskStarting]);
    assert_eq!(to_masters(&effects)[0].0, other);
}

#[test]
fn attach_is_retried_until_answered() {
    let mut rig = AgentRig::new();
    rig.step(Input::LinkUp(LINK));
    rig.master(LINK, 1, standing(true));
    assert_eq!(attach_requests(&rig.advance(1000)), 1);
    assert_eq!(attach_requests(&rig.advance(1999)), 0);
    assert_eq!(attach_requests(&rig.advance(1)), 1);
    rig.answer_attach(LINK);
    assert_eq!(attach_requests(&rig.advance(2900)), 0);
}

#[test]
fn silent_leader_makes_the_agent_reattach() {
    let mut rig = AgentRig::attached();
    rig.advance(70_000);
    rig.ping(true);
    assert_eq!(attach_requests(&rig.advance(74_999)), 0);
    assert_eq!(attach_requests(&rig.advance(1)), 1);
}

#[test]
fn pings_are_answered_and_may_ask_to_attach_again() {
    let mut rig = AgentRig::attached();
    let effects = rig.ping(true);
    assert!(matches!(
        to_masters(&effects)[..],
        [(LINK, from_agent::Message::Pong(_))]
    ));
    assert_eq!(attach_requests(&rig.ping(false)), 1);
    assert_eq!(
        attach_requests(&rig.ping(false)),
        0,
        "one Attach is in flight"
    );
}

#[test]
fn nothing_is_sent_without_a_leader() {
    let mut rig = AgentRig::attached();
    rig.step(Input::LinkDown(LINK));
    let effects = rig.step(Input::LinkUp(LINK));
    assert_eq!(to_masters(&effects).len(), 1);
    assert!(to_masters(&rig.advance(60_000)).is_empty());
}

#[test]
fn master_of_another_cluster_is_ignored() {
    let mut rig = AgentRig::attached();
    let other = LinkId(1);
    rig.step(Input::LinkUp(other));
    let from_master::Message::Standing(mut standing) = standing(true) else {
        unreachable!()
    };
    standing.cluster_id = "another".to_string();
    let effects = rig.master(other, 9, from_master::Message::Standing(standing));
    assert_eq!(attach_requests(&effects), 0);
    assert_eq!(rig.agent.view().highest_term, 1);
}

#[test]
fn refusal_with_shutdown_stops_the_agent() {
    let mut rig = AgentRig::attached();
    let container = rig.run(task("t"));
    let refused = Refused {
        reason: "gone".to_string(),
        shutdown: true,
    };
    let effects = rig.master(LINK, 1, from_master::Message::Refused(refused));
    assert_eq!(signals(&effects).len(), 1);
    let effects = rig.exited(&container, 15);
    let exits = effects
        .iter()
        .any(|e| matches!(e, Effect::Exit { error: Some(_) }));
    assert!(exits, "{effects:?}");
    assert!(!rig.timers.contains_key(&TimerKey::Attach) || attach_requests(&effects) == 0);
}

fn members(addresses: &[&str]) -> from_master::Message {
    from_master::Message::Members(Members {
        addresses: addresses.iter().map(ToString::to_string).collect(),
    })
}

fn followed(effects: &Effects) -> Vec<Vec<String>> {
    let lists = effects.iter().filter_map(|effect| match effect {
        Effect::FollowMasters(masters) => Some(masters.clone()),
        _ => None,
    });
    lists.collect()
}

#[test]
fn member_list_from_the_leader_is_followed_and_checkpointed() {
    let mut rig = AgentRig::attached();
    let effects = rig.master(LINK, 1, members(&["a:1", "b:1"]));
    assert_eq!(followed(&effects), [["a:1", "b:1"]]);
    let again = rig.master(LINK, 1, members(&["a:1", "b:1"]));
    assert!(followed(&again).is_empty(), "nothing new");
    let effects = rig.restart(alive);
    assert_eq!(followed(&effects), [["a:1", "b:1"]]);
}

#[test]
fn member_list_from_a_non_leader_is_ignored() {
    let mut rig = AgentRig::attached();
    next_leader(&mut rig);
    // The list comes from a deposed leader, and then on a link that never identified a leader.
    assert!(followed(&rig.master(LINK, 1, members(&["old:1"]))).is_empty());
    rig.step(Input::LinkUp(LinkId(2)));
    assert!(followed(&rig.master(LinkId(2), 9, members(&["alien:1"]))).is_empty());
}

/// Regression test: a new member that the agent did not know became the leader, and offers stopped.
#[test]
fn agent_connects_to_a_leader_named_by_a_follower() {
    let mut rig = AgentRig::attached();
    rig.master(LINK, 1, members(&["a:1", "b:1"]));
    let mut named = |cluster: &str, leader: &str| {
        let standing = Standing {
            leader_address: leader.to_owned(),
            cluster_id: cluster.to_owned(),
            ..Standing::default()
        };
        followed(&rig.master(LINK, 1, from_master::Message::Standing(standing)))
    };
    assert_eq!(named("C", "new:1"), [["new:1"]]);
    for (cluster, leader) in [("C", "b:1"), ("C", ""), ("", "new:1"), ("other", "new:1")] {
        assert!(named(cluster, leader).is_empty(), "{cluster} {leader}");
    }
}

fn confirms(effects: &Effects) -> Vec<Confirm> {
    let messages = to_masters(effects).into_iter();
    let confirms = messages.filter_map(|(_, message)| match message {
        from_agent::Message::Confirm(confirm) => Some(confirm),
        _ => None,
    });
    confirms.collect()
}

fn attach_fully(rig: &mut AgentRig, link: LinkId) -> Effects {
    let message = from_master::Message::AttachFully(AttachFully {});
    rig.master(link, rig.term, message)
}

/// Connects a new leader with a higher term, and returns its link and the agent's effects.
fn next_leader(rig: &mut AgentRig) -> (LinkId, Effects) {
    let other = LinkId(1);
    rig.step(Input::LinkUp(other));
    rig.term += 1;
    let effects = rig.master(other, rig.term, standing(true));
    (other, effects)
}

#[test]
fn new_agent_sends_a_full_report() {
    let mut rig = AgentRig::new();
    rig.step(Input::LinkUp(LINK));
    let effects = rig.master(LINK, 1, standing(true));
    assert_eq!(attaches(&effects).len(), 1);
    assert!(confirms(&effects).is_empty());
    rig.answer_attach(LINK);
    assert_eq!(rig.agent.view().metrics["agent/attached_in_full"], 1.0);
}

#[test]
fn digest_suffices_unless_the_leader_requests_a_full_report() {
    let mut rig = AgentRig::attached();
    rig.run(task("t"));
    let (link, effects) = next_leader(&mut rig);
    assert!(attaches(&effects).is_empty());
    let digest = confirms(&effects).remove(0).digest;
    // An unanswered digest is resent.
    assert_eq!(confirms(&rig.advance(1_000)).remove(0).digest, digest);
    let effects = attach_fully(&mut rig, link);
    let report = attaches(&effects).remove(0).1;
    assert_eq!(Inventory::of(&report).digest()[..], digest[..]);
    assert_eq!(report.tasks[0].launch_index, 1);
    assert_eq!(attaches(&rig.advance(2_000)).len(), 1, "said again in full");
    rig.answer_attach(link);
    let metrics = rig.agent.view().metrics;
    // One of the two full reports was the initial registration.
    assert_eq!(metrics["agent/attached_in_full"], 2.0);
    let (link, _) = next_leader(&mut rig);
    rig.answer_attach(link);
    let metrics = rig.agent.view().metrics;
    assert_eq!(metrics["agent/attached_by_digest"], 1.0);
    assert!(
        attaches(&attach_fully(&mut rig, link)).is_empty(),
        "too late"
    );
}
