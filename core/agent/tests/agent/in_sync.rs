//! The notices with which an agent tells followers that the next leader may offer it.

use caprock_agent_core::conditions::{Finding, Kind, Reading};
use caprock_agent_core::{Effects, Input, LinkId};
use caprock_core_testing::agent::*;
use caprock_proto::caprock::session::{Standing, from_agent, from_master};
use caprock_proto::mesos::v1::FrameworkInfo;

const FOLLOWER: LinkId = LinkId(LINK.0 + 1);

fn notices(effects: &Effects) -> Vec<String> {
    let notice = |(link, message)| match message {
        from_agent::Message::InSync(notice) => {
            assert_eq!(link, FOLLOWER);
            Some(notice.agent_id)
        }
        _ => None,
    };
    to_masters(effects).into_iter().filter_map(notice).collect()
}

/// Delivers a follower's announcement, and returns the notices that it causes.
fn follows(rig: &mut AgentRig, cluster: &str, epoch: u64) -> Vec<String> {
    let standing = from_master::Message::Standing(Standing {
        cluster_id: cluster.to_owned(),
        ..Standing::default()
    });
    notices(&rig.master_in(FOLLOWER, (epoch, 1), standing))
}

fn in_sync() -> AgentRig {
    let mut rig = AgentRig::attached();
    rig.step(Input::LinkUp(FOLLOWER));
    assert_eq!(follows(&mut rig, "C", 1), [AGENT]);
    rig
}

#[test]
fn notice_outlasts_tasks_and_the_leader() {
    let mut rig = in_sync();
    assert!(notices(&rig.launch(task("t"))).is_empty());
    assert!(notices(&rig.ping(true)).is_empty());
    assert!(notices(&rig.step(Input::LinkDown(LINK))).is_empty());
    assert_eq!(
        follows(&mut rig, "C", 1),
        [AGENT],
        "it may have led meanwhile"
    );
}

#[test]
fn masters_of_another_epoch_or_cluster_get_no_notice() {
    for (cluster, epoch) in [("C", 2), ("other", 1), ("", 1)] {
        let mut rig = AgentRig::attached();
        rig.step(Input::LinkUp(FOLLOWER));
        assert!(follows(&mut rig, cluster, epoch).is_empty());
    }
}

#[test]
fn restarted_agent_sends_no_notice_until_it_has_attached() {
    let mut rig = in_sync();
    rig.restart(alive);
    rig.step(Input::LinkUp(FOLLOWER));
    assert!(follows(&mut rig, "C", 1).is_empty());
    assert_eq!(notices(&rig.attach()), [AGENT]);
}

#[test]
fn condition_withdraws_the_notice_even_without_a_leader() {
    let mut rig = in_sync();
    rig.step(Input::LinkDown(LINK));
    let reading = Reading {
        kind: Kind::PidPressure,
        subject: String::new(),
        finding: Finding::Bad("few".into()),
    };
    assert_eq!(notices(&rig.step(Input::Measured(vec![reading]))), [""]);
    assert!(notices(&rig.attach()).is_empty());
}

#[test]
fn framework_without_checkpoints_withdraws_the_notice_until_a_ping_after_its_end() {
    let mut rig = in_sync();
    let owner = FrameworkInfo {
        checkpoint: Some(false),
        ..framework()
    };
    let launched = rig.launch_of(owner, task("t"), true);
    assert_eq!(notices(&launched), [""]);
    assert!(notices(&rig.ping(true)).is_empty());
    let container = launches(&launched)[0].container.clone();
    let started = rig.started(&container);
    rig.exited(&container, 0);
    rig.acknowledge_all(&started);
    assert_eq!(notices(&rig.ping(true)), [AGENT]);
}
