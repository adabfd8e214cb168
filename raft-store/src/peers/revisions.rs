//! Tracks the log revision that each member supports. During an upgrade, members of different
//! versions run together, and a leader may write only entries that all of them apply identically.

use std::collections::BTreeMap;

use caprock_quorum::revision::Report;
use parking_lot::Mutex;

use crate::MemberId;

/// The revisions that other members have reported in requests and responses.
#[derive(Debug, Default)]
pub(crate) struct Revisions(Mutex<BTreeMap<MemberId, Report>>);

impl Revisions {
    pub(crate) fn note(&self, member: MemberId, report: Report) {
        let mut known = self.0.lock();
        let before = known.insert(member, report);
        if before != Some(report) {
            tracing::debug!(member, ?report, "learned a member's log revision");
        }
    }

    pub(crate) fn of(&self, member: MemberId) -> Option<Report> {
        let known = self.0.lock();
        known.get(&member).copied()
    }
}
