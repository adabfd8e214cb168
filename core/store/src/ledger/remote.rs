//! Notes which chunks a bucket holds in place of a file.
//!
//! Such a chunk still counts as stored, so uploads, commits and limits work the same with a bucket
//! as without. Only chunks that a tree needs move there. Manifests are copied but keep their files,
//! so a master knows what its other files belong to even while the bucket is unreachable.

use super::Ledger;
use crate::Key;

/// Where a master has a chunk that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    File,
    Bucket,
    Nowhere,
}

/// A chunk that a tree needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Needed {
    pub key: Key,
    /// It is 0 for a manifest that has not been read.
    pub size: u32,
    pub place: Place,
    pub is_manifest: bool,
}

impl Ledger {
    /// Returns whether a chunk is stored in a file.
    pub fn has_file(&self, key: &Key) -> bool {
        (self.chunks.get(key)).is_some_and(|it| it.is_stored && !it.is_remote)
    }

    /// Returns whether a chunk is stored only in a bucket.
    pub fn is_remote(&self, key: &Key) -> bool {
        (self.chunks.get(key)).is_some_and(|it| it.is_stored && it.is_remote)
    }

    /// Notes that a bucket has a chunk of this size. Returns whether this master now relies on
    /// that, in which case the caller deletes its file.
    pub fn set_remote(&mut self, key: &Key, size: u32) -> bool {
        let entry = self.chunks.get(key);
        let is_movable = entry.is_some_and(|it| it.references > 0 && it.size == size)
            && !self.trees.contains_key(key);
        if is_movable {
            self.update(key, |entry| {
                entry.is_stored = true;
                entry.is_remote = true;
            });
        }
        is_movable
    }

    /// Relies on a bucket for a chunk that is missing. Returns whether it does.
    pub fn adopt_remote(&mut self, key: &Key, size: u32) -> bool {
        self.missing.contains(key) && self.set_remote(key, size)
    }

    /// Notes that no bucket has a chunk. One that has a file by now stays.
    pub fn forget_remote(&mut self, key: &Key) {
        if self.is_remote(key) {
            self.lost(key);
        }
    }

    /// Returns whether any chunk that a tree needs is only in a bucket.
    pub fn has_remote(&self) -> bool {
        let mut entries = self.chunks.values();
        entries.any(|it| it.is_stored && it.is_remote && it.references > 0)
    }

    /// Returns the number of trees, including those that are being committed.
    pub fn tree_count(&self) -> usize {
        self.trees.len()
    }

    /// Returns up to `count` of the chunks that trees need, in order, from the one after a key.
    pub fn needed_after(&self, key: Option<&Key>, count: usize) -> Vec<Needed> {
        let start = key.map_or(super::Unbounded, super::Excluded);
        let later = self.chunks.range::<Key, _>((start, super::Unbounded));
        let needed = later.filter(|(_, entry)| entry.references > 0).take(count);
        let describe = |(key, entry): (&Key, &super::Entry)| Needed {
            key: key.clone(),
            size: entry.size,
            place: match (entry.is_stored, entry.is_remote) {
                (true, false) => Place::File,
                (true, true) => Place::Bucket,
                (false, _) => Place::Nowhere,
            },
            is_manifest: self.trees.contains_key(key),
        };
        needed.map(describe).collect()
    }

    /// Returns whether an object in the bucket is of no use to any tree or upload. The ledger must
    /// have the records of a current registry.
    pub fn is_unknown(&self, key: &Key) -> bool {
        !self.chunks.contains_key(key) && !self.may_be_in_unread_tree(key)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use caprock_model::tree::{Chunk, Digest, Manifest};
    use caprock_model::{DurationMs, Millis};

    use super::*;
    use crate::charge;

    #[test]
    fn chunk_in_a_bucket_is_stored_and_counted_until_its_tree_ends() {
        let [tree, chunk] = [1, 2].map(|it| Key::new("ann", Digest([it; 32])));
        let (digest, size) = (chunk.digest, 100);
        let manifest = Arc::new(Manifest {
            chunks: vec![Chunk { digest, size }],
        });
        let mut ledger = Ledger::default();
        assert!(ledger.is_unknown(&chunk));
        ledger.set_recorded(&tree, true);
        assert!(!ledger.is_unknown(&chunk), "the unread tree may list it");
        ledger.stored(&chunk, size, Millis(0));
        assert!(!ledger.set_remote(&chunk, size), "it may be an upload");

        ledger.stored(&tree, 50, Millis(0));
        ledger.set_manifest(&tree, Arc::clone(&manifest));
        assert!(!ledger.set_remote(&tree, 50));
        assert!(!ledger.set_remote(&chunk, size + 1));
        assert!(ledger.set_remote(&chunk, size));
        assert_eq!(ledger.check(&tree, &manifest), Ok(()));
        assert_eq!(ledger.used(), charge(50) + charge(100));
        assert_eq!(ledger.stored_bytes(), charge(50));
        let places = ledger.needed_after(None, 9).into_iter().map(|it| it.place);
        assert_eq!(Vec::from_iter(places), [Place::File, Place::Bucket]);

        ledger.set_recorded(&tree, false);
        let (now, retention) = (Millis(1), DurationMs(1));
        for key in ledger.sweep(now, retention) {
            assert!(ledger.take_garbage(&key, now, retention));
        }
        assert!(ledger.is_unknown(&chunk));
        ledger.stored(&chunk, size, now);
        assert!(ledger.has_file(&chunk));
    }
}
