//! What one master's store holds, and why.
//!
//! A chunk is *claimed* while a tree refers to it, or while the leader has promised room to an
//! upload that lists it. Every other chunk is *spare*: it is kept for resuming, and gives way when
//! its room is wanted.
//!
//! This file keeps the chunks and their sums. `admission` decides what may be added, `trees` what
//! is fetched, and `garbage` what is deleted. `remote` notes what a bucket holds.

mod admission;
mod garbage;
mod remote;
#[cfg(test)]
mod tests;
mod trees;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use caprock_model::Millis;
use caprock_model::tree::Digest;

use crate::Key;
use admission::Promise;
pub use admission::{Full, PATIENCE, Room, Unusable};
pub use remote::{Needed, Place};
use trees::Tree;
pub use trees::{HOLD, HOLD_USABLE};

const BLOCK_BYTES: u64 = 4 << 10;
/// By default, ext4 has one inode for this many bytes.
const CHARGE_MIN: u64 = 16 << 10;

/// Returns what a chunk of this size counts towards the limit. A tiny one still takes some memory,
/// and may take a block and an inode.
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
    /// Whether this leader had no room for it, and has left it to a majority of the others.
    is_passed_on: bool,
    /// Whether it was found at startup.
    is_adopted: bool,
    /// How often the trees list it.
    references: u32,
    /// How many promises list it.
    promises: u32,
    /// When an upload last asked for it, unless that upload has become a tree.
    asked_at: Option<Millis>,
    /// When a client last sent it.
    sent_at: Option<Millis>,
}

impl Entry {
    fn is_claimed(&self) -> bool {
        self.references > 0 || self.promises > 0
    }

    fn exists(&self) -> bool {
        self.is_stored || self.is_claimed() || self.asked_at.is_some()
    }

    fn has_file(&self) -> bool {
        self.is_stored && !self.is_remote
    }

    fn charge_if(&self, condition: bool) -> u64 {
        u64::from(condition && self.exists()) * charge(self.size.into())
    }

    fn usage(&self) -> Usage {
        Usage {
            used: self.charge_if(true),
            promised: self.charge_if(self.references == 0 && self.promises > 0),
            unwritten: self.charge_if(self.references == 0 && self.promises > 0 && !self.is_stored),
            spare: self.charge_if(!self.is_claimed()),
        }
    }
}

/// What one owner, or all of them, are charged for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Everything, including the parts below.
    pub used: u64,
    /// The room of the uploads in progress, however much of it they have filled.
    pub promised: u64,
    /// The part of that room that is still empty.
    pub unwritten: u64,
    /// The chunks that nothing needs, which give way.
    pub spare: u64,
}

impl Usage {
    /// Returns what does not give way.
    pub fn claimed(self) -> u64 {
        self.used - self.spare
    }

    /// Returns what is here, or belongs to a tree.
    fn filled(self) -> u64 {
        self.used - self.unwritten
    }

    fn replace(&mut self, before: Self, after: Self) {
        self.used = self.used + after.used - before.used;
        self.promised = self.promised + after.promised - before.promised;
        self.unwritten = self.unwritten + after.unwritten - before.unwritten;
        self.spare = self.spare + after.spare - before.spare;
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Account {
    usage: Usage,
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
    /// At least the trees that lack a part, unless their owner is in `bereft`.
    incomplete: BTreeSet<Key>,
    /// The owners that have lost a chunk since their trees were last examined.
    bereft: BTreeSet<Arc<str>>,
    /// The uploads in progress, by the digests of their lists of chunks.
    promises: BTreeMap<Key, Promise>,
    /// When each upload last lost its promise to another one, and its patience at that time.
    displaced: BTreeMap<Key, (Millis, i64)>,
    /// When this process found the files of an earlier one.
    adopted_at: Option<Millis>,
    accounts: BTreeMap<Arc<str>, Account>,
    total: Usage,
    stored_bytes: u64,
    loose_bytes: u64,
    backup_bytes: u64,
}

impl Ledger {
    /// Returns what counts towards the limit. Spare chunks do not.
    pub fn used(&self) -> u64 {
        self.total.claimed() + self.backup_bytes
    }

    /// Returns what the owner of a key is charged for.
    pub fn usage_of(&self, key: &Key) -> Usage {
        let account = self.accounts.get(key.owner());
        account.map(|it| it.usage).unwrap_or_default()
    }

    /// Returns what each owner is charged for.
    pub fn usage(&self) -> Vec<(Arc<str>, Usage)> {
        let accounts = self.accounts.iter();
        Vec::from_iter(accounts.map(|(owner, it)| (Arc::clone(owner), it.usage)))
    }

    /// Returns what the stored chunks occupy.
    pub fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    /// Returns what the stored chunks occupy that no tree refers to.
    pub fn loose_bytes(&self) -> u64 {
        self.loose_bytes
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

    /// Returns the chunks with files that follow a key, or the first ones, with their sizes.
    pub fn files_after(&self, key: Option<&Key>) -> impl Iterator<Item = (&Key, u32)> + use<'_> {
        let start = key.map_or(Unbounded, Excluded);
        let later = self.chunks.range::<Key, _>((start, Unbounded));
        let files = later.filter(|(_, it)| it.has_file());
        files.map(|(key, it)| (key, it.size))
    }

    /// Returns the chunks of an owner that have files.
    pub fn files_of(&self, owner: &str) -> Vec<Key> {
        let all = self.chunks.range(keys_of_owner(owner));
        let files = all.filter(|(_, it)| it.has_file());
        files.map(|(key, _)| key.clone()).collect()
    }

    /// Returns the chunks that this master must fetch.
    pub fn missing(&self) -> &BTreeSet<Key> {
        &self.missing
    }

    /// Notes a file that has been synced. Unless a tree needs it, it is part of an upload.
    pub fn stored(&mut self, key: &Key, size: u32, now: Millis) {
        let mut is_upload = false;
        self.update(key, |entry| {
            entry.size = size;
            entry.is_stored = true;
            entry.is_remote = false;
            entry.is_passed_on = false;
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
            entry.is_passed_on = false;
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
        let before = self.chunks.get(key).copied().unwrap_or_default();
        let mut after = before;
        change(&mut after);

        self.account(key, before.usage(), after.usage());
        let on_disk = |it: &Entry| it.charge_if(it.has_file());
        self.stored_bytes = self.stored_bytes + on_disk(&after) - on_disk(&before);
        let loose = |it: &Entry| it.charge_if(it.has_file() && it.references == 0);
        self.loose_bytes = self.loose_bytes + loose(&after) - loose(&before);

        let is_missing = |it: &Entry| it.references > 0 && !it.is_stored;
        if is_missing(&after) != is_missing(&before) {
            set_member(&mut self.missing, key, is_missing(&after));
        }
        if is_missing(&after) && before.is_stored {
            self.bereft.insert(Arc::clone(key.owner()));
        }
        let is_loose = |it: &Entry| it.exists() && it.references == 0;
        if is_loose(&after) != is_loose(&before) {
            set_member(&mut self.loose, key, is_loose(&after));
        }
        if after.exists() {
            self.chunks.insert(key.clone(), after);
        } else {
            self.chunks.remove(key);
        }
    }

    /// Replaces a part of what the owner of a key is charged for.
    fn account(&mut self, key: &Key, before: Usage, after: Usage) {
        if before == after {
            return;
        }
        self.total.replace(before, after);
        let account = self.accounts.entry(Arc::clone(key.owner())).or_default();
        account.usage.replace(before, after);
        if account.usage.used == 0 {
            self.accounts.remove(key.owner());
        }
    }
}

fn keys_of_owner(owner: &str) -> std::ops::RangeInclusive<Key> {
    let first = Key::new(owner, Digest([0; 32]));
    let last = first.sibling(Digest([u8::MAX; 32]));
    first..=last
}

fn set_member(set: &mut BTreeSet<Key>, key: &Key, is_member: bool) {
    if is_member {
        set.insert(key.clone());
    } else {
        set.remove(key);
    }
}
