//! Tracks the log revision that each member supports. During an upgrade, members of different
//! versions run together, and a leader may write only entries that all of them apply identically.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use crate::MemberId;

/// The revisions that other members have reported in requests and responses.
#[derive(Debug, Default)]
pub(crate) struct Revisions(Mutex<BTreeMap<MemberId, u32>>);

impl Revisions {
    pub(crate) fn note(&self, member: MemberId, revision: u32) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let before = known.insert(member, revision);
        if before != Some(revision) {
            tracing::debug!(member, revision, "learned a member's log revision");
        }
    }

    pub(crate) fn of(&self, member: MemberId) -> Option<u32> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(&member).copied()
    }
}
