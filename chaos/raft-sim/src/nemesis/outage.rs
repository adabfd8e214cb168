//! A rollback during a full outage, which no member can detect at the time.
//!
//! One member is cut off while the other two commit entries. All lose power, and one of the two
//! returns on an older disk. It forms a quorum with the member that was cut off, so committed
//! entries are lost. The third member returns last, and must not keep its different state silently.
//! The same holds for the spares, which have the lost entries too.

use caprock_raft_store::MemberId;
use turmoil::Sim;

use super::Nemesis;
use crate::disks::Loss;
use crate::event::What;
use crate::network::Cut;

/// How long the two members commit without the third.
const AHEAD_MS: u64 = 500;
const DOWN_MS: (u64, u64) = (100, 300);
const WITNESS_DOWN_MS: (u64, u64) = (1_500, 3_000);

/// An outage that has been prepared.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    rolled_back: MemberId,
    behind: MemberId,
    witness: MemberId,
    due_ms: u64,
}

impl Nemesis {
    /// Cuts off a follower, and schedules the outage. No other faults follow.
    pub(super) fn prepare_outage(&mut self, sim: &Sim<'_>, rolled_back: MemberId, now_ms: u64) {
        let mut others = self.others(rolled_back);
        if self.plan.spares > 0 {
            others.retain(|id| self.voters.contains(id));
        }
        others.sort_by_key(|id| Some(*id) == self.leader);
        let [behind, witness] = others[..] else {
            return;
        };
        self.note(format!("m{behind} is cut off before an outage"));
        let cuts = vec![Cut::Both(behind, rolled_back), Cut::Both(behind, witness)];
        self.network
            .cut(sim, cuts, now_ms + AHEAD_MS + DOWN_MS.0 / 2);
        self.next_fault_ms = u64::MAX;
        self.outage = Some(Outage {
            rolled_back,
            behind,
            witness,
            due_ms: now_ms + AHEAD_MS,
        });
    }

    /// Starts the outage when it is due.
    pub(super) fn step_outage(&mut self, sim: &Sim<'_>, now_ms: u64) {
        let Some(outage) = self.outage.take_if(|outage| outage.due_ms <= now_ms) else {
            return;
        };
        // If the new quorum reused a term, different entries would have equal IDs. If the
        // witness then won an election, only the master's comparison of digests would detect that.
        if self.terms.get(&outage.behind) != self.terms.get(&outage.witness) {
            return;
        }
        self.world.note_fork();
        self.world.record(What::Forked);
        self.doom(sim, outage.rolled_back, Loss::RolledBack, DOWN_MS);
        self.doom(sim, outage.behind, Loss::Unsynced, DOWN_MS);
        self.doom(sim, outage.witness, Loss::Unsynced, WITNESS_DOWN_MS);
        let voters = [outage.rolled_back, outage.behind, outage.witness];
        for spare in self.up().into_iter().filter(|id| !voters.contains(id)) {
            self.doom(sim, spare, Loss::Unsynced, WITNESS_DOWN_MS);
        }
    }
}
