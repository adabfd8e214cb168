//! The masters: their elections, their chores, and their replacement.

use std::cell::RefMut;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_model::Millis;
use caprock_model::tree::Manifest;
use caprock_quorum::copies::{Copies, Lacks};
use caprock_store_core::keeper::{self, Sweep};
use caprock_store_core::{Key, Ledger, Seat};

use super::disk::Disk;
use super::{Sim, Verdict, units};

/// The interval at which a master looks for deleted files, in milliseconds.
const SURVEY_MS: i64 = 30_000;

#[derive(Debug, Default)]
pub(super) struct Member {
    pub disk: Disk,
    /// Until when it is down or cut off.
    pub away_until: Millis,
    /// Whether it returns as a new process.
    pub has_crashed: bool,
    /// The number of its processes so far.
    pub life: u32,
    applied: usize,
    /// The term in which it has last counted the recorded trees.
    pub counted_term: u64,
}

impl Sim {
    pub(super) fn add_member(&mut self) {
        let id = self.members.keys().last().map_or(1, |it| it + 1);
        let mut member = Member::default();
        member.disk.capacity = self.capacity;
        member.disk.now.set(self.now);
        self.members.insert(id, member);
    }

    pub(super) fn disk(&self, id: u64) -> &Disk {
        &self.members[&id].disk
    }

    pub(super) fn ledger(&self, id: u64) -> RefMut<'_, Ledger> {
        self.disk(id).ledger.borrow_mut()
    }

    /// Returns the members that reach each other.
    pub(super) fn running(&self) -> Vec<u64> {
        let running = self
            .members
            .iter()
            .filter(|(_, it)| it.away_until <= self.now);
        running.map(|(id, _)| *id).collect()
    }

    pub(super) fn seats(&self) -> Vec<Seat> {
        let seat = |member: &u64| Seat {
            member: *member,
            votes: true,
            vote_changes: false,
        };
        self.members.keys().map(seat).collect()
    }

    /// Restarts the members that return from a crash, and elects a leader if there is a quorum.
    pub(super) fn elect(&mut self) -> Verdict {
        let (running, now) = (self.running(), self.now);
        for member in self.members.values_mut() {
            if member.away_until <= now && std::mem::take(&mut member.has_crashed) {
                let mut ledger = Ledger::default();
                for (key, data) in member.disk.files.get_mut().iter() {
                    ledger.adopt(key, data.len() as u32, now);
                }
                member.disk.ledger.replace(ledger);
                member.life += 1;
                member.applied = 0;
            }
        }
        let has_quorum = 2 * running.len() > self.members.len();
        if self
            .leader
            .is_some_and(|it| !has_quorum || !running.contains(&it))
        {
            self.depose()?;
        }
        if self.leader.is_none() && has_quorum {
            self.leader = self.rng.pick(&running).copied();
            self.term += 1;
            self.note(|| format!("{:?} leads", self.leader));
        }
        Ok(())
    }

    /// Ends a term. A record that is on its way is in the log by then, or never.
    pub(super) fn depose(&mut self) -> Verdict {
        self.leader = None;
        let rng = &mut self.rng;
        self.landings.retain(|_| rng.chance(50));
        self.land(true)
    }

    /// Applies the log on a member.
    pub(super) fn catch_up(&mut self, id: u64) {
        let Some(member) = self.members.get_mut(&id) else {
            return;
        };
        for (tree, is_recorded) in &self.log[member.applied..] {
            member
                .disk
                .ledger
                .get_mut()
                .set_recorded(tree, *is_recorded);
        }
        member.applied = self.log.len();
    }

    pub(super) fn do_chores(&mut self, id: u64) -> Verdict {
        if self.leader.is_some() && self.rng.chance(40) {
            self.catch_up(id);
        }
        if self.rng.chance(if self.is_quiet { 50 } else { 10 }) {
            self.read_manifests(id)?;
            let missing = self.ledger(id).missing().clone();
            for key in &missing {
                self.obtain(id, key)?;
            }
        }
        if self.rng.chance(25) {
            self.clean(id, 0)?;
        }
        if self.now.0 % SURVEY_MS == 0 {
            self.check_files(id, false);
        }
        Ok(())
    }

    /// Checks all files of a member, and returns whether that has worked.
    pub(super) fn check_files(&self, id: u64, reads: bool) -> bool {
        let keys = Vec::from_iter(self.ledger(id).files_after(None).map(|it| it.0.clone()));
        let check = if reads {
            keeper::verify::<Disk>
        } else {
            keeper::confirm::<Disk>
        };
        check(self.disk(id), &keys).is_ok()
    }

    pub(super) fn read_manifests(&mut self, id: u64) -> Verdict {
        let unread = self.ledger(id).unread_trees();
        for tree in unread {
            let Some(encoded) = self.fetch(id, &tree)? else {
                if self.running().len() == self.members.len() {
                    self.ledger(id).set_lost(&tree);
                }
                continue;
            };
            let manifest = Manifest::decode(&encoded).map_err(|error| error.to_string())?;
            self.ledger(id).set_manifest(&tree, Arc::new(manifest));
            self.put(id, &[(&tree, &encoded)])?;
        }
        Ok(())
    }

    /// Reads a chunk on a member, which asks the others for what it lacks.
    pub(super) fn fetch(&mut self, id: u64, key: &Key) -> Verdict<Option<Vec<u8>>> {
        let mut data = Vec::new();
        for holder in [id].into_iter().chain(self.running()) {
            if matches!(keeper::read(self.disk(holder), key, &mut data), Ok(true)) {
                self.judge_read(holder, key, &data)?;
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    /// Fetches and stores a chunk, unless the member has it. Returns whether it does afterwards.
    pub(super) fn obtain(&mut self, id: u64, key: &Key) -> Verdict<bool> {
        if self.ledger(id).stored_size(key).is_some() {
            return Ok(true);
        }
        match self.fetch(id, key)? {
            Some(data) => self.put(id, &[(key, &data)]),
            None => Ok(false),
        }
    }

    /// Stores chunks, for which spare ones give way. Returns whether that has worked.
    pub(super) fn put(&mut self, id: u64, chunks: &[(&Key, &[u8])]) -> Verdict<bool> {
        loop {
            match keeper::put(self.disk(id), chunks) {
                Ok(false) if self.clean(id, units(chunks.len()))? > 0 => {}
                outcome => return Ok(matches!(outcome, Ok(true))),
            }
        }
    }

    /// Sweeps, if a leader confirms the member's registry. Returns how much has come free.
    pub(super) fn clean(&mut self, id: u64, wanted: u64) -> Verdict<u64> {
        let sweep = Sweep {
            as_of: self.now,
            retention: self.retention,
            limit: self.limit,
            wanted,
        };
        let is_needed = {
            let ledger = self.ledger(id);
            ledger.needs_sweep(self.now, self.retention) || ledger.is_crowded(self.limit)
        };
        if self.leader.is_none() || !is_needed && wanted == 0 {
            return Ok(0);
        }
        self.catch_up(id);
        let freed = keeper::sweep(self.disk(id), sweep).unwrap_or(0);
        self.judge_deletions(id)?;
        Ok(freed)
    }

    /// Removes the oldest member of a quorum that has one too many, if the real guard allows that
    /// after the members have confirmed their files.
    pub(super) fn shrink_quorum(&mut self) -> Verdict {
        let running = self.running();
        let oldest = self
            .members
            .keys()
            .next()
            .copied()
            .filter(|it| running.contains(it));
        let is_due = self.members.len() > self.voters && self.leader.is_some();
        let Some(oldest) = oldest.filter(|_| is_due && self.rng.chance(25)) else {
            return Ok(());
        };
        // The log orders a change of the members after the records that were proposed before it.
        self.land(true)?;
        let mut reports = BTreeMap::new();
        for id in running {
            self.catch_up(id);
            let is_exhaustive = self.check_files(id, false);
            let items = BTreeSet::from_iter(self.ledger(id).incomplete_trees());
            reports.insert(
                id,
                Lacks {
                    items,
                    is_exhaustive,
                },
            );
        }
        let members = BTreeSet::from_iter(self.members.keys().copied());
        let copies = Copies {
            voters: members.clone(),
            members,
            reports,
        };
        // A confirmation reads no file, so only a second remaining voter covers a flipped bit.
        let is_lone_copy_damaged = self.voters == 1 && self.has_unknown_damage();
        if copies.may_have_last(oldest, |_| false) || is_lone_copy_damaged {
            return Ok(());
        }
        self.note(|| format!("{oldest} is removed"));
        self.members.remove(&oldest);
        self.counts.replaced += 1;
        if self.leader == Some(oldest) {
            self.depose()?;
        }
        self.judge_copies()
    }
}
