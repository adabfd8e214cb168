//! Finds the chunks that a master may delete.
//!
//! Every time in this file is one at which the registry was current. A master that is cut off, or
//! still replays its log, therefore keeps everything.

use std::collections::BTreeMap;

use caprock_model::{DurationMs, Millis};

use super::admission::{PATIENCE, ceiling};
use super::{HOLD, Ledger, charge};
use crate::Key;
use crate::faults::{self, Fault};

/// A chunk of an upload expires after this time, even if its owner keeps uploading.
const UPLOAD_MAX_MS: i64 = 86_400_000;
/// The time that a client has to resume an upload after a master has restarted.
const ADOPTED_MS: i64 = 300_000;
/// The uploads of an owner that has sent nothing for the retention are abandoned, within these
/// bounds.
const IDLE_MIN_MS: i64 = 10_000;
const IDLE_MAX_MS: i64 = 3_600_000;
/// A silent upload stops counting after this time, even if nothing wants its room.
const SILENCE_MAX_MS: i64 = 60_000;

fn silence_ms(retention: DurationMs) -> i64 {
    retention.0.clamp(IDLE_MIN_MS, SILENCE_MAX_MS)
}

/// Returns what a single owner can reach with results.
fn largest_share(limit: u64) -> u64 {
    limit.saturating_add(limit / 5)
}

impl Ledger {
    /// Notes a file that was found at startup. It may belong to a tree that was released while this
    /// master was down, so it expires soon unless a tree or an upload claims it.
    pub fn adopt(&mut self, key: &Key, size: u32, now: Millis) {
        self.stored(key, size, now);
        self.update(key, |entry| entry.is_adopted = true);
        self.adopted_at = Some(now);
    }

    /// Returns whether a sweep at this time would find anything.
    pub fn needs_sweep(&self, now: Millis, retention: DurationMs) -> bool {
        let is_garbage = |key| self.is_garbage(key, now, retention);
        self.ended_trees(now).next().is_some()
            || self.has_old_promises(now, silence_ms(retention))
            || self.loose.iter().any(is_garbage)
    }

    /// Drops the trees and the promises that have ended, and returns the chunks to delete. The
    /// caller has passed on all records of a registry that was current at or after `as_of`.
    pub fn sweep(&mut self, as_of: Millis, retention: DurationMs) -> Vec<Key> {
        self.drop_ended_trees(as_of);
        self.expire_promises(as_of, silence_ms(retention));
        let loose = self.loose.iter();
        let garbage = loose.filter(|key| self.is_garbage(key, as_of, retention));
        garbage.cloned().collect()
    }

    /// Returns whether spare chunks take room that others have filled. A promise alone
    /// displaces nothing, because its upload may be interrupted too.
    pub fn is_crowded(&self, limit: u64) -> bool {
        let mut owners = self.accounts.values().map(|it| it.usage);
        self.total.spare > 0 && self.total.filled() + self.backup_bytes > ceiling(limit)
            || owners.any(|it| it.spare > 0 && it.filled() > largest_share(limit))
    }

    /// Gives up the oldest spare chunks, until the store is within its limit and `wanted` bytes of
    /// the disk come free. Returns them like a sweep.
    pub fn give_way(&mut self, as_of: Millis, limit: u64, mut wanted: u64) -> Vec<Key> {
        let is_wanted = wanted > 0 || self.is_crowded(limit);
        if !is_wanted || faults::is(Fault::KeepSpareChunks) {
            return Vec::new();
        }
        // A follower does not know the promises, so it spares what has just arrived.
        let is_old = |at: &Millis| as_of.since(*at) > PATIENCE;
        let age = |key: &Key| {
            let entry = self.chunks.get(key).filter(|it| !it.is_claimed())?;
            let asked_at = entry.asked_at.filter(is_old)?;
            let may_be_held = entry.is_adopted && self.may_have_forgotten_holds(as_of);
            (!may_be_held && !self.may_be_in_unread_tree(key))
                .then(|| (asked_at, key.clone(), *entry))
        };
        let mut spare = Vec::from_iter(self.loose.iter().filter_map(age));
        spare.sort_by_key(|it| it.0);
        let mut excess = (self.total.filled() + self.backup_bytes).saturating_sub(ceiling(limit));
        let mut owners = BTreeMap::new();
        let mut garbage = Vec::new();
        for (_, key, entry) in spare {
            let own = self.usage_of(&key).filled();
            let own_excess = owners
                .entry(key.owner().clone())
                .or_insert(own.saturating_sub(largest_share(limit)));
            let on_disk = entry.charge_if(entry.has_file());
            if excess == 0 && *own_excess == 0 && wanted.min(on_disk) == 0 {
                continue;
            }
            let bytes = charge(entry.size.into());
            excess = excess.saturating_sub(bytes);
            *own_excess = own_excess.saturating_sub(bytes);
            wanted = wanted.saturating_sub(on_disk);
            self.update(&key, |entry| entry.asked_at = None);
            garbage.push(key);
        }
        garbage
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

    /// Counts a file again that could not be deleted. The next sweep returns it.
    pub fn keep_garbage(&mut self, key: &Key, size: u32) {
        self.update(key, |entry| {
            entry.size = size;
            entry.is_stored = true;
            entry.is_remote = false;
        });
    }

    fn is_garbage(&self, key: &Key, as_of: Millis, retention: DurationMs) -> bool {
        let Some(entry) = self.chunks.get(key).filter(|it| !it.is_claimed()) else {
            return false;
        };
        let is_abandoned = |asked_at: Millis| {
            let active_at = self.accounts.get(key.owner()).and_then(|it| it.active_at);
            let idle_ms = as_of.0 - active_at.unwrap_or(asked_at).0;
            let is_idle = idle_ms > retention.0.clamp(IDLE_MIN_MS, IDLE_MAX_MS);
            let age_ms = as_of.0 - asked_at.0;
            let is_unasked = entry.is_adopted && Some(asked_at) <= self.adopted_at;
            age_ms > UPLOAD_MAX_MS
                || is_unasked && age_ms > ADOPTED_MS
                || is_idle && !faults::is(Fault::KeepAbandonedChunks)
        };
        entry.asked_at.is_none_or(is_abandoned)
            && !(entry.is_adopted && self.may_have_forgotten_holds(as_of))
            && !self.may_be_in_unread_tree(key)
    }

    /// The previous process may have confirmed a tree whose record is still on its way, even one
    /// that an earlier entry of the log releases.
    fn may_have_forgotten_holds(&self, as_of: Millis) -> bool {
        self.adopted_at.is_some_and(|it| as_of <= it + HOLD)
    }
}
