//! What one master's store holds, and why.
//!
//! A chunk stays for one of two reasons. Either a tree refers to it, and that tree is recorded in
//! the log or held for a commit in progress. Or an upload that is not abandoned has asked for it.
//!
//! This file keeps the chunks and their sums. `admission` decides what may be added, and `trees`
//! what is fetched and deleted. `remote` notes what a bucket holds.

mod admission;
mod remote;
#[cfg(test)]
mod tests;
mod trees;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use caprock_model::Millis;

use crate::Key;
pub use admission::{Full, Unusable};
pub use remote::{Needed, Place};
use trees::Tree;
pub use trees::{HOLD, HOLD_USABLE};

const BLOCK_BYTES: u64 = 4 << 10;
/// By default, ext4 has one inode for this many bytes.
const CHARGE_MIN: u64 = 16 << 10;

/// Returns what a chunk of this size counts towards the limit. A tiny one still takes a block, an
/// inode and some memory.
pub fn charge(size: u64) -> u64 {
    size.next_multiple_of(BLOCK_BYTES).max(CHARGE_MIN)
}

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    size: u32,
    /// Whether its file is complete and synced.
    is_stored: bool,
    /// Whether it is stored in a bucket instead.
    is_remote: bool,
    /// How often the trees list it.
    references: u32,
    /// When an upload last asked for it, unless that upload has become a tree.
    asked_at: Option<Millis>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Account {
    bytes: u64,
    /// When the owner last asked for any chunk.
    active_at: Option<Millis>,
}

/// The chunks and the trees of one master. It also counts the chunks that the master needs and has
/// yet to fetch, so that a new leader admits no more than its predecessor would have.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    chunks: BTreeMap<Key, Entry>,
    /// The chunks with references that are not stored.
    missing: BTreeSet<Key>,
    /// The chunks without references.
    loose: BTreeSet<Key>,
    trees: BTreeMap<Key, Tree>,
    /// The trees whose manifests have not been read.
    unread: BTreeSet<Key>,
    /// The trees that have no record.
    unrecorded: BTreeSet<Key>,
    accounts: BTreeMap<Arc<str>, Account>,
    used: u64,
    stored_bytes: u64,
    backup_bytes: u64,
}

impl Ledger {
    /// Returns what counts towards the limit.
    pub fn used(&self) -> u64 {
        self.used + self.backup_bytes
    }

    /// Returns what the owner of a key is charged for.
    pub fn used_by(&self, key: &Key) -> u64 {
        self.accounts.get(key.owner()).map_or(0, |it| it.bytes)
    }

    /// Returns what the stored chunks occupy.
    pub fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    /// Sets the size of the chunks in this master's backups, which count towards the limit.
    pub fn set_backup_bytes(&mut self, bytes: u64) {
        self.backup_bytes = bytes;
    }

    /// Returns the size of a chunk if it is stored.
    pub fn stored_size(&self, key: &Key) -> Option<u32> {
        let entry = self.chunks.get(key)?;
        entry.is_stored.then_some(entry.size)
    }

    /// Returns the chunk with a file that follows a key, or the first one.
    pub fn stored_after(&self, key: Option<&Key>) -> Option<Key> {
        let start = key.map_or(Unbounded, Excluded);
        let mut later = self.chunks.range::<Key, _>((start, Unbounded));
        Some(
            later
                .find(|(_, it)| it.is_stored && !it.is_remote)?
                .0
                .clone(),
        )
    }

    /// Returns the chunks that this master must fetch.
    pub fn missing(&self) -> &BTreeSet<Key> {
        &self.missing
    }

    /// Notes a file that has been synced. Unless a tree needs it, it is part
    /// of an upload.
    pub fn stored(&mut self, key: &Key, size: u32, now: Millis) {
        let mut is_upload = false;
        self.update(key, |entry| {
            entry.size = size;
            entry.is_stored = true;
            entry.is_remote = false;
            is_upload = entry.references == 0;
        });
        if is_upload {
            self.ask(key, now);
        }
    }

    /// Notes that a file is gone or damaged, or could not be written.
    pub fn lost(&mut self, key: &Key) {
        self.update(key, |entry| {
            entry.is_stored = false;
            entry.asked_at = None;
        });
    }

    fn ask(&mut self, key: &Key, now: Millis) {
        self.update(key, |entry| entry.asked_at = Some(now));
        if let Some(account) = self.accounts.get_mut(key.owner()) {
            account.active_at = Some(now);
        }
    }

    /// Changes an entry, and keeps all sums and indexes in step with it.
    fn update(&mut self, key: &Key, change: impl FnOnce(&mut Entry)) {
        let before = self.chunks.get(key).copied();
        let mut entry = before.unwrap_or_default();
        change(&mut entry);
        let exists = entry.is_stored || entry.references > 0 || entry.asked_at.is_some();
        let after = exists.then_some(entry);

        let counted = |entry: Option<Entry>| entry.map_or(0, |it| charge(it.size.into()));
        let on_disk =
            |entry: Option<Entry>| counted(entry.filter(|it| it.is_stored && !it.is_remote));
        self.used = self.used + counted(after) - counted(before);
        self.stored_bytes = self.stored_bytes + on_disk(after) - on_disk(before);
        let account = self.accounts.entry(Arc::clone(key.owner())).or_default();
        account.bytes = account.bytes + counted(after) - counted(before);
        if account.bytes == 0 {
            self.accounts.remove(key.owner());
        }

        let is_needed = entry.references > 0;
        set_member(&mut self.missing, key, is_needed && !entry.is_stored);
        set_member(&mut self.loose, key, exists && !is_needed);
        if exists {
            self.chunks.insert(key.clone(), entry);
        } else {
            self.chunks.remove(key);
        }
    }
}

fn set_member(set: &mut BTreeSet<Key>, key: &Key, is_member: bool) {
    if is_member {
        set.insert(key.clone());
    } else {
        set.remove(key);
    }
}
