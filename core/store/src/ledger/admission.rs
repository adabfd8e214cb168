//! Decides what the leader accepts. Uploads are new work and results belong to accepted jobs, so
//! results still fit when uploads have been refused.

use std::collections::BTreeSet;

use caprock_model::Millis;
use caprock_model::account::{Share, Work};
use caprock_model::tree::{Chunk, Digest, Manifest};

use super::{Ledger, charge};
use crate::Key;
use crate::faults::{self, Fault};

/// A refusal. It says nothing about the files of other owners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full {
    pub more: u64,
    pub own: u64,
    pub limit: u64,
}

/// Why a manifest cannot become a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("the chunk {0} is missing")]
    Missing(Digest),
    #[error("the chunk {0} does not have the size that the list gives")]
    WrongSize(Digest),
}

impl Ledger {
    /// Returns the chunks that an owner has to send, each once, and keeps the others for it.
    ///
    /// # Errors
    /// Fails, and changes nothing, if the missing chunks and their manifest do not fit.
    pub fn find_missing(
        &mut self,
        owner: &str,
        chunks: &[Chunk],
        (limit, work): (u64, Work),
        now: Millis,
    ) -> Result<Vec<Chunk>, Full> {
        let first = Key::new(owner, Digest([0; 32]));
        let key = |chunk: &Chunk| first.sibling(chunk.digest);
        let mut seen = BTreeSet::new();
        let distinct = chunks.iter().filter(|chunk| seen.insert(chunk.digest));
        let (present, missing): (Vec<Chunk>, Vec<Chunk>) =
            distinct.partition(|chunk| self.stored_size(&key(chunk)).is_some());
        let mut more: u64 = (missing.iter())
            .map(|chunk| self.growth(&key(chunk), chunk.size))
            .sum();
        if more > 0 {
            more += charge(size_of_val(chunks) as u64);
        }
        self.check_fit(&first, more, limit, work)?;
        for chunk in &present {
            self.ask(&key(chunk), now);
        }
        Ok(missing)
    }

    /// Charges a chunk that is about to be written.
    ///
    /// # Errors
    /// Fails if it does not fit.
    pub fn admit(
        &mut self,
        key: &Key,
        size: u32,
        (limit, work): (u64, Work),
        now: Millis,
    ) -> Result<(), Full> {
        self.check_fit(key, self.growth(key, size), limit, work)?;
        self.ask(key, now);
        self.update(key, |entry| entry.size = size);
        Ok(())
    }

    /// Charges the manifest of a tree that is about to be committed.
    ///
    /// # Errors
    /// Fails if it does not fit, or if the tree is new and the store is over its ceiling. A former
    /// leader can have uploads whose space its successor has given to others.
    pub fn admit_tree(
        &mut self,
        tree: &Key,
        size: u32,
        (limit, work): (u64, Work),
        now: Millis,
    ) -> Result<(), Full> {
        let more = self.used().saturating_sub(limit.saturating_add(limit / 2));
        let is_recorded = self.trees.contains_key(tree) && !self.unrecorded.contains(tree);
        if more > 0 && !is_recorded && !faults::is(Fault::IgnoreStoreLimit) {
            let own = self.used_by(tree);
            return Err(Full { more, own, limit });
        }
        self.admit(tree, size, (limit, work), now)
    }

    /// Checks that this master has all chunks of a tree.
    ///
    /// # Errors
    /// Returns the first chunk that it lacks, or whose size is not the listed one.
    pub fn check(&self, tree: &Key, manifest: &Manifest) -> Result<(), Unusable> {
        for chunk in &manifest.chunks {
            match self.stored_size(&tree.sibling(chunk.digest)) {
                None => return Err(Unusable::Missing(chunk.digest)),
                Some(size) if size != chunk.size => return Err(Unusable::WrongSize(chunk.digest)),
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Returns how much more a chunk would count than it does.
    fn growth(&self, key: &Key, size: u32) -> u64 {
        let counted = self.chunks.get(key).map_or(0, |it| charge(it.size.into()));
        charge(size.into()).saturating_sub(counted)
    }

    fn check_fit(&self, key: &Key, more: u64, limit: u64, work: Work) -> Result<(), Full> {
        let (own, bytes) = (self.used_by(key), |it: u64| it as usize);
        let share = Share {
            own: bytes(own),
            used: bytes(self.used()),
            limit: bytes(limit),
        };
        let fits = share.fits(bytes(more), work) || faults::is(Fault::IgnoreStoreLimit);
        fits.then_some(()).ok_or(Full { more, own, limit })
    }
}
