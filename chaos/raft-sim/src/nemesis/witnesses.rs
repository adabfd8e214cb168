//! Recognizes a rollback that no member could detect, and that has cost committed entries.
//!
//! Members keep each other's acknowledgements only in memory. If random crashes erase that record
//! before a rollback, the result can be the same as in the scenario `outage`.

use std::collections::BTreeSet;

use caprock_raft_store::{MemberId, Role};

use crate::event::What;

#[derive(Debug, Default)]
pub(super) struct Witnesses {
    /// The members that have not crashed since a leader last served.
    remembering: BTreeSet<MemberId>,
    is_rollback_unseen: bool,
    committed: u64,
    /// The last term that had a leader.
    led_term: u64,
}

impl Witnesses {
    pub(super) fn note_rollback(&mut self, member: MemberId) {
        self.is_rollback_unseen = self.remembering.iter().all(|id| *id == member);
    }

    /// Returns whether the event is the election of a leader that lacks committed entries, after a
    /// rollback without a witness.
    pub(super) fn is_fork(&mut self, what: &What, up: Vec<MemberId>) -> bool {
        match what {
            What::Crashed { member, .. } => {
                self.remembering.remove(member);
            }
            What::Applied(applied) => self.committed = self.committed.max(applied.index),
            What::Status { view, .. } => {
                let is_elected = view.role == Role::Leader && view.term > self.led_term;
                // A new leader's log ends with an entry of its own.
                let lacks_entries = is_elected && view.last_log.0 <= self.committed;
                self.committed = self.committed.max(view.committed.0);
                if is_elected {
                    self.led_term = view.term;
                }
                if view.ready {
                    self.remembering = up.into_iter().collect();
                }
                return lacks_entries && std::mem::take(&mut self.is_rollback_unseen);
            }
            _ => {}
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use caprock_raft_store::LogIndex;

    use super::*;
    use crate::event::View;

    fn leads(member: MemberId, term: u64, last_log: u64, ready: bool) -> What {
        let view = View {
            term,
            role: Role::Leader,
            last_log: LogIndex(last_log),
            committed: LogIndex(if ready { last_log } else { 0 }),
            ready,
            ..View::default()
        };
        let life = 1;
        What::Status { member, life, view }
    }

    #[test]
    fn rollback_is_a_fork_only_without_a_witness_and_with_lost_entries() {
        let is_fork = |crashed: &[MemberId], next_last_log| {
            let mut witnesses = Witnesses::default();
            assert!(!witnesses.is_fork(&leads(1, 1, 10, true), vec![1, 2, 3]));
            for member in crashed.iter().copied() {
                let disk = String::new();
                assert!(!witnesses.is_fork(&What::Crashed { member, disk }, Vec::new()));
            }
            witnesses.note_rollback(3);
            witnesses.is_fork(&leads(3, 2, next_last_log, false), vec![2, 3])
        };
        assert!(is_fork(&[1, 2], 8));
        assert!(!is_fork(&[1], 8), "member 2 remembers");
        assert!(!is_fork(&[1, 2], 11), "no entry is lost");
    }
}
