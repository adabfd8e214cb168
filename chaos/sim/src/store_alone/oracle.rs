//! The promises of the store, judged by the bytes on the disks and never by a ledger:
//!
//! - A read returns the bytes that were sent. A member confirms only what it has intact.
//! - A tree is recorded only on a majority. No member deletes a part of it, and no removal takes
//!   its last intact copy.
//! - An owner is promised no more than its share, and an upload that keeps sending gets all that it
//!   was promised.
//! - Whatever fits is stored, also beside abandoned uploads and one full disk.
//! - In the end, each master has exactly the recorded trees.

use std::collections::BTreeSet;

use caprock_model::account::Work;
use caprock_model::tree::Digest;
use caprock_model::{DurationMs, Millis};
use caprock_store_core::{Full, HOLD, Key, PATIENCE};

use super::uploads::{Landing, Tree, Upload};
use super::{OWNERS, STEP_MS, Sim, Verdict, units};

/// The time for the uploads that wait when the faults end. Some of their clients are slow.
const QUEUE_MS: i64 = 1_200_000;
/// The time for one upload on an idle cluster. No promise expires by itself within it.
const PROBE_MS: i64 = 45_000;

impl Sim {
    pub(super) fn judge_read(&self, id: u64, key: &Key, data: &[u8]) -> Verdict {
        if Digest::of(data) != key.digest {
            return Err(format!("{id} serves other bytes for {key:?}"));
        }
        Ok(())
    }

    pub(super) fn judge_confirmation(&self, id: u64, tree: &Tree) -> Verdict {
        let mut parts = tree.parts.iter();
        match parts
            .find(|(key, data)| !self.disk(id).has(key, data) && !self.is_in_bucket(key, data))
        {
            Some((key, _)) => Err(format!("{id} confirms a chunk that it lacks: {key:?}")),
            None => Ok(()),
        }
    }

    pub(super) fn judge_majority(&self, landing: &Landing) -> Verdict {
        for (key, data) in landing.trees.iter().flat_map(|it| &it.parts) {
            if 2 * self.copies(key, data) <= self.members.len() {
                return Err(format!("{key:?} is committed on a minority"));
            }
        }
        Ok(())
    }

    pub(super) fn judge_deletions(&self, id: u64) -> Verdict {
        let confirmed = self.landings.iter().filter(|it| it.holders.contains(&id));
        let confirmed = Vec::from_iter(confirmed.flat_map(|it| &it.trees));
        for key in self.disk(id).deleted.take() {
            if self.needed.contains_key(&key)
                || confirmed.iter().any(|it| it.parts.contains_key(&key))
            {
                return Err(format!("{id} deletes {key:?}, which a tree needs"));
            }
        }
        Ok(())
    }

    /// Checks the records after a change.
    pub(super) fn judge_records(&mut self) -> Verdict {
        let parts = self.records.values().flat_map(|it| it.parts.clone());
        self.needed = parts.collect();
        let used = units(self.needed.len());
        if used > self.limit * 3 / 2 && !self.was_blind {
            return Err(format!("{used} bytes exceed the limit of {}", self.limit));
        }
        self.judge_copies()
    }

    pub(super) fn judge_copies(&self) -> Verdict {
        match self
            .needed
            .iter()
            .find(|(key, data)| self.copies(key, data) == 0)
        {
            Some((key, _)) => Err(format!("{key:?} has no intact copy")),
            None => Ok(()),
        }
    }

    /// Checks an upload that has just been promised room.
    pub(super) fn judge_share(&self, upload: &Upload) -> Verdict {
        if self.fits_share(upload, 0) || self.was_blind {
            return Ok(());
        }
        Err(format!(
            "the chunks of upload {} exceed the limit",
            upload.number
        ))
    }

    pub(super) fn judge_refusal(&self, upload: &Upload, full: Full) -> Verdict {
        let is_owed = upload.promised_in == Some(self.term) && upload.pace_ms < PATIENCE.0 / 2;
        if is_owed && !self.was_blind {
            return Err(format!(
                "upload {} is refused despite its promise: {full:?}",
                upload.number
            ));
        }
        Ok(())
    }

    fn copies(&self, key: &Key, data: &[u8]) -> usize {
        if self.is_in_bucket(key, data) {
            return self.members.len();
        }
        self.members
            .values()
            .filter(|it| it.disk.has(key, data))
            .count()
    }

    /// Returns whether a member has a file with other bytes than its name says.
    pub(super) fn is_flipped(&self, id: u64, key: &Key) -> bool {
        let files = self.disk(id).files.borrow();
        files
            .get(key)
            .is_some_and(|it| Digest::of(it) != key.digest)
    }

    pub(super) fn has_unknown_damage(&self) -> bool {
        let is_flipped = |key| self.members.keys().any(|id| self.is_flipped(*id, key));
        self.needed.keys().any(is_flipped)
    }

    /// Returns the recorded chunks together with those of an upload.
    fn with_upload<'a>(&'a self, upload: &'a Upload) -> BTreeSet<&'a Key> {
        self.needed
            .keys()
            .chain(upload.parts().into_keys())
            .collect()
    }

    /// States the rule of shares again: an owner holds at most a multiple of what stays free.
    fn fits_share(&self, upload: &Upload, slack: usize) -> bool {
        let all = self.with_upload(upload);
        let own = all.iter().filter(|it| **it.owner() == *upload.owner());
        let free = (self.limit * 3 / 2).saturating_sub(units(all.len() + slack));
        let factor = if upload.work == Work::New { 2 } else { 4 };
        units(own.count() + slack) <= factor * free
    }

    /// Room is set aside for the manifests, even if the store has them already.
    fn fits(&self, upload: &Upload) -> bool {
        let with_room = self
            .members
            .values()
            .filter(|it| it.disk.full_until <= self.now);
        self.fits_share(upload, 2)
            && units(self.with_upload(upload).len() + 2) <= self.capacity
            && 2 * with_room.count() > self.members.len()
    }

    /// Runs until no upload is left that fits.
    fn await_uploads(&mut self, ms: i64) -> Verdict {
        let deadline = self.now + DurationMs(ms);
        while let Some(upload) = self.uploads.iter().find(|it| self.fits(it)) {
            if self.now >= deadline {
                return Err(format!("upload {} fits, but is not stored", upload.number));
            }
            self.run_for(4 * STEP_MS)?;
        }
        (0..self.uploads.len()).for_each(|_| self.cancel(0));
        Ok(())
    }

    /// Lets this time pass, in which nothing happens but chores.
    fn skip(&mut self, ms: i64) -> Verdict {
        self.land(true)?;
        self.now.0 += ms;
        self.run_for(STEP_MS)?;
        for id in self.running() {
            self.catch_up(id);
            self.read_manifests(id)?;
            self.clean(id, 0)?;
        }
        Ok(())
    }

    pub(super) fn conclude(&mut self) -> Verdict {
        if self.bucket.is_used {
            return self.conclude_with_bucket();
        }
        self.heal();
        self.await_uploads(QUEUE_MS)?;
        // Holds end, and so do the promises of the cancelled uploads.
        self.skip(20 * HOLD.0 + 2 * STEP_MS)?;
        for tree in Vec::from_iter(self.records.keys().cloned()) {
            if self.rng.chance(70) {
                self.release(&tree)?;
            }
        }
        self.skip(HOLD.0)?;
        self.probe()?;
        self.judge_end()
    }

    fn heal(&mut self) {
        self.is_quiet = true;
        let full = self
            .leader
            .filter(|_| self.voters > 1 && self.rng.chance(40));
        for (id, member) in &mut self.members {
            member.away_until = self.now;
            member.disk.read_only_until = self.now;
            member.disk.full_until = if Some(*id) == full {
                Millis(i64::MAX)
            } else {
                self.now
            };
        }
    }

    /// Interrupts the largest upload that fits, and then sends another one of that size.
    fn probe(&mut self) -> Verdict {
        let mut chunks = 20;
        let mut interrupted = loop {
            let upload = self.new_upload(OWNERS[0], chunks, Work::New);
            if chunks == 1 || self.fits(&upload) {
                break upload;
            }
            chunks -= 1;
        };
        interrupted.chunks_left = Some(chunks - 1);
        self.uploads.push(interrupted);
        self.await_uploads(PROBE_MS)?;
        let upload = self.new_upload(OWNERS[0], chunks, Work::New);
        self.uploads.push(upload);
        self.await_uploads(PROBE_MS)
    }

    fn judge_end(&mut self) -> Verdict {
        for member in self.members.values_mut() {
            member.disk.full_until = self.now;
        }
        // The first hours end the promises, and the daily check finds the flipped bits.
        self.skip(7_200_000)?;
        for id in self.running() {
            self.check_files(id, true);
        }
        self.skip(7_200_000)?;
        for id in self.running() {
            let missing = self.ledger(id).missing().clone();
            for key in &missing {
                self.obtain(id, key)?;
            }
            let disk = self.disk(id);
            let files = disk.files.borrow();
            // A damaged file that could not be removed is found again after a restart.
            let is_garbage =
                |key: &&Key| !self.needed.contains_key(key) && !self.is_flipped(id, key);
            if let Some(key) = files.keys().find(is_garbage) {
                return Err(format!("{id} never deletes {key:?}"));
            }
            let lacked = self.needed.iter().find(|(key, data)| !disk.has(key, data));
            if let Some((key, _)) = lacked.filter(|_| disk.free_bytes() > 0) {
                return Err(format!("{id} never fetches {key:?}"));
            }
        }
        self.judge_copies()
    }
}
