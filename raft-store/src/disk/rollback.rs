//! Detects a member whose disk was rolled back to an older copy, such as a VM snapshot.
//!
//! Such a disk is consistent, so only the other members can tell that it lacks entries which the
//! member has acknowledged. The leader records the highest committed entry that each member has
//! acknowledged, and all members exchange this record with their messages, so it survives leader
//! changes and rolling restarts. A committed entry is never removed from a log. A member whose log
//! is shorter than its record has therefore lost data: it stops, and marks its directory so that
//! it cannot vote after a restart either.
//!
//! A second record holds the highest term in which each member has voted. A member that has
//! forgotten a vote could help to elect two leaders in one term, so it stops in the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::MemberId;
use crate::disk::identity::{Loss, MemberIdentity};
use crate::faults::{self, Fault};
use crate::log::LogView;

/// By member, the highest committed index that it has acknowledged.
pub(crate) type Acknowledged = BTreeMap<MemberId, u64>;

/// By member, the highest term in which it has stored a vote.
pub(crate) type Voted = BTreeMap<MemberId, u64>;

/// What this member knows about acknowledged entries and votes.
#[derive(Debug)]
pub(crate) struct Rollback {
    identity: Arc<MemberIdentity>,
    /// The highest index that this member has stored since it started.
    highest_stored: Arc<AtomicU64>,
    log: LogView,
    known: Mutex<Known>,
    /// The first loss that was detected.
    lost: watch::Sender<Option<Loss>>,
}

#[derive(Debug, Default)]
struct Known {
    acknowledged: Acknowledged,
    voted: Voted,
    /// For each member, the index up to which its acknowledgements may have come from a previous
    /// disk, before its ID was bound to the current one.
    unbound_until: BTreeMap<MemberId, u64>,
    /// The members that have reported a rollback of their disks.
    reported: BTreeSet<MemberId>,
}

impl Known {
    fn raise(&mut self, member: MemberId, index: u64) {
        let known = self.acknowledged.entry(member).or_default();
        *known = index.max(*known);
    }
}

impl Rollback {
    pub(crate) fn new(
        identity: Arc<MemberIdentity>,
        highest_stored: Arc<AtomicU64>,
        log: LogView,
    ) -> Self {
        Self {
            identity,
            highest_stored,
            log,
            known: Mutex::default(),
            lost: watch::Sender::default(),
        }
    }

    /// Returns the record that is sent to other members.
    pub(crate) fn acknowledged(&self) -> Acknowledged {
        self.known.lock().acknowledged.clone()
    }

    /// Returns the record of votes that is sent to other members.
    pub(crate) fn voted(&self) -> Voted {
        self.known.lock().voted.clone()
    }

    /// Records that `member`, whose ID is bound to its disk, has stored a vote of this term.
    pub(crate) fn note_vote(&self, member: MemberId, term: u64) {
        let mut known = self.known.lock();
        let highest = known.voted.entry(member).or_default();
        *highest = term.max(*highest);
    }

    /// Records, on the leader, that `member`, whose ID is bound to its disk, has stored the log up
    /// to `matched`. Only committed entries count.
    pub(crate) fn note_matched(&self, member: MemberId, matched: u64, committed: u64) {
        let mut known = self.known.lock();
        if matched > known.unbound_until.get(&member).copied().unwrap_or(0) {
            known.raise(member, matched.min(committed));
        }
    }

    /// Makes this member stop.
    pub(crate) fn note_loss(&self, loss: Loss) {
        self.lost.send_if_modified(|lost| {
            let is_first = lost.is_none();
            lost.get_or_insert(loss);
            is_first
        });
    }

    /// Merges the records of another member, and compares them with this member's log.
    pub(crate) fn merge(&self, cluster_id: &str, epoch: u64, theirs: &Acknowledged, voted: &Voted) {
        let same_log = self.identity.shares_log(cluster_id, epoch);
        // These injected faults disable the check, so that tests can show that it is needed.
        if !same_log || faults::is(Fault::WipedAdmitted) || faults::is(Fault::DamageAccepted) {
            return;
        }
        for (member, term) in voted {
            self.note_vote(*member, *term);
        }
        let mut known = self.known.lock();
        for (member, index) in theirs {
            known.raise(*member, *index);
        }
        if let Some(&own) = theirs.get(&self.identity.member_id())
            && own > self.highest_stored.load(Ordering::Acquire)
        {
            self.note_loss(Loss::Entry(own));
        }
        if let Some(&own) = voted.get(&self.identity.member_id())
            && own > self.log.bounds().vote.map_or(0, |vote| vote.leader_id.term)
        {
            self.note_loss(Loss::Vote(own));
        }
    }

    /// Records that this member has stored a snapshot that ends at `index`.
    pub(crate) fn note_snapshot(&self, index: u64) {
        self.highest_stored.fetch_max(index, Ordering::AcqRel);
    }

    /// Ignores what `member` has acknowledged up to `index`, because it is being bound to a disk.
    pub(crate) fn note_binding(&self, member: MemberId, index: u64) {
        self.known.lock().unbound_until.insert(member, index);
    }

    /// Returns the loss because of which this member is stopping.
    pub(crate) fn loss(&self) -> Option<Loss> {
        *self.lost.borrow()
    }

    /// Returns a receiver for the first loss that is detected.
    pub(crate) fn losses(&self) -> watch::Receiver<Option<Loss>> {
        self.lost.subscribe()
    }

    /// Returns whether a log of `member` that ends at `last_index` lacks an acknowledged entry.
    pub(crate) fn lacks_entries(&self, member: MemberId, last_index: u64) -> bool {
        let acknowledged = self.known.lock().acknowledged.get(&member).copied();
        acknowledged.is_some_and(|index| index > last_index)
    }

    /// Records what another member reports about its own disk.
    pub(crate) fn note_report(&self, member: MemberId, rolled_back: bool) {
        let mut known = self.known.lock();
        if !rolled_back {
            known.reported.remove(&member);
        } else if known.reported.insert(member) {
            tracing::warn!(
                member,
                "a member stopped because its disk was rolled back; replace it"
            );
        }
    }

    pub(crate) fn is_reported(&self, member: MemberId) -> bool {
        self.known.lock().reported.contains(&member)
    }
}
