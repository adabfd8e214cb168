//! Compares the digests of the members' states at one log index.
//!
//! A member that differs is stopped, so only a majority of all voters that agree with each other
//! is evidence. That majority keeps running. A bug that gives every member another digest
//! therefore stops none of them.

use std::collections::BTreeMap;

use crate::{MemberId, Members, is_majority};

/// The result of a comparison for one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Its state is that of a majority of the voters.
    Agrees,
    /// A majority of the voters has another state.
    Differs,
    /// Another member has another state, and no majority agrees.
    Disputed,
}

/// Returns a finding for each member, unless the digests prove nothing. The members in `differing`
/// are known to differ, and so are no witnesses against others.
pub fn compare<D: Eq>(
    digests: &BTreeMap<MemberId, D>,
    voters: &[Members],
    differing: &Members,
) -> BTreeMap<MemberId, Finding> {
    let witnesses = || digests.iter().filter(|(id, _)| !differing.contains(id));
    let holders = |digest: &D| -> Members {
        let same = witnesses().filter(|(_, other)| *other == digest);
        same.map(|(id, _)| *id).collect()
    };
    let mut candidates = digests.values();
    let majority = candidates.find(|digest| is_majority(&holders(digest), voters));
    let finding = |(id, digest): (&MemberId, &D)| {
        let finding = match majority {
            Some(majority) if majority == digest => Finding::Agrees,
            Some(_) => Finding::Differs,
            None if witnesses().all(|(_, other)| other == digest) => return None,
            None => Finding::Disputed,
        };
        Some((*id, finding))
    };
    witnesses().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares members 1 and up, with one letter for each digest and `-` for no response. The
    /// result has `=` for agreement, `!` for a difference, `~` for a dispute and `?` otherwise.
    fn compared(digests: &str, voters: &[&[MemberId]], differing: &[MemberId]) -> String {
        let members = (1..).zip(digests.bytes());
        let answers = members.clone().filter(|(_, digest)| *digest != b'-');
        let set = |ids: &[MemberId]| ids.iter().copied().collect::<Members>();
        let voters: Vec<Members> = voters.iter().map(|ids| set(ids)).collect();
        let findings = compare(&answers.collect(), &voters, &set(differing));
        let sign = |(id, _)| match findings.get(&id) {
            Some(Finding::Agrees) => '=',
            Some(Finding::Differs) => '!',
            Some(Finding::Disputed) => '~',
            None => '?',
        };
        members.map(sign).collect()
    }

    #[test]
    fn only_a_majority_of_voters_decides_which_member_differs() {
        let of_three = |digests| compared(digests, &[&[1, 2, 3]], &[]);
        assert_eq!(of_three("aaa"), "===");
        assert_eq!(of_three("aa-"), "==?");
        assert_eq!(of_three("baa"), "!==");
        assert_eq!(of_three("aabb"), "==!!");
        assert_eq!(of_three("ab-"), "~~?");
        assert_eq!(of_three("abcb"), "~~~~");
        assert_eq!(of_three("a--a"), "????");
    }

    #[test]
    fn membership_change_needs_both_majorities() {
        assert_eq!(compared("aab-", &[&[1, 2, 3], &[1, 2, 3, 4]], &[]), "~~~?");
    }

    #[test]
    fn member_that_differs_cannot_outvote_the_last_correct_one() {
        assert_eq!(compared("bba", &[&[1, 2, 3]], &[1]), "?~~");
    }
}
