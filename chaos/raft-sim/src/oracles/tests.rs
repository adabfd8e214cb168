//! Rare runs that keep every promise, and that an oracle has once rejected.

use caprock_model::Millis;
use caprock_proto::caprock::registry::UpdateWeights;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::mesos::v1::WeightInfo;
use caprock_raft_store::{LogIndex, Role};
use caprock_registry::{Limits, Registry};

use super::*;
use crate::event::{Applied, View};

fn observe(oracle: &mut impl Oracle, what: What) -> Result<()> {
    oracle.observe(&Event { at_ms: 0, what }, &History::default())
}

/// Returns the status of one of two voters, which has applied its whole log.
fn status(member: MemberId, leader: MemberId, term: u64, applied: u64) -> What {
    let leads = member == leader;
    let view = View {
        term,
        role: if leads { Role::Leader } else { Role::Follower },
        leader: Some(leader),
        applied: LogIndex(applied),
        last_log: LogIndex(applied),
        ready: leads,
        members: vec![(1, true), (2, true)],
        ..View::default()
    };
    let life = 1;
    What::Status { member, life, view }
}

/// Returns the event of a member that applies an entry, whose effect depends on its index.
fn applies(member: MemberId, index: u64) -> What {
    let weight_infos = vec![WeightInfo {
        role: Some("a".to_owned()),
        weight: index as f64,
    }];
    let command = Command::UpdateWeights(UpdateWeights { weight_infos });
    let entry = caprock_registry::entry(Millis(0), command);
    let mut registry = Registry::new(Limits::default());
    registry.apply(index, &entry).unwrap();
    What::Applied(Applied {
        member,
        index,
        term: 1,
        proposal: None,
        key: String::new(),
        hash: 0,
        first: None,
        rejection: None,
        registry,
    })
}

#[test]
fn removed_member_is_not_compared_after_a_loss_of_entries() {
    let judge = |running: &[MemberId]| {
        let mut oracle = converged::Converged::default();
        for (member, index) in [(1, 7), (2, 7), (3, 5)] {
            observe(&mut oracle, applies(member, index)).unwrap();
        }
        let log_entries = running.iter().map(|id| (*id, 0)).collect();
        oracle.finish(&End { log_entries }, &History::default())
    };
    judge(&[1, 2]).unwrap();
    judge(&[1, 2, 3]).unwrap_err();
}

#[test]
fn cluster_is_not_idle_before_the_followers_have_the_last_applied_entry() {
    let mut oracle = liveness::Liveness::default();
    let mut is_idle_after = |what| {
        observe(&mut oracle, what).unwrap();
        oracle.why_not_idle(&[1, 2], None).is_none()
    };
    assert!(!is_idle_after(status(1, 1, 1, 5)));
    assert!(is_idle_after(status(2, 1, 1, 5)));
    // The leader's status does not show this entry yet.
    assert!(!is_idle_after(applies(1, 6)));
    assert!(!is_idle_after(status(1, 1, 1, 6)));
    assert!(is_idle_after(status(2, 1, 1, 6)));
}

#[test]
fn term_gets_one_more_leader_only_after_an_undetected_rollback() {
    let mut oracle = one_leader::OneLeader::default();
    observe(&mut oracle, status(1, 1, 4, 5)).unwrap();
    observe(&mut oracle, status(2, 2, 4, 5)).unwrap_err();
    observe(&mut oracle, What::Forked).unwrap();
    observe(&mut oracle, status(2, 2, 4, 5)).unwrap();
    // A member that returns late still names the first leader.
    observe(&mut oracle, status(3, 1, 4, 5)).unwrap();
    observe(&mut oracle, status(3, 3, 4, 5)).unwrap_err();
}
