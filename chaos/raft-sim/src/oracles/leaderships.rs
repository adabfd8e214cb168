//! A leadership sees every entry that it did not propose before it begins, and it ends soon after
//! its lease. `caprock-sim` assumes this as `new_serial`, `new_term_after_restart`, `caught_up`,
//! `no_late_entry` and `deposed`.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use caprock_raft_store::{LeadershipId, MemberId};

use crate::event::{Event, What};
use crate::oracles::Oracle;
use crate::oracles::history::History;

/// The store waits for four leases, and may notice the loss one lease late.
const LEASES_MAX: u64 = 5;

#[derive(Default)]
pub(super) struct Leaderships {
    /// The last leadership of each running process.
    last: BTreeMap<MemberId, LeadershipId>,
    /// The index up to which each leader had applied the log when its leadership began.
    began_at: BTreeMap<LeadershipId, u64>,
    /// The leadership that has made each proposal.
    authors: BTreeMap<u64, LeadershipId>,
    /// The index of the last applied proposal of each leadership.
    ends: BTreeMap<LeadershipId, u64>,
}

impl Leaderships {
    /// Checks that every entry of a leadership precedes the beginning of all later ones.
    fn check(&self) -> Result<()> {
        for (earlier, index) in &self.ends {
            for (later, began_at) in self.began_at.range(earlier..).skip(1) {
                ensure!(
                    index <= began_at,
                    "{later:?} began at index {began_at}, and {earlier:?} has entry {index}"
                );
            }
        }
        Ok(())
    }
}

impl Oracle for Leaderships {
    fn name(&self) -> &'static str {
        "a leadership knows its whole log"
    }

    fn observe(&mut self, event: &Event, history: &History) -> Result<()> {
        match event.what {
            What::Started { member, .. } => {
                self.last.remove(&member);
            }
            What::Leads { member, leadership } => {
                let last = self.last.insert(member, leadership);
                let is_new = match last {
                    Some(last) => last.serial < leadership.serial,
                    None => self.began_at.keys().all(|it| it.term != leadership.term),
                };
                ensure!(is_new, "m{member} begins {leadership:?}, which is not new");
                self.began_at.insert(leadership, history.position(member));
                self.check()?;
            }
            What::LeadsWithoutLease { member, leases } => ensure!(
                leases <= LEASES_MAX,
                "m{member} keeps its leadership for {leases} lease periods without a quorum"
            ),
            What::Proposed {
                leadership,
                proposal,
                ..
            } => {
                self.authors.insert(proposal, leadership);
            }
            What::Applied(ref applied) => {
                if let Some(author) = applied.proposal.map(|it| self.authors[&it]) {
                    let end = self.ends.entry(author).or_default();
                    *end = applied.index.max(*end);
                    self.check()?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}
