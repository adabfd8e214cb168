//! Tests that lower terms are rejected and higher ones are stored before their orders run.

use caprock_proto::caprock::session::{Launch, Order, from_agent, from_master, order};

use caprock_agent_core::checkpoint::{Key, decode};
use caprock_agent_core::{Effect, Input, LinkId};
use caprock_core_testing::agent::*;

fn order_in(rig: &mut AgentRig, link: LinkId, term: u64, id: &str) -> caprock_agent_core::Effects {
    let launch = Launch {
        framework: Some(framework()),
        task: Some(task(id)),
        launch_index: 1,
        new_executor: true,
        confinement: None,
    };
    let order = Order {
        order: Some(order::Order::Launch(launch)),
    };
    rig.master(link, term, from_master::Message::Order(order))
}

#[test]
fn higher_term_is_stored_before_its_order_runs() {
    let mut rig = AgentRig::attached();
    let effects = order_in(&mut rig, LINK, 5, "t");
    let Effect::Checkpoint(writes) = &effects[0] else {
        panic!("{effects:?}")
    };
    let fence = writes.iter().find(|write| write.key == Key::Fence).unwrap();
    let record = decode(fence.value.as_ref().unwrap()).unwrap();
    assert!(format!("{record:?}").contains("highest_term: 5"));
    assert_eq!(launches(&effects).len(), 1);
    assert_eq!(rig.agent.view().highest_term, 5);
}

#[test]
fn order_from_a_lower_term_is_rejected_and_reported() {
    let mut rig = AgentRig::attached();
    let other = LinkId(1);
    rig.step(Input::LinkUp(other));
    rig.master(other, 5, standing(true));
    let effects = order_in(&mut rig, LINK, 4, "t");
    assert!(launches(&effects).is_empty());
    let (link, message) = to_masters(&effects).remove(0);
    assert_eq!(link, LINK);
    let from_agent::Message::Fenced(fenced) = message else {
        panic!("{message:?}")
    };
    assert_eq!((fenced.order_term, fenced.highest_term), (4, 5));
    assert_eq!(rig.agent.view().metrics["agent/fenced_orders"], 1.0);
}

#[test]
fn a_second_leader_of_the_same_term_is_refused() {
    let mut rig = AgentRig::attached();
    let other = LinkId(1);
    rig.step(Input::LinkUp(other));
    rig.restart(alive);
    rig.step(Input::LinkUp(other));
    let effects = order_in(&mut rig, other, 1, "t");
    assert!(launches(&effects).is_empty());
    assert!(matches!(
        to_masters(&effects)[..],
        [(_, from_agent::Message::Fenced(_))]
    ));
    assert_eq!(rig.agent.view().metrics["agent/fenced_orders"], 1.0);
}

#[test]
fn the_fence_survives_a_restart() {
    let mut rig = AgentRig::attached();
    order_in(&mut rig, LINK, 9, "t");
    rig.restart(alive);
    rig.step(Input::LinkUp(LINK));
    let effects = rig.master(LINK, 8, standing(true));
    assert_eq!(attach_requests(&effects), 0);
    let effects = rig.master(LINK, 9, standing(true));
    assert_eq!(attach_requests(&effects), 1);
}

#[test]
fn a_followers_term_does_not_raise_the_fence() {
    let mut rig = AgentRig::attached();
    let other = LinkId(1);
    rig.step(Input::LinkUp(other));
    rig.master(other, 7, standing(false));
    assert_eq!(rig.agent.view().highest_term, 1);
    assert_eq!(launches(&order_in(&mut rig, LINK, 1, "t")).len(), 1);
}

#[test]
fn higher_epoch_outranks_any_term() {
    let mut rig = AgentRig::attached();
    let recovered = LinkId(1);
    rig.step(Input::LinkUp(recovered));
    // The cluster was recovered and its terms restarted, but part of the old quorum is still
    // running.
    let effects = rig.master_in(recovered, (7, 1), standing(true));
    assert_eq!(attach_requests(&effects), 1);
    let effects = order_in(&mut rig, LINK, 99, "old");
    assert!(launches(&effects).is_empty());
    let (_, message) = to_masters(&effects).remove(0);
    let from_agent::Message::Fenced(fenced) = message else {
        panic!("{message:?}")
    };
    assert_eq!((fenced.order_epoch, fenced.order_term), (1, 99));
    assert_eq!((fenced.highest_epoch, fenced.highest_term), (7, 1));
    let view = rig.agent.view();
    assert_eq!((view.highest_epoch, view.highest_term), (7, 1));
}

#[test]
fn the_epoch_of_the_fence_survives_a_restart() {
    let mut rig = AgentRig::attached();
    rig.master_in(LINK, (7, 2), standing(true));
    rig.restart(alive);
    let effects = rig.step(Input::LinkUp(LINK));
    let (_, from_agent::Message::Hello(hello)) = to_masters(&effects).remove(0) else {
        panic!("{effects:?}")
    };
    assert_eq!((hello.highest_epoch, hello.highest_term), (7, 2));
    assert_eq!(
        attach_requests(&rig.master_in(LINK, (1, 50), standing(true))),
        0
    );
    assert_eq!(
        attach_requests(&rig.master_in(LINK, (7, 2), standing(true))),
        1
    );
}

#[test]
fn master_without_epochs_is_accepted_until_an_epoch_is_seen() {
    let mut rig = AgentRig::new();
    rig.step(Input::LinkUp(LINK));
    assert_eq!(
        attach_requests(&rig.master_in(LINK, (0, 3), standing(true))),
        1
    );
    assert_eq!(
        attach_requests(&rig.master_in(LINK, (1, 3), standing(true))),
        1
    );
    assert_eq!(
        attach_requests(&rig.master_in(LINK, (0, 4), standing(true))),
        0
    );
}
