//! What users do, and what goes wrong.

use caprock_model::DurationMs;
use caprock_model::account::Work;
use caprock_store_core::Key;

use super::uploads::{Phase, Tree, Upload};
use super::{OWNERS, Sim, Verdict, units};

const UPLOADS_MAX: usize = 6;

impl Sim {
    pub(super) fn act_as_users(&mut self) -> Verdict {
        if self.uploads.len() < UPLOADS_MAX && self.rng.chance(15) {
            let owner = OWNERS[usize::from(self.rng.chance(25))];
            let chunks = 1 + self.rng.index((self.limit / units(2)) as usize);
            let upload = self.random_upload(owner, chunks);
            self.uploads.push(upload);
        }
        if !self.uploads.is_empty() && self.rng.chance(3) {
            let index = self.rng.index(self.uploads.len());
            self.cancel(index);
        }
        let trees = Vec::from_iter(self.records.keys().cloned());
        let Some(tree) = self.rng.pick(&trees).filter(|_| self.leader.is_some()) else {
            return Ok(());
        };
        let running = self.running();
        if self.rng.chance(8) {
            self.release(tree)?;
        } else if self.rng.chance(3) {
            // The same directory is submitted again.
            let mut upload = self.new_upload(tree.owner(), 1, Work::New);
            upload.trees = vec![self.records[tree].clone()];
            upload.is_novel = false;
            self.uploads.push(upload);
        } else if self.rng.chance(5)
            && let Some(reader) = self.rng.pick(&running)
        {
            for key in self.records[tree].parts.clone().keys() {
                self.fetch(*reader, key)?;
            }
        }
        Ok(())
    }

    fn random_upload(&mut self, owner: &str, chunks: usize) -> Upload {
        let work = if self.rng.chance(60) {
            Work::Accepted
        } else {
            Work::New
        };
        let is_small = work == Work::Accepted && self.rng.chance(35);
        let mut upload = self.new_upload(owner, if is_small { 1 } else { chunks }, work);
        upload.is_small = is_small;
        if self.rng.chance(20) {
            upload.chunks_left = Some(self.rng.index(chunks + 1));
        }
        if self.rng.chance(15) {
            upload.pace_ms = self.rng.between(2_000, 9_000);
        }
        upload
    }

    /// Returns an upload with this many chunks, of which it may share some with others.
    pub(super) fn new_upload(&mut self, owner: &str, chunks: usize, work: Work) -> Upload {
        self.names += 1;
        let number = self.names;
        let word = |index| {
            if index > 0 && !self.is_quiet && self.rng.chance(25) {
                return format!("common {}", self.rng.index(4));
            }
            format!("part {index} of {number}")
        };
        let mut trees = vec![Tree::new(owner, &Vec::from_iter((0..chunks).map(word)))];
        if work == Work::Accepted {
            trees.push(Tree::new(owner, &[format!("logs {}", self.rng.index(3))]));
        }
        Upload {
            number,
            trees,
            work,
            is_small: false,
            pace_ms: 0,
            chunks_left: None,
            not_before: self.now,
            phase: Phase::Asking,
            promised_in: None,
            is_novel: true,
        }
    }

    pub(super) fn cancel(&mut self, index: usize) {
        let mut upload = self.uploads.remove(index);
        self.note(|| format!("upload {} is cancelled", upload.number));
        self.end_attempt(&mut upload, false);
    }

    pub(super) fn cause_trouble(&mut self) -> Verdict {
        let ids = Vec::from_iter(self.members.keys().copied());
        let id = ids[self.rng.index(ids.len())];
        let until = self.now + DurationMs(self.rng.between(1_000, 25_000));
        let (kind, is_spared) = (self.rng.index(400), self.has_confirmed_a_commit(id));
        let Some(member) = self.members.get_mut(&id) else {
            return Ok(());
        };
        match kind {
            0..5 => {
                member.away_until = until;
                member.has_crashed |= kind < 3;
            }
            5..8 => member.disk.full_until = until,
            8 => member.disk.read_only_until = until,
            9..11 if self.leader.is_some() => self.depose()?,
            11..15 if ids.len() == self.voters && self.leader.is_some() => {
                self.land(true)?;
                self.add_member();
            }
            15..50 if !is_spared => {
                let keys = Vec::from_iter(member.disk.files.get_mut().keys().cloned());
                if let Some(key) = self.rng.pick(&keys) {
                    self.damage(id, key, kind % 3);
                }
            }
            // A cleanup script runs on all masters but one.
            50..54 => {
                for other in ids {
                    if other != id && !self.has_confirmed_a_commit(other) {
                        let keys = Vec::from_iter(self.disk(other).files.borrow().keys().cloned());
                        keys.iter().for_each(|key| self.damage(other, key, 2));
                    }
                }
            }
            _ => return Ok(()),
        }
        self.note(|| format!("trouble {kind} for {id}, until {}", until.0));
        Ok(())
    }

    /// Damage there would be a fault after the commit, but the oracle could not count the copies.
    fn has_confirmed_a_commit(&self, id: u64) -> bool {
        let is_holder =
            |it: &Upload| matches!(&it.phase, Phase::Holding(it) if it.holders.contains(&id));
        self.uploads.iter().any(is_holder)
            || self.landings.iter().any(|it| it.holders.contains(&id))
    }

    /// Flips a bit of a file, truncates it or deletes it, unless no store could survive that.
    fn damage(&mut self, id: u64, key: &Key, kind: usize) {
        let others = self.members.iter().filter(|(other, _)| **other != id);
        let others = Vec::from_iter(others.map(|(_, it)| &it.disk));
        let is_last = |data: &Vec<u8>| !others.iter().any(|it| it.has(key, data));
        // A removal relies on two files of the right size, so only one of them may be damaged.
        let is_second = kind == 0 && self.members.keys().any(|it| self.is_flipped(*it, key));
        if is_second || self.needed.get(key).is_some_and(is_last) {
            return;
        }
        let mut files = self.disk(id).files.borrow_mut();
        match (kind, files.get_mut(key)) {
            (0, Some(data)) => data[0] ^= 1,
            (1, Some(data)) if data.len() > 1 => drop(data.pop()),
            _ => drop(files.remove(key)),
        }
        drop(files);
        self.note(|| format!("damage {kind} to {key:?} of {id}"));
        self.counts.damaged += 1;
    }
}
