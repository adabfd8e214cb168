//! All followers hang for so long that the leader ends its leadership, and their heartbeats return
//! before their disks. The leader usually resumes in its term, with entries that are not committed.

use turmoil::Sim;

use super::Nemesis;
use crate::network::Cut;

/// Mostly longer than the four leases after which a leadership ends.
const HANG_MS: (u64, u64) = (1_200, 3_000);
/// How much later the disks return.
const DISKS_LAST_MS: (u64, u64) = (0, 1_000);

impl Nemesis {
    /// Starts the hang if it is due and no other fault is active, and returns whether it has.
    pub(super) fn hang_majority(&mut self, sim: &Sim<'_>, now_ms: u64) -> bool {
        let is_due = self.next_hang_ms.is_some_and(|at| at <= now_ms);
        let leader = self.leader.filter(|_| is_due && self.is_settled());
        let Some(leader) = leader else {
            return false;
        };
        self.next_hang_ms = None;
        self.note(format!("all followers of m{leader} hang"));
        let until_ms = now_ms + self.rng.between(HANG_MS.0, HANG_MS.1);
        let disks_until_ms = until_ms + self.rng.between(DISKS_LAST_MS.0, DISKS_LAST_MS.1);
        let disks_until_ms = disks_until_ms.min(self.plan.heal_at_ms);
        let followers = self.others(leader);
        let mut cuts = Vec::new();
        for (position, id) in followers.iter().enumerate() {
            self.world.hang_disk(*id, disks_until_ms);
            cuts.push(Cut::Held(leader, *id));
            // A process that hangs asks for no votes.
            let others = &followers[..position];
            cuts.extend(others.iter().map(|other| Cut::Both(*id, *other)));
        }
        self.network.cut(sim, cuts, until_ms);
        self.next_fault_ms = self.next_fault_ms.max(disks_until_ms);
        true
    }
}
