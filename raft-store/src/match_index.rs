//! Derives a new leader's match indexes from the votes that it received.
//!
//! A new leader needs the match index of each follower. The engine finds it by a binary search with
//! one message per step, which took a fifth of a failover on a busy machine. But each vote names
//! the last entry of the voter. If the candidate's own last entry is from the same leader and not
//! older, the candidate has that entry, too, and by the log matching property (Ongaro and
//! Ousterhout 2014, section 5.3) both have the same entries before it.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use openraft::raft::{VoteRequest, VoteResponse};

use crate::MemberId;
use crate::types::{LogId, TypeConfig};

/// For each member, the term of its vote and the last entry that its log shares with the
/// candidate's.
#[derive(Debug, Default)]
pub(crate) struct MatchIndexes(Mutex<BTreeMap<MemberId, (u64, LogId)>>);

impl MatchIndexes {
    /// Records a granted vote, whose last entry is on the voter's disk and stays there. A member
    /// that rejects the vote may follow another leader, which could replace that entry.
    pub(crate) fn note_vote(
        &self,
        member: MemberId,
        request: &VoteRequest<TypeConfig>,
        response: &VoteResponse<TypeConfig>,
    ) {
        let term = request.vote.leader_id.term;
        let last = response.last_log_id.filter(|_| response.vote_granted);
        let shared = request.last_log_id.zip(last).filter(|(own, last)| {
            last.committed_leader_id() == own.committed_leader_id() && last.index() <= own.index()
        });
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match shared {
            Some((_, last)) => known.insert(member, (term, last)),
            None => known.remove(&member),
        };
    }

    /// Returns whether the member is known to have this entry and all earlier ones from the log of
    /// this term's leader.
    pub(crate) fn covers(&self, term: u64, member: MemberId, entry: LogId) -> bool {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let shared = known.get(&member);
        shared.is_some_and(|(of, last)| *of == term && entry.index() <= last.index())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{CommittedLeaderId, Vote};

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term), index)
    }

    /// Records member 2's vote for a candidate whose log ends with entry 90 of term 5.
    fn vote(indexes: &MatchIndexes, term: u64, last: Option<LogId>, granted: bool) {
        let vote = Vote::new(term, 1);
        let request = VoteRequest::new(vote, Some(id(5, 90)));
        indexes.note_vote(2, &request, &VoteResponse::new(vote, last, granted));
    }

    #[test]
    fn vote_with_a_shared_log_prefix_sets_the_match_index() {
        let indexes = MatchIndexes::default();
        vote(&indexes, 6, Some(id(5, 80)), true);
        assert!(indexes.covers(6, 2, id(3, 40)));
        assert!(indexes.covers(6, 2, id(5, 80)));
        assert!(!indexes.covers(6, 2, id(5, 81)), "it never had that one");
        assert!(!indexes.covers(7, 2, id(3, 40)), "another term");
        assert!(!indexes.covers(6, 3, id(3, 40)), "another member");
    }

    #[test]
    fn possibly_diverged_logs_are_searched() {
        let indexes = MatchIndexes::default();
        // The voter's log ends with entries of a deposed leader, which no other member has.
        vote(&indexes, 6, Some(id(4, 95)), true);
        assert!(!indexes.covers(6, 2, id(1, 1)));
        vote(&indexes, 6, Some(id(5, 80)), true);
        vote(&indexes, 7, None, true);
        assert!(!indexes.covers(6, 2, id(1, 1)), "an empty disk now");
    }

    #[test]
    fn rejected_vote_does_not_set_a_match_index() {
        let indexes = MatchIndexes::default();
        vote(&indexes, 6, Some(id(5, 80)), false);
        assert!(!indexes.covers(6, 2, id(1, 1)));
    }
}
