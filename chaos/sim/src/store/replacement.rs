//! The operator replaces the oldest master: a new one joins, and the old one is removed as soon as
//! the real guard of the last copy allows it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use caprock_quorum::copies::{Copies, Lacks};
use caprock_registry::LogIndex;

use crate::node::Node;
use crate::world::World;

#[derive(Debug, Default)]
pub(super) struct Replacements {
    /// For each replacement that has not begun, how long the new master's disk is full.
    planned: VecDeque<Option<i64>>,
    /// The term and the voters that the leader has last seen, and its applied index at that time.
    seen: Option<((u64, BTreeSet<usize>), LogIndex)>,
}

impl Replacements {
    /// A real member that has lost its disk returns under a new ID, which changes the membership.
    pub fn forget_reports(&mut self) {
        self.seen = None;
    }
}

impl World {
    pub(crate) fn plan_replacement(&mut self, full_ms: Option<i64>) {
        self.store.replacements.planned.push_back(full_ms);
    }

    pub(super) fn advance_replacement(&mut self) {
        let present = self.members.iter().filter(|it| it.present).count();
        if present > self.case.members {
            return self.remove_oldest_member();
        }
        if !self.quiet
            && let Some(full_ms) = self.store.replacements.planned.pop_front()
        {
            let member = self.members.len();
            self.add_member();
            self.set_clock(member);
            self.fill_store(member, full_ms.unwrap_or(0));
        }
    }

    fn remove_oldest_member(&mut self) {
        let serves = |it: &usize| self.is_in_office(*it) && self.members[*it].process.is_up();
        let (leader, voters) = (self.quorum.leader.filter(serves), &self.quorum.voters);
        let oldest = voters.first().filter(|_| voters.len() > self.case.members);
        let (Some(leader), Some(&oldest)) = (leader, oldest) else {
            return;
        };
        if leader == oldest {
            return self.transfer(0);
        }
        let copies = self.assess_copies(leader);
        if !copies.may_have_last(oldest as u64, |_| false) && self.remove_voter(oldest) {
            self.lose_store(oldest);
        }
    }

    fn assess_copies(&mut self, leader: usize) -> Copies<caprock_store_core::Key> {
        let membership = (self.quorum.term, self.quorum.voters.clone());
        let applied = self.members[leader].registry.applied();
        let seen = &mut self.store.replacements.seen;
        seen.take_if(|it| it.0 != membership);
        let since = seen.get_or_insert((membership, applied)).1;
        let mut reports = BTreeMap::new();
        for member in self.members_near(Node::Member(leader)) {
            let lacks = Lacks {
                items: BTreeSet::from_iter(self.shelf(member).ledger.incomplete_trees()),
                is_exhaustive: self.members[member].registry.applied() >= since,
            };
            reports.insert(member as u64, lacks);
        }
        let voters = BTreeSet::from_iter(self.quorum.voters.iter().map(|it| *it as u64));
        Copies {
            members: voters.clone(),
            voters,
            reports,
        }
    }
}
