//! Tests for a leader that resumes in the same term, when the agent has had no notice of the gap.

use caprock_agent_core::checkpoint::Key;
use caprock_agent_core::{Effect, Effects, Input};
use caprock_core_testing::agent::*;
use caprock_proto::caprock::session::from_agent;

fn attached_to_the_first_leadership() -> AgentRig {
    let mut rig = AgentRig::new();
    rig.serial = 1;
    rig.attach();
    rig
}

/// Returns the term and the serial number in each report.
fn addressees(effects: &Effects) -> Vec<(u64, u64)> {
    let messages = to_masters(effects).into_iter();
    let named = messages.filter_map(|(_, message)| match message {
        from_agent::Message::Attach(attach) => Some((attach.term, attach.serial)),
        from_agent::Message::Confirm(confirm) => Some((confirm.term, confirm.serial)),
        _ => None,
    });
    named.collect()
}

#[test]
fn agent_attaches_to_a_resumed_leader_and_resends_its_updates() {
    let mut rig = attached_to_the_first_leadership();
    let container = rig.run(task("t"));
    let dropped = updates(&rig.exited(&container, 0));
    assert_eq!(dropped.len(), 1);
    assert!(addressees(&rig.master(LINK, 1, standing(true))).is_empty());

    rig.serial = 2;
    let effects = rig.master(LINK, 1, standing(true));
    assert_eq!(addressees(&effects), [(1, 2)]);
    let writes_fence = |effect: &Effect| match effect {
        Effect::Checkpoint(writes) => writes.iter().any(|it| it.key == Key::Fence),
        _ => false,
    };
    assert!(!effects.iter().any(writes_fence), "no sync is needed");
    assert_eq!(rig.full_report(LINK).serial, 2);
    assert_eq!(updates(&rig.answer_attach(LINK)), dropped);
}

#[test]
fn unanswered_report_is_replaced_by_one_for_the_resumed_leader() {
    let mut rig = AgentRig::new();
    rig.step(Input::LinkUp(LINK));
    for serial in [1, 2] {
        rig.serial = serial;
        let effects = rig.master(LINK, 1, standing(true));
        assert_eq!(addressees(&effects), [(1, serial)]);
    }
}

#[test]
fn ping_from_a_master_that_has_stopped_leading_ends_the_attachment() {
    let mut rig = attached_to_the_first_leadership();
    rig.serial = 0;
    assert!(addressees(&rig.ping(true)).is_empty());
    assert_eq!(rig.agent.view().metrics["slave/registered"], 0.0);
}
