//! Tracks when a majority last acknowledged this leader, which determines its lease.
//!
//! openraft computes this time too, but it treats one response as an acknowledgement of every
//! message that the response confirms. A leader that resumes from a system suspend finds old
//! responses waiting, and openraft briefly assumes that a majority has just responded. Here each
//! response counts for one message only, and responses to messages sent before the suspend are
//! ignored.

mod sleep;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::MemberId;
use sleep::Sleep;

/// For each member, the send time of the newest message that it has acknowledged.
#[derive(Debug, Default)]
pub(crate) struct Acks(Mutex<Known>);

type Times = BTreeMap<MemberId, Instant>;

#[derive(Debug, Default)]
struct Known {
    /// The term of the leadership; answers to older terms are ignored.
    term: u64,
    sent_at: Times,
    /// For each member, the time until which it is known not to vote for another candidate.
    promised_until: Times,
    sleep: Sleep,
    /// When a system suspend was last detected. Responses to messages sent before then are ignored.
    awake_since: Option<Instant>,
    /// The last term in which this member released its followers from their promises.
    released_term: u64,
}

impl Known {
    fn wake_up(&mut self, now: Instant) {
        self.sent_at.clear();
        self.promised_until.clear();
        self.awake_since = Some(now);
    }
}

impl Acks {
    fn known(&self) -> MutexGuard<'_, Known> {
        let mut known = self.0.lock();
        if known.sleep.was_suspended() {
            tracing::warn!("system suspend detected; discarding the leader lease");
            known.wake_up(Instant::now());
        }
        known
    }

    /// Records that a member has acknowledged the message that this leader sent at `sent_at`, and
    /// the lease that the response gives.
    pub(crate) fn note(&self, term: u64, member: MemberId, sent_at: Instant, lease: Duration) {
        let mut known = self.known();
        if term > known.term {
            known.term = term;
            known.sent_at.clear();
            known.promised_until.clear();
        }
        let is_recent = known.awake_since.is_none_or(|since| sent_at > since);
        if term == known.term && is_recent {
            let latest = known.sent_at.entry(member).or_insert(sent_at);
            *latest = sent_at.max(*latest);
            let until = known.promised_until.entry(member).or_insert(sent_at);
            *until = (sent_at + lease).max(*until);
        }
    }

    /// Gives up the lease of this term, because a transfer lets its target win at any time.
    pub(crate) fn release(&self, term: u64) {
        let mut known = self.known();
        known.released_term = term.max(known.released_term);
    }

    pub(crate) fn is_released(&self, term: u64) -> bool {
        self.known().released_term >= term
    }

    /// Returns the latest time, at most `now`, at which a majority of each voter set still followed
    /// this leader. There are two sets during a membership change. The leader counts itself if it
    /// is in the set.
    pub(crate) fn of_quorum(
        &self,
        term: u64,
        leader: Option<MemberId>,
        voters: &[BTreeSet<MemberId>],
        now: Instant,
    ) -> Option<Instant> {
        let known = self.known();
        of_majority(&known.sent_at, leader, now, voters).filter(|_| term == known.term)
    }

    /// Returns when the lease ends, which is at `own_end` at the latest.
    pub(crate) fn lease_end(
        &self,
        term: u64,
        leader: MemberId,
        voters: &[BTreeSet<MemberId>],
        own_end: Instant,
    ) -> Option<Instant> {
        let known = self.known();
        let end = of_majority(&known.promised_until, Some(leader), own_end, voters);
        end.filter(|_| term == known.term)
    }
}

/// Returns the latest time that a majority of each set has reached. The leader's time is `own`.
fn of_majority(
    times: &Times,
    leader: Option<MemberId>,
    own: Instant,
    voters: &[BTreeSet<MemberId>],
) -> Option<Instant> {
    let of_set = |set: &BTreeSet<MemberId>| {
        let of = |id: &MemberId| match Some(*id) == leader {
            true => Some(own),
            false => times.get(id).copied(),
        };
        let mut times: Vec<Instant> = set.iter().filter_map(of).collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        times.get(set.len() / 2).copied()
    };
    let times: Option<Vec<Instant>> = voters.iter().map(of_set).collect();
    times?.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(270);

    #[test]
    fn lease_lasts_while_a_majority_keeps_its_promises() {
        let (acks, start) = (Acks::default(), Instant::now());
        let at = |ms: u64| start + Duration::from_millis(ms);
        let three = [BTreeSet::from([1, 2, 3])];
        let end = || acks.lease_end(7, 1, &three, at(1_000));
        acks.note(7, 2, at(50), Duration::from_millis(90));
        assert_eq!(end(), Some(at(140)));
        acks.note(7, 3, at(10), LEASE);
        assert_eq!(end(), Some(at(280)), "the older promise is the longer one");
        acks.note(7, 3, at(60), Duration::from_millis(90));
        assert_eq!(end(), Some(at(280)));
        acks.known().wake_up(at(70));
        assert_eq!(end(), None);
    }

    #[test]
    fn lease_needs_a_majority_of_each_voter_set() {
        let (acks, start) = (Acks::default(), Instant::now());
        let at = |ms: u64| start + Duration::from_millis(ms);
        let (three, five) = (BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 3, 4, 5]));
        let of = |term, sets: &[BTreeSet<MemberId>]| acks.of_quorum(term, Some(1), sets, at(100));
        assert_eq!(of(7, std::slice::from_ref(&three)), None);
        acks.note(7, 2, at(10), LEASE);
        assert_eq!(of(7, std::slice::from_ref(&three)), Some(at(10)));
        assert_eq!(of(7, std::slice::from_ref(&five)), None, "two of five");
        acks.note(7, 3, at(5), LEASE);
        assert_eq!(of(7, std::slice::from_ref(&three)), Some(at(10)));
        assert_eq!(of(7, &[three.clone(), five]), Some(at(5)));
        let without = acks.of_quorum(7, None, std::slice::from_ref(&three), at(100));
        assert_eq!(without, Some(at(5)), "it takes both of the others");
        // An older message is answered later.
        acks.note(7, 2, at(8), LEASE);
        assert_eq!(of(7, std::slice::from_ref(&three)), Some(at(10)));
        assert_eq!(of(8, std::slice::from_ref(&three)), None);
        acks.note(8, 3, at(20), LEASE);
        acks.note(7, 2, at(30), LEASE);
        assert_eq!(of(8, &[three]), Some(at(20)), "only of this term");
    }

    #[test]
    fn messages_sent_before_a_suspend_are_ignored() {
        let (acks, start) = (Acks::default(), Instant::now());
        let at = |ms: u64| start + Duration::from_millis(ms);
        let three = [BTreeSet::from([1, 2, 3])];
        acks.note(7, 2, at(10), LEASE);
        assert_eq!(acks.of_quorum(7, Some(1), &three, at(30)), Some(at(10)));
        acks.known().wake_up(at(20));
        assert_eq!(acks.of_quorum(7, Some(1), &three, at(30)), None);
        acks.note(7, 2, at(15), LEASE);
        assert_eq!(acks.of_quorum(7, Some(1), &three, at(30)), None);
        acks.note(7, 2, at(25), LEASE);
        assert_eq!(acks.of_quorum(7, Some(1), &three, at(30)), Some(at(25)));
    }
}
