//! What a leader knows about the members at one time, and the decisions that follow from it.

use std::collections::BTreeMap;

use caprock_model::DurationMs;

use crate::faults::{self, Fault};
use crate::{KeyId, Keys, MemberId, Members, MissingKey, Purpose, is_majority};

/// The facts about one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The last entry that it has confirmed as durable.
    pub stored: Option<u64>,
    /// The time since it last answered, if it ever did. It is zero for the leader.
    pub silence: Option<DurationMs>,
    /// Whether its state is known to differ, or it has reported that it lost data.
    pub differs: bool,
    /// Whether it has answered heartbeats for a long time while no entries arrived at it.
    pub is_starved: bool,
}

/// Why the quorum cannot rely on a member. It prints as a phrase that follows the member's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    /// See [`Member::differs`].
    #[error("has a state that differs from the other members'")]
    Differs,
    /// It has not answered recently.
    #[error("is not responding")]
    Silent,
    /// It answers, but lacks the entry that is due.
    #[error("has not stored the end of the log")]
    Behind,
    /// It stores entries, but could not serve as the leader.
    #[error("{0}")]
    LacksKey(MissingKey),
}

/// Why a member cannot be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Too few voters are usable, now or afterwards.
    Quorum,
    /// It may be the only member that has this key.
    LastKey(Purpose),
}

/// A leader's knowledge of all members, including itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survey {
    /// The leader's ID.
    pub leader: MemberId,
    /// The voters. There are two sets during some membership changes.
    pub voters: Vec<Members>,
    /// The voters and the learners.
    pub members: BTreeMap<MemberId, Member>,
    /// The entry that a usable member has stored. See [`crate::LogEnds::due`].
    pub due: u64,
    /// The longest silence of a usable member.
    pub silence_max: DurationMs,
    /// The keys that the state needs, and those that the members have.
    pub keys: Keys,
}

impl Survey {
    /// Succeeds if the member is usable. This is the only definition.
    pub fn check(&self, id: MemberId) -> Result<(), Unusable> {
        self.check_log(id)?;
        let missing = self.keys.missing(id, &self.responding());
        missing.map_or(Ok(()), |key| Err(Unusable::LacksKey(key)))
    }

    /// Succeeds if the member helps to commit entries, for which it needs no key.
    pub fn check_log(&self, id: MemberId) -> Result<(), Unusable> {
        let member = self.members.get(&id).copied().unwrap_or_default();
        if member.differs {
            Err(Unusable::Differs)
        } else if member.silence.is_none_or(|it| it > self.silence_max) {
            Err(Unusable::Silent)
        } else if member.stored < Some(self.due) && !faults::is(Fault::AnsweringIsUsable) {
            Err(Unusable::Behind)
        } else {
            Ok(())
        }
    }

    /// Returns the usable voters and learners.
    pub fn usable(&self) -> Members {
        let ids = self.members.keys().copied();
        ids.filter(|id| self.check(*id).is_ok()).collect()
    }

    /// Returns the voters and learners that are usable, or would be if they had the keys.
    pub fn storing(&self) -> Members {
        let ids = self.members.keys().copied();
        ids.filter(|id| self.check_log(*id).is_ok()).collect()
    }

    /// Returns the members from which a key could be fetched.
    fn responding(&self) -> Members {
        let responds =
            |id: &MemberId| matches!(self.check_log(*id), Ok(()) | Err(Unusable::Behind));
        self.members.keys().copied().filter(responds).collect()
    }

    /// Returns whether a majority stores entries, so that they are committed.
    pub fn can_commit(&self) -> bool {
        is_majority(&self.storing(), &self.voters)
    }

    /// Returns whether the other members could commit entries without the leader.
    pub fn can_commit_without_leader(&self) -> bool {
        let mut storing = self.storing();
        storing.remove(&self.leader);
        is_majority(&storing, &self.voters)
    }

    /// Returns whether a change to these voters can be committed, and entries after it too.
    pub fn can_change_to(&self, voters: &Members) -> bool {
        self.can_commit() && is_majority(&self.storing(), std::slice::from_ref(voters))
    }

    /// Succeeds if removing this member loses neither the quorum nor a key. A usable voter must
    /// leave a usable majority behind, so that the keys survive the loss of any minority. Removing
    /// another voter makes nothing worse, and is how a cluster is repaired.
    pub fn check_removal(&self, id: MemberId) -> Result<(), Obstacle> {
        let mut left = self.voters.last().cloned().unwrap_or_default();
        let is_voter = left.remove(&id);
        if is_voter && !self.can_change_to(&left) {
            return Err(Obstacle::Quorum);
        }
        let responding = self.responding();
        let is_reported = responding.contains(&id);
        // A learner that is down has often never been started.
        if (is_voter || is_reported)
            && let Some(key) = self.keys.lost_with(id, is_reported, &(&left & &responding))
        {
            return Err(Obstacle::LastKey(key));
        }
        let usable = self.usable();
        match is_voter && usable.contains(&id) && !is_majority(&usable, &[left]) {
            true => Err(Obstacle::Quorum),
            false => Ok(()),
        }
    }

    /// Returns whether no other member that responds has a key that this one may have.
    pub(crate) fn may_have_last_key(&self, id: MemberId) -> bool {
        let mut others = self.responding();
        let is_reported = others.remove(&id);
        self.keys.lost_with(id, is_reported, &others).is_some()
    }

    /// Returns whether a majority is known to have a key that is in use, so that more data can be
    /// encrypted with it. Members may delete other keys at any time.
    pub fn majority_has(&self, id: &KeyId) -> bool {
        let responding = self.responding();
        let needed = self.keys.needed.iter().filter(|key| key.id == *id);
        let holders = needed.flat_map(|key| self.keys.holders(key, &responding));
        is_majority(&holders.map(|(id, _)| id).collect(), &self.voters)
    }

    /// Returns the key for whose lack this member is not ready and, if it leads, must transfer
    /// leadership. There is none while no voter is usable, because some member has to serve.
    pub fn key_for_readiness(&self, id: MemberId) -> Option<MissingKey> {
        let missing = self.keys.missing(id, &self.responding())?;
        let mut voters = self.voters.last()?.iter();
        voters.any(|id| self.check(*id).is_ok()).then_some(missing)
    }

    /// Returns how many more usable voters can fail.
    pub fn failure_tolerance(&self) -> u32 {
        let usable = self.usable();
        let spare = |set: &Members| {
            let majority = set.len() / 2 + 1;
            set.intersection(&usable).count().saturating_sub(majority)
        };
        let spare = self.voters.iter().map(spare).min().unwrap_or(0);
        u32::try_from(spare).unwrap_or(u32::MAX)
    }

    /// Returns the usable voter that should lead next: `wanted`, or else the one with the most
    /// entries.
    pub fn successor(&self, wanted: Option<MemberId>) -> Option<MemberId> {
        let eligible = self.voters.last()?.iter().copied().filter(|id| {
            *id != self.leader && wanted.is_none_or(|it| it == *id) && self.check(*id).is_ok()
        });
        // The last of equal elements wins, and the lowest ID should.
        eligible.rev().max_by_key(|id| self.members[id].stored)
    }

    /// Returns whether the leader is what keeps the other members from committing: its entries do
    /// not arrive, and they are a majority without it. A new leader would not help with members
    /// whose disks hang. Nor could fewer than a majority elect one, because this leader has the
    /// longest log and would refuse its vote.
    pub fn leader_must_step_down(&self) -> bool {
        let could_commit = |(id, member): &(&MemberId, &Member)| match self.check(**id) {
            Ok(()) | Err(Unusable::LacksKey(_)) => true,
            Err(Unusable::Behind) => member.is_starved,
            Err(Unusable::Differs | Unusable::Silent) => false,
        };
        let others = self.members.iter().filter(|(id, _)| **id != self.leader);
        let others: Members = others.filter(could_commit).map(|(id, _)| *id).collect();
        !self.can_commit()
            && is_majority(&others, &self.voters)
            && !faults::is(Fault::StarvingLeaderStays)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a survey by member 1 with one letter for each voter: `u`sable, `b`ehind, `s`tarved,
    /// `d`iffering or `q`uiet.
    fn survey(letters: &str) -> Survey {
        let member = |letter| Member {
            stored: Some(if matches!(letter, b'b' | b's') { 9 } else { 10 }),
            silence: Some(DurationMs(if letter == b'q' { 2_001 } else { 2_000 })),
            differs: letter == b'd',
            is_starved: letter == b's',
        };
        let members: BTreeMap<_, _> = (1..).zip(letters.bytes().map(member)).collect();
        Survey {
            leader: 1,
            voters: vec![members.keys().copied().collect()],
            members,
            due: 10,
            silence_max: DurationMs(2_000),
            keys: Keys::default(),
        }
    }

    #[test]
    fn answering_is_not_enough_to_be_usable() {
        let survey = survey("ubdq");
        assert_eq!(survey.check(1), Ok(()));
        assert_eq!(survey.check(2), Err(Unusable::Behind));
        assert_eq!(survey.check(3), Err(Unusable::Differs));
        assert_eq!(survey.check(4), Err(Unusable::Silent));
        assert_eq!(survey.check(5), Err(Unusable::Silent));
    }

    #[test]
    fn tolerance_counts_usable_voters_above_each_majority() {
        for (letters, tolerance) in [("u", 0), ("uuu", 1), ("uub", 0), ("buu", 0), ("uuuud", 1)] {
            assert_eq!(survey(letters).failure_tolerance(), tolerance, "{letters}");
        }
        let mut changing = survey("uuub");
        changing.voters = vec![Members::from([1, 2, 3])];
        assert_eq!(changing.failure_tolerance(), 1);
        changing.voters.push(Members::from([1, 2, 3, 4]));
        assert_eq!(changing.failure_tolerance(), 0);
    }

    #[test]
    fn change_needs_usable_majorities_before_and_after() {
        assert!(survey("uub").can_change_to(&Members::from([1, 2])));
        assert!(!survey("uub").can_change_to(&Members::from([1, 3])));
        assert!(!survey("ub").can_change_to(&Members::from([1])));
    }

    #[test]
    fn successor_is_a_usable_voter() {
        assert_eq!(survey("uuu").successor(None), Some(2));
        assert_eq!(survey("uuu").successor(Some(3)), Some(3));
        assert_eq!(survey("udbuq").successor(None), Some(4));
        assert_eq!(survey("udu").successor(Some(2)), None);
        assert_eq!(survey("ubq").successor(None), None);
        assert!(survey("buu").can_commit_without_leader());
        assert!(!survey("uub").can_commit_without_leader());
    }

    #[test]
    fn leader_steps_down_only_if_the_others_would_do_better() {
        for letters in ["uss", "uusss", "usssq"] {
            assert!(survey(letters).leader_must_step_down(), "{letters}");
        }
        for letters in ["uuu", "uus", "buu", "ubb", "usb", "usq", "usd", "us", "b"] {
            assert!(!survey(letters).leader_must_step_down(), "{letters}");
        }
    }
}
