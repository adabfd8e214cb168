//! Detects a leader whose log lacks an entry that this member knows to be committed.
//!
//! Raft excludes this, unless members lose synced data without anyone noticing, for example when a
//! disk is rolled back while all members are down. openraft assumes that committed entries match
//! and does not compare them, so the member would keep a different state forever.
//!
//! `find` checks the IDs in each message. That is not enough if a forgotten vote has let a term be
//! led twice, because different entries then have equal IDs. A member that starts therefore also
//! compares its last committed entry with the leader's, through `Landmark`.

use std::cmp::Ordering;
use std::sync::atomic::{self, AtomicBool};
use std::sync::{Arc, Weak};

use caprock_proto::caprock::raft as pb;

use crate::MemberId;
use crate::disk::db::Db;
use crate::engine::types::{LogId, Vote};
use crate::faults::{self, Fault};
use crate::log::{self, LogBounds, LogView};

/// Returns the index of the committed entry if a leader with these entries cannot have it.
///
/// Terms never decrease along a log, so no other entry of this member is needed. A leader that
/// lacks the committed entry has to send one that violates this order before it can append more.
pub(crate) fn find(
    own: &LogBounds,
    leader: &Vote,
    entries: impl IntoIterator<Item = LogId>,
) -> Option<u64> {
    let (committed, vote) = (own.committed.max(own.purged)?, own.vote?);
    let (theirs, ours) = (leader.leader_id, vote.leader_id);
    // A deposed leader may lack entries, and openraft rejects it.
    if theirs.term < ours.term || faults::is(Fault::ContradictionIgnored) {
        return None;
    }
    let term = committed.committed_leader_id().term;
    // Two leaders of one term give different entries the same IDs.
    let is_second_leader = vote.committed
        && (theirs.term, term) == (ours.term, ours.term)
        && theirs.voted_for != ours.voted_for;
    let contradicts = |id: LogId| {
        let other_term = id.committed_leader_id().term;
        match id.index().cmp(&committed.index()) {
            Ordering::Less => other_term > term,
            Ordering::Equal => other_term != term,
            Ordering::Greater => other_term < term,
        }
    };
    (is_second_leader || entries.into_iter().any(contradicts)).then_some(committed.index())
}

/// The checksum of an entry beyond the end of the log.
const ABSENT: u64 = 0;

/// The last entry that this member knew to be committed when it started.
#[derive(Debug)]
pub(crate) struct Landmark {
    db: Weak<Db>,
    log: LogView,
    /// This member's term with the entry's index, and its checksum, unless it was purged.
    own: Option<(pb::LogId, u64)>,
    is_confirmed: AtomicBool,
}

impl Landmark {
    /// Reads the entry. Call it before the log can change.
    pub(crate) fn read(db: &Arc<Db>, log: LogView) -> anyhow::Result<Self> {
        let bounds = log.bounds();
        let question = pb::LogId {
            term: bounds.vote.map_or(0, |vote| vote.leader_id.term),
            index: bounds.committed.map_or(0, |id| id.index()),
        };
        let stored = log::checksum(db, question.index)?;
        let stored = stored.filter(|(id, _)| Some(*id) == bounds.committed);
        Ok(Self {
            own: stored.map(|(_, checksum)| (question, checksum)),
            db: Arc::downgrade(db),
            log,
            is_confirmed: AtomicBool::new(false),
        })
    }

    /// Returns what to ask a leader, unless there is nothing left to compare.
    pub(crate) fn question(&self) -> Option<pb::LogId> {
        let (question, _) = self.own?;
        (!self.is_confirmed.load(atomic::Ordering::Relaxed)).then_some(question)
    }

    /// Answers another member's question if this member, `me`, was elected in its term or later.
    /// Only such a member must have the entry, and has no replaced entries on its disk.
    pub(crate) fn answer(&self, me: MemberId, question: pb::LogId) -> Option<u64> {
        let (bounds, index) = (self.log.bounds(), question.index);
        let elected = bounds.vote.filter(|vote| vote.committed)?.leader_id;
        if elected.voted_for != me || elected.term < question.term {
            return None;
        }
        if index > bounds.last?.index() {
            return Some(ABSENT);
        }
        if index > bounds.committed?.index() {
            return None;
        }
        let db = self.db.upgrade()?;
        let stored = log::checksum(&db, index).unwrap_or_else(|error| {
            tracing::warn!(
                index,
                error = format!("{error:#}"),
                "cannot read a log entry; check the disk"
            );
            None
        });
        stored.map(|(_, checksum)| checksum)
    }

    /// Compares a leader's answer, and returns the index if it differs.
    pub(crate) fn compare(&self, theirs: u64) -> Option<u64> {
        let (question, own) = self.own?;
        let is_equal = own == theirs || faults::is(Fault::ContradictionIgnored);
        self.is_confirmed.store(is_equal, atomic::Ordering::Relaxed);
        (!is_equal).then_some(question.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::convert::log_id;

    /// Checks a message to a follower of member 1 in term 5 that has committed entry 90 of term 5.
    fn check(term: u64, leader: u64, entry: (u64, u64)) -> Option<u64> {
        let own = LogBounds {
            purged: Some(log_id(2, 10)),
            last: Some(log_id(5, 95)),
            vote: Some(Vote::new_committed(5, 1)),
            committed: Some(log_id(5, 90)),
        };
        find(
            &own,
            &Vote::new_committed(term, leader),
            [log_id(entry.0, entry.1)],
        )
    }

    #[test]
    fn leader_may_resend_committed_entries_and_replace_others() {
        for entry in [(1, 3), (5, 89), (5, 90), (5, 99), (6, 91)] {
            assert_eq!(check(6, 2, entry), None, "{entry:?}");
        }
        assert_eq!(check(4, 2, (4, 95)), None, "a deposed leader");
    }

    #[test]
    fn entries_that_exclude_the_committed_one_are_found() {
        for entry in [(6, 5), (6, 89), (6, 90), (4, 90), (4, 91)] {
            assert_eq!(check(6, 2, entry), Some(90), "{entry:?}");
        }
    }

    #[test]
    fn second_leader_of_a_term_is_found() {
        assert_eq!(check(5, 1, (5, 90)), None);
        assert_eq!(check(5, 2, (5, 90)), Some(90));
    }
}
