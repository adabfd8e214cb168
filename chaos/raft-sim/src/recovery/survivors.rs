//! The case in which a tool recovers two survivors, in the same second or in consecutive ones.

use anyhow::{Result, ensure};
use caprock_raft_store::offline::{self, NewEpoch};

use super::{EPOCH, OLD, RIVALS_MS, SETTLE_MS, Script};
use crate::machine::Machine;

const ONE: &str = "one of two recovered survivors continues";

impl Script<'_, '_> {
    pub(super) fn two_survivors(&mut self) -> Result<()> {
        let behind = self.rng.between(1, 2);
        self.crash(behind)?;
        if self.rng.chance(70) {
            self.pass(0, 4_000)?;
        }
        for machine in (1..=self.world.plan().members).filter(|it| *it != behind) {
            self.crash(machine)?;
        }
        let mut survivors = Vec::new();
        for machine in [1, 2] {
            let (directory, _) = self.world.life(machine);
            let log_end = offline::survey(&directory)?.last;
            let epoch = EPOCH + self.rng.between(0, 1);
            let state = Machine::new(machine, self.world.clone());
            offline::recover(&directory, NewEpoch::numbered(epoch), state)?;
            let note = format!("m{machine} is recovered from {log_end:?} as epoch {epoch}");
            self.site.note(self.world.now_ms(), &note);
            survivors.push((machine, epoch, log_end));
        }
        if self.rng.chance(50) {
            survivors.reverse();
        }
        let (first, second) = (survivors[0], survivors[1]);
        let is_late = self.rng.chance(25);
        self.start(first.0);
        match is_late {
            true => self.pass(RIVALS_MS + 4_000, RIVALS_MS + 6_000)?,
            false => self.pass(0, RIVALS_MS - 1_000)?,
        }
        self.start(second.0);
        self.pass(SETTLE_MS, SETTLE_MS)?;

        let has_stopped = [first.0, second.0].map(|it| self.site.has_stopped(it));
        ensure!(
            has_stopped[0] != has_stopped[1],
            "{ONE}: stopped are {has_stopped:?}"
        );
        let ((winner, epoch, log_end), loser) = match has_stopped[0] {
            true => (second, first),
            false => (first, second),
        };
        // One that has begun to serve may have accepted changes, so the logs no longer decide.
        let is_right = if is_late {
            winner == first.0
        } else {
            log_end >= loser.2
        };
        ensure!(is_right, "{ONE}: m{winner} is the wrong one");
        ensure!(
            !self.site.has_served(loser.0, loser.1),
            "{ONE}: both have served"
        );

        let since_ms = self.world.now_ms();
        for machine in 3..=self.world.plan().members {
            self.start(machine);
        }
        self.pass(SETTLE_MS, SETTLE_MS)?;
        let accepted = self.site.accepted_since(1, since_ms);
        ensure!(!accepted, "{OLD}: one has acknowledged a change");
        let works = self.site.accepted_since(epoch, self.world.now_ms() - 1_000);
        ensure!(
            works && self.site.all_follow(epoch),
            "{ONE}: it does not serve"
        );
        Ok(())
    }
}
