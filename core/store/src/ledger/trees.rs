//! Follows the trees that a master needs, and finds the chunks that it may delete.
//!
//! Nothing ends except in [`Ledger::sweep`], whose time is one at which the registry was current. A
//! master that is cut off, or still replays its log, therefore keeps everything.

use std::sync::Arc;

use caprock_model::tree::{Digest, Manifest};
use caprock_model::{DurationMs, Millis};

use super::{Ledger, set_member};
use crate::Key;
use crate::faults::{self, Fault};

/// How long a master keeps a tree that it has confirmed to the leader, without a record.
pub const HOLD: DurationMs = DurationMs(30_000);
/// How long the leader relies on such a confirmation. The rest is left for its commit.
pub const HOLD_USABLE: DurationMs = DurationMs(10_000);
/// A chunk of an upload expires after this time, even if its owner keeps uploading.
const UPLOAD_MAX_MS: i64 = 86_400_000;
/// The time that a client has to resume an upload after a master has restarted.
const ADOPTED_MS: i64 = 300_000;
/// The uploads of an owner that has sent nothing for the retention are abandoned, within these
/// bounds. They count towards its share, and no command deletes them.
const IDLE_MIN_MS: i64 = 10_000;
const IDLE_MAX_MS: i64 = 3_600_000;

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
    /// Notes a file that was found at startup. It may belong to a tree that was released while this
    /// master was down, so it expires soon unless a tree or an upload claims it.
    pub fn adopt(&mut self, key: &Key, size: u32, now: Millis) {
        self.stored(key, size, now);
        let asked_at = Millis(now.0 + ADOPTED_MS - UPLOAD_MAX_MS);
        self.update(key, |it| it.asked_at = it.asked_at.and(Some(asked_at)));
    }

    /// Notes whether the registry has a record of a tree.
    pub fn set_recorded(&mut self, tree: &Key, is_recorded: bool) {
        if is_recorded {
            self.insert_tree(tree);
            self.settle(tree);
        }
        let is_unrecorded = !is_recorded && self.trees.contains_key(tree);
        set_member(&mut self.unrecorded, tree, is_unrecorded);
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

    /// Ends the upload that has become this tree, so that its chunks go when the tree does. Another
    /// upload that relied on one of them then finds it missing, and sends it again.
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
        for chunk in &manifest.chunks {
            self.update(&tree.sibling(chunk.digest), |entry| {
                entry.references += 1;
                if !entry.is_stored {
                    entry.size = chunk.size;
                }
            });
        }
        self.insert_tree(tree).manifest = Some(manifest);
        if !self.unrecorded.contains(tree) {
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

    /// Returns the recorded trees of which this master lacks a part.
    pub fn incomplete_trees(&self) -> Vec<Key> {
        if self.missing.is_empty() {
            let unread = self.unread.difference(&self.unrecorded);
            return unread.cloned().collect();
        }
        let is_incomplete = |key: &Key, tree: &Tree| {
            let lacks = |digest| self.missing.contains(&key.sibling(digest));
            let lacks_any = |it: &Arc<Manifest>| it.chunks.iter().any(|it| lacks(it.digest));
            lacks(key.digest) || tree.manifest.as_ref().is_none_or(lacks_any)
        };
        let trees = self.trees.iter();
        let trees = trees.filter(|(key, _)| !self.unrecorded.contains(*key));
        let trees = trees.filter(|(key, tree)| is_incomplete(key, tree));
        trees.map(|(key, _)| key.clone()).collect()
    }

    /// Returns whether a sweep at this time would find anything.
    pub fn needs_sweep(&self, now: Millis, retention: DurationMs) -> bool {
        let is_garbage = |key| self.is_garbage(key, now, retention);
        self.ended_trees(now).next().is_some() || self.loose.iter().any(is_garbage)
    }

    /// Drops the trees that have ended, and returns the chunks to delete. The caller has passed on
    /// all records of a registry that was current at or after `as_of`.
    pub fn sweep(&mut self, as_of: Millis, retention: DurationMs) -> Vec<Key> {
        let ended = Vec::from_iter(self.ended_trees(as_of).cloned());
        for tree in &ended {
            for key in self.keys_of(tree) {
                self.update(&key, |entry| entry.references -= 1);
            }
            self.trees.remove(tree);
            self.unread.remove(tree);
            self.unrecorded.remove(tree);
        }
        let loose = self.loose.iter();
        let garbage = loose.filter(|key| self.is_garbage(key, as_of, retention));
        garbage.cloned().collect()
    }

    /// Returns whether a chunk from a sweep may still be deleted, and forgets it if so. The caller
    /// must not write that chunk until its file is gone.
    pub fn take_garbage(&mut self, key: &Key, as_of: Millis, retention: DurationMs) -> bool {
        let is_garbage = self.is_garbage(key, as_of, retention);
        if is_garbage {
            self.lost(key);
        }
        is_garbage
    }

    fn insert_tree(&mut self, tree: &Key) -> &mut Tree {
        if !self.trees.contains_key(tree) {
            self.update(tree, |entry| entry.references += 1);
            self.unread.insert(tree.clone());
            self.unrecorded.insert(tree.clone());
        }
        self.trees.entry(tree.clone()).or_default()
    }

    /// Returns the key of each reference that a tree holds.
    fn keys_of(&self, tree: &Key) -> Vec<Key> {
        let manifest = self.manifest(tree).unwrap_or_default();
        let chunks = manifest.chunks.iter().map(|it| tree.sibling(it.digest));
        chunks.chain([tree.clone()]).collect()
    }

    fn ended_trees(&self, as_of: Millis) -> impl Iterator<Item = &Key> {
        let has_ended = move |tree: &Tree| tree.holds == 0 && tree.held_until < Some(as_of);
        let unrecorded = self.unrecorded.iter();
        unrecorded.filter(move |key| self.trees.get(*key).is_some_and(has_ended))
    }

    fn is_garbage(&self, key: &Key, as_of: Millis, retention: DurationMs) -> bool {
        let Some(entry) = self.chunks.get(key).filter(|it| it.references == 0) else {
            return false;
        };
        let is_abandoned = |asked_at: Millis| {
            let active_at = self.accounts.get(key.owner()).and_then(|it| it.active_at);
            let idle_ms = as_of.0 - active_at.unwrap_or(asked_at).0;
            let is_idle = idle_ms > retention.0.clamp(IDLE_MIN_MS, IDLE_MAX_MS);
            as_of.0 - asked_at.0 > UPLOAD_MAX_MS
                || is_idle && !faults::is(Fault::KeepAbandonedChunks)
        };
        entry.asked_at.is_none_or(is_abandoned) && !self.may_be_in_unread_tree(key)
    }

    /// Returns whether the owner has a tree whose chunks are not known yet.
    pub(super) fn may_be_in_unread_tree(&self, key: &Key) -> bool {
        let first = key.sibling(Digest([0; 32]));
        let later = self.unread.range(first..);
        let mut of_owner = later.take_while(|tree| tree.owner() == key.owner());
        of_owner.any(|tree| self.trees.get(tree).is_some_and(|it| !it.is_lost))
    }
}
