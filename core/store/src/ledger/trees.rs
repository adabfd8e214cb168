//! Follows the trees that a master needs, and what it lacks of them.

use std::sync::Arc;

use caprock_model::tree::Manifest;
use caprock_model::{DurationMs, Millis};

use super::{Ledger, Unusable, keys_of_owner, set_member};
use crate::Key;
use crate::faults::{self, Fault};

/// How long a master keeps a tree that it has confirmed to the leader, without a record.
pub const HOLD: DurationMs = DurationMs(30_000);
/// How long the leader relies on such a confirmation. The rest is left for its commit.
pub const HOLD_USABLE: DurationMs = DurationMs(10_000);

#[derive(Clone, Debug, Default)]
pub(super) struct Tree {
    manifest: Option<Arc<Manifest>>,
    /// Whether no member had its manifest when this master last asked.
    is_lost: bool,
    /// The number of commits in progress.
    holds: u32,
    held_until: Option<Millis>,
}

impl Ledger {
    /// Notes whether the registry has a record of a tree.
    pub fn set_recorded(&mut self, tree: &Key, is_recorded: bool) {
        if is_recorded {
            self.insert_tree(tree);
            self.settle(tree);
        }
        let is_unrecorded = !is_recorded && self.trees.contains_key(tree);
        set_member(&mut self.unrecorded, tree, is_unrecorded);
    }

    pub(super) fn is_recorded(&self, tree: &Key) -> bool {
        self.trees.contains_key(tree) && !self.unrecorded.contains(tree)
    }

    /// Keeps a tree that is being committed, until [`Self::end_hold`].
    pub fn begin_hold(&mut self, tree: &Key, manifest: Arc<Manifest>) {
        self.insert_tree(tree).holds += 1;
        self.set_manifest(tree, manifest);
    }

    /// Ends a hold. The tree stays until the registry is known to be current after this time, and
    /// then only if it has a record.
    pub fn end_hold(&mut self, tree: &Key, until: Millis) {
        if let Some(tree) = self.trees.get_mut(tree) {
            tree.holds -= 1;
            let until = (!faults::is(Fault::DropHolds)).then_some(until);
            tree.held_until = tree.held_until.max(until);
        }
    }

    /// Ends the upload that has become this tree, so that its chunks go when the tree does.
    pub fn settle(&mut self, tree: &Key) {
        for key in self.keys_of(tree) {
            self.update(&key, |entry| entry.asked_at = None);
        }
    }

    /// Returns the trees whose manifests this master must read or fetch.
    pub fn unread_trees(&self) -> Vec<Key> {
        self.unread.iter().cloned().collect()
    }

    /// Returns the manifest of a tree, if it has been read.
    pub fn manifest(&self, tree: &Key) -> Option<Arc<Manifest>> {
        self.trees.get(tree)?.manifest.clone()
    }

    /// Notes which chunks a tree needs.
    pub fn set_manifest(&mut self, tree: &Key, manifest: Arc<Manifest>) {
        if !self.unread.remove(tree) {
            return;
        }
        // The sizes of a recorded tree were checked, so a file of another size is damaged.
        let is_recorded = self.is_recorded(tree);
        for chunk in &manifest.chunks {
            self.update(&tree.sibling(chunk.digest), |entry| {
                entry.references += 1;
                if is_recorded && entry.size != chunk.size && !faults::is(Fault::TrustFiles) {
                    entry.is_stored = false;
                }
                if !entry.is_stored {
                    entry.size = chunk.size;
                }
            });
        }
        self.insert_tree(tree).manifest = Some(manifest);
        if is_recorded {
            self.settle(tree);
        }
    }

    /// Notes that every member lacks a tree's manifest. It then stops protecting its owner's
    /// garbage, but the search for it continues.
    pub fn set_lost(&mut self, tree: &Key) {
        if let Some(tree) = self.trees.get_mut(tree) {
            tree.is_lost = true;
        }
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

    /// Returns the recorded trees of which this master lacks a part. It examines only those that
    /// are new or were incomplete before, and once after a loss the other trees of that owner.
    pub fn incomplete_trees(&mut self) -> Vec<Key> {
        let mut suspects = std::mem::take(&mut self.incomplete);
        for owner in std::mem::take(&mut self.bereft) {
            let trees = self.trees.range(keys_of_owner(&owner));
            suspects.extend(trees.map(|(key, _)| key.clone()));
        }
        suspects.retain(|key| {
            let lacks = |digest| self.missing.contains(&key.sibling(digest));
            let lacks_any = |it: &Arc<Manifest>| it.chunks.iter().any(|it| lacks(it.digest));
            let is_incomplete =
                |it: &Tree| lacks(key.digest) || it.manifest.as_ref().is_none_or(lacks_any);
            self.trees.get(key).is_some_and(is_incomplete)
        });
        self.incomplete = suspects;
        let recorded = self.incomplete.difference(&self.unrecorded);
        recorded.cloned().collect()
    }

    /// Drops the trees that have neither a record nor a hold.
    pub(super) fn drop_ended_trees(&mut self, as_of: Millis) {
        for tree in Vec::from_iter(self.ended_trees(as_of).cloned()) {
            for key in self.keys_of(&tree) {
                self.update(&key, |entry| entry.references -= 1);
            }
            self.trees.remove(&tree);
            self.unread.remove(&tree);
            self.unrecorded.remove(&tree);
            self.incomplete.remove(&tree);
        }
    }

    pub(super) fn ended_trees(&self, as_of: Millis) -> impl Iterator<Item = &Key> {
        let has_ended = move |tree: &Tree| tree.holds == 0 && tree.held_until < Some(as_of);
        let unrecorded = self.unrecorded.iter();
        unrecorded.filter(move |key| self.trees.get(*key).is_some_and(has_ended))
    }

    fn insert_tree(&mut self, tree: &Key) -> &mut Tree {
        if !self.trees.contains_key(tree) {
            self.update(tree, |entry| entry.references += 1);
            self.unread.insert(tree.clone());
            self.unrecorded.insert(tree.clone());
            self.incomplete.insert(tree.clone());
        }
        self.trees.entry(tree.clone()).or_default()
    }

    /// Returns the key of each reference that a tree holds.
    pub(super) fn keys_of(&self, tree: &Key) -> Vec<Key> {
        let manifest = self.manifest(tree).unwrap_or_default();
        let chunks = manifest.chunks.iter().map(|it| tree.sibling(it.digest));
        chunks.chain([tree.clone()]).collect()
    }

    /// Returns whether the owner has a tree whose chunks are not known yet.
    pub(super) fn may_be_in_unread_tree(&self, key: &Key) -> bool {
        let mut of_owner = self.unread.range(keys_of_owner(key.owner()));
        of_owner.any(|tree| self.trees.get(tree).is_some_and(|it| !it.is_lost))
    }
}
