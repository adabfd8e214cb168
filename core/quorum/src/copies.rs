//! Judges how many members hold the data that is stored beside the log, such as workspaces.
//!
//! Such data never affects who is usable, so it delays no election and no vote. It only keeps a
//! member from being removed.

use std::collections::{BTreeMap, BTreeSet};

use crate::faults::{self, Fault};
use crate::{MemberId, Members, is_majority};

/// What one member has reported about the items that the state needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lacks<T> {
    /// Items that it does not hold completely.
    pub items: BTreeSet<T>,
    /// Whether it holds all others. A member that is behind does not know what it lacks.
    pub is_exhaustive: bool,
}

/// The reports of the members that respond, while the membership has stayed the same.
///
/// An item that is newer than the reports is on a majority of these voters, so no single member
/// other than a sole voter has its last copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copies<T> {
    /// The voters and the learners.
    pub members: Members,
    /// The voters.
    pub voters: Members,
    /// The reports.
    pub reports: BTreeMap<MemberId, Lacks<T>>,
}

impl<T: Ord> Copies<T> {
    /// Returns the members that are known to hold an item.
    pub fn holders(&self, item: &T) -> Members {
        let reports = self.reports.iter();
        let holding = reports.filter(|(_, it)| it.is_exhaustive && !it.items.contains(item));
        holding.map(|(id, _)| *id).collect()
    }

    /// Returns the items that at least one member lacks.
    pub fn lacked(&self) -> BTreeSet<&T> {
        self.reports.values().flat_map(|it| &it.items).collect()
    }

    /// Returns whether every member lacks an item. One that does not respond may have it.
    pub fn is_lost(&self, item: &T) -> bool {
        self.members.iter().all(|id| self.lacks(*id, item))
    }

    /// Returns whether so many voters lack an item that the loss of a minority could lose it.
    pub fn is_scarce(&self, item: &T) -> bool {
        let mut others = self.voters.clone();
        others.retain(|id| !self.lacks(*id, item));
        !is_majority(&others, std::slice::from_ref(&self.voters))
    }

    /// Returns whether the removal of a member could lose an item, or leave it to a single disk
    /// although several voters remain. Items that `is_written_off` selects do not count.
    pub fn may_have_last(&self, id: MemberId, is_written_off: impl Fn(&T) -> bool) -> bool {
        if faults::is(Fault::RemoveLastCopy) {
            return false;
        }
        // Keeping a member that is down protects only what no other member has.
        let responds = self.reports.contains_key(&id);
        let remaining = self.voters.iter().filter(|it| **it != id).count();
        let wanted = if responds && remaining > 1 { 2 } else { 1 };
        let others = self.reports.iter().filter(|(other, _)| **other != id);
        if others.filter(|(_, it)| it.is_exhaustive).count() < wanted {
            return true;
        }
        // A member that lacks a part of an item may still have the only intact copy of another
        // part, so it needs as many other holders as one that has everything.
        let is_at_risk =
            |item: &T| self.holders(item).iter().filter(|it| **it != id).count() < wanted;
        let mut lacked = self.lacked().into_iter();
        lacked.any(|item| !is_written_off(item) && is_at_risk(item))
    }

    fn lacks(&self, id: MemberId, item: &T) -> bool {
        (self.reports.get(&id)).is_some_and(|it| it.items.contains(item))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns three voters and a learner. Each word has the items that one of them lacks, and `?`
    /// if it is behind. A member whose word is `-` does not respond.
    fn copies(words: [&str; 4]) -> Copies<char> {
        let lacks = |word: &str| Lacks {
            items: word.chars().filter(char::is_ascii_alphabetic).collect(),
            is_exhaustive: !word.contains('?'),
        };
        let responding = (1..).zip(words).filter(|(_, word)| *word != "-");
        Copies {
            members: [1, 2, 3, 4].into(),
            voters: [1, 2, 3].into(),
            reports: responding.map(|(id, word)| (id, lacks(word))).collect(),
        }
    }

    fn last(words: [&str; 4]) -> Vec<MemberId> {
        let copies = copies(words);
        let has_last = |id: &MemberId| copies.may_have_last(*id, |item| *item == 'z');
        (1..=4).filter(has_last).collect()
    }

    #[test]
    fn item_with_one_holder_keeps_every_running_member() {
        assert!(last(["", "", "", ""]).is_empty());
        assert!(last(["a", "", "", ""]).is_empty());
        assert_eq!(last(["a", "b", "ab", "ab"]), [1, 2, 3, 4]);
        assert_eq!(last(["a", "a", "a", ""]), [1, 2, 3, 4]);
        assert_eq!(last(["a", "a", "-", ""]), [1, 2, 4]);
    }

    #[test]
    fn removal_of_a_running_member_leaves_two_copies_unless_one_voter_remains() {
        assert_eq!(last(["a", "", "", "a"]), [2, 3]);
        let mut shrinking = copies(["", "", "a", "a"]);
        shrinking.voters = [1, 2].into();
        assert!(!shrinking.may_have_last(1, |_| false));
    }

    #[test]
    fn member_that_is_silent_or_behind_is_not_a_copy() {
        assert_eq!(last(["", "-", "?", ""]), [1, 4]);
        assert_eq!(last(["", "-", "?", "?"]), [1, 3, 4]);
        assert!(last(["a", "a", "-", "a"]).contains(&3));
    }

    #[test]
    fn item_that_is_written_off_keeps_no_member() {
        assert!(last(["z", "z", "-", "z"]).is_empty());
    }

    #[test]
    fn item_is_lost_only_if_every_member_reports_so() {
        assert!(copies(["a", "a", "a?", "a"]).is_lost(&'a'));
        assert!(!copies(["a", "a", "a", "-"]).is_lost(&'a'));
        assert!(!copies(["a", "a", "a", "?"]).is_lost(&'a'));
    }

    #[test]
    fn item_is_scarce_without_a_majority_of_the_voters() {
        assert!(!copies(["a", "", "-", "a"]).is_scarce(&'a'));
        assert!(copies(["a", "a", "", ""]).is_scarce(&'a'));
    }
}
