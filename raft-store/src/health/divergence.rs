//! Records the members whose state is known to differ, and stops this member if it is one of them.
//!
//! The application compares digests, and the leader records the result here. All members exchange
//! the record with their messages, so it reaches the member that differs, and the next leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caprock_quorum::{Finding, Members};
use parking_lot::Mutex;

use crate::MemberId;
use crate::disk::identity::{Loss, MemberIdentity};
use crate::disk::rollback::Rollback;
use crate::faults::{self, Fault};

/// By member, the index at which its state differed from that of a majority.
pub(crate) type Record = BTreeMap<MemberId, u64>;

#[derive(Debug)]
pub(crate) struct Differing {
    identity: Arc<MemberIdentity>,
    rollback: Arc<Rollback>,
    known: Mutex<Record>,
}

impl Differing {
    pub(crate) fn new(identity: Arc<MemberIdentity>, rollback: Arc<Rollback>) -> Self {
        Self {
            identity,
            rollback,
            known: Mutex::default(),
        }
    }

    pub(crate) fn members(&self) -> Record {
        self.known.lock().clone()
    }

    pub(crate) fn contains(&self, member: MemberId) -> bool {
        self.known.lock().contains_key(&member)
    }

    /// Compares the members' digests at one index, and records those that differ.
    pub(crate) fn compare(
        &self,
        index: u64,
        digests: &BTreeMap<MemberId, Bytes>,
        voters: &[Members],
    ) -> BTreeMap<MemberId, Finding> {
        let known = self.known.lock().keys().copied().collect();
        let findings = caprock_quorum::compare(digests, voters, &known);
        for (member, finding) in &findings {
            if *finding == Finding::Differs && !faults::is(Fault::DifferenceIgnored) {
                self.note(*member, index);
            }
        }
        findings
    }

    /// Merges the record of another member, unless that member has another log.
    pub(crate) fn merge(&self, cluster_id: &str, epoch: u64, theirs: &Record) {
        if !theirs.is_empty() && self.identity.shares_log(cluster_id, epoch) {
            for (member, index) in theirs {
                self.note(*member, *index);
            }
        }
    }

    fn note(&self, member: MemberId, index: u64) {
        let index = *self.known.lock().entry(member).or_insert(index);
        if member == self.identity.member_id() {
            self.rollback.note_loss(Loss::State(index));
        }
    }
}
