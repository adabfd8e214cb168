//! Decides what the leader accepts. An upload is promised room for all of its chunks or refused, so
//! uploads that compete cannot fill the store with parts.
//!
//! Workspaces are new work and results belong to accepted jobs, so results still fit when
//! workspaces have been refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_model::account::{Share, Work};
use caprock_model::tree::{Chunk, Digest, Manifest};
use caprock_model::{DurationMs, Millis};

use super::{Ledger, Usage, charge};
use crate::Key;
use crate::faults::{self, Fault};

/// How long an upload may send nothing before another one can take its room. It doubles each time
/// that happens, so two slow clients cannot displace each other for ever.
pub const PATIENCE: DurationMs = DurationMs(5_000);
const PATIENCE_MAX_MS: i64 = 600_000;
const DISPLACED_MS: i64 = 3_600_000;

/// The bounds of one admission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// The setting `max-store-size`.
    pub limit: u64,
    pub work: Work,
    /// What the disks of a majority can take of chunks that are not yet part of a tree.
    pub disks: u64,
}

/// A refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full {
    pub more: u64,
    /// What the owner has claimed.
    pub own: u64,
    pub limit: u64,
    /// The part of `own` that is promised to other uploads.
    pub promised: u64,
    /// Whether the disks lack room. Raising the limit would not help then.
    pub is_disk: bool,
    /// Whether it would fit if no other upload were in progress or had left chunks.
    pub is_contended: bool,
}

/// Why a manifest cannot become a tree. The client has to send that chunk again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("the chunk {0} is missing")]
    Missing(Digest),
    #[error("the chunk {0} does not have the size that the list gives")]
    WrongSize(Digest),
}

/// The room of an upload in progress.
#[derive(Clone, Debug)]
pub(super) struct Promise {
    chunks: Vec<Digest>,
    /// What is set aside for its manifests.
    extra: u64,
    active_at: Millis,
    patience_ms: i64,
}

/// Names an upload. Its commit lists the same chunks in the same order.
fn name_upload<'a>(first: &Key, chunks: impl Iterator<Item = &'a Chunk>) -> Key {
    let digests = Vec::from_iter(chunks.flat_map(|it| it.digest.0));
    first.sibling(Digest::of(&digests))
}

fn promised(bytes: u64) -> Usage {
    Usage {
        used: bytes,
        promised: bytes,
        unwritten: bytes,
        spare: 0,
    }
}

impl Ledger {
    /// Promises an owner room for these chunks, and keeps those that are here already.
    ///
    /// # Errors
    /// Fails if they do not fit together with their manifests.
    pub fn promise(
        &mut self,
        owner: &str,
        chunks: &[Chunk],
        room: Room,
        now: Millis,
    ) -> Result<(), Full> {
        let first = Key::new(owner, Digest([0; 32]));
        let upload = name_upload(&first, chunks.iter());
        let distinct = BTreeMap::from_iter(chunks.iter().map(|it| (it.digest, it.size)));
        // A result has a second manifest for its logs.
        let second = u64::from(room.work != Work::New) * charge(1);
        let extra = charge(size_of_val(chunks) as u64) + second;
        let is_needed = |this: &Self| {
            let mut entries = (distinct.keys()).map(|it| this.chunks.get(&first.sibling(*it)));
            entries.any(|it| it.is_none_or(|it| it.references == 0))
        };
        // Other data may have filled the disks. An upload that can no longer finish would then
        // keep its room for as long as it tries.
        if self.total.promised > room.disks {
            self.end_promise(&upload);
        }
        if let Some(promise) = self.promises.get_mut(&upload) {
            promise.active_at = now;
        } else if is_needed(self) {
            let more = |this: &Self| this.unclaimed(&first, &distinct) + extra;
            self.make_fit(&upload, more, room, now)?;
            if faults::is(Fault::AdmitParts) {
                return Ok(());
            }
            for (digest, size) in &distinct {
                self.update(&first.sibling(*digest), |entry| {
                    if !entry.exists() {
                        entry.size = *size;
                    }
                    entry.promises += 1;
                });
            }
            self.account(&upload, Usage::default(), promised(extra));
            let earlier = self.displaced.get(&upload);
            let promise = Promise {
                chunks: distinct.keys().copied().collect(),
                extra,
                active_at: now,
                patience_ms: earlier.map_or(PATIENCE.0, |it| PATIENCE_MAX_MS.min(2 * it.1)),
            };
            self.promises.insert(upload, promise);
        }
        for key in distinct.keys().map(|it| first.sibling(*it)) {
            if self.stored_size(&key).is_some() {
                self.ask(&key, now);
            }
        }
        Ok(())
    }

    /// Returns the chunks that an owner has to send, each once.
    pub fn to_send(&self, owner: &str, chunks: &[Chunk]) -> Vec<Chunk> {
        let (first, mut seen) = (Key::new(owner, Digest([0; 32])), BTreeSet::new());
        let lacking = chunks.iter().filter(|it| self.find(&first, it).is_err());
        Vec::from_iter(lacking.filter(|it| seen.insert(it.digest)).copied())
    }

    /// Charges a chunk that is about to be written, and returns whether it is claimed. A client
    /// sends others if it has not asked, or if a previous leader has made the promise.
    ///
    /// # Errors
    /// Fails if it does not fit. A chunk that is not claimed displaces nothing.
    pub fn admit(&mut self, key: &Key, size: u32, room: Room, now: Millis) -> Result<bool, Full> {
        let entry = self.chunks.get(key).copied().unwrap_or_default();
        let more = charge(size.into()).saturating_sub(entry.charge_if(true));
        let own = self.usage_of(key);
        let all = self.total.used + self.backup_bytes;
        if !entry.is_claimed() && !fits_share(own.used, all, more, room) {
            return Err(Full {
                is_contended: fits_share(own.claimed(), self.used(), more, room),
                ..self.refusal(key, more, room)
            });
        }
        // Its client may have listed a smaller size.
        if entry.is_claimed() && !fits_share(own.claimed(), self.used(), more, room) {
            return Err(self.refusal(key, more, room));
        }
        self.ask(key, now);
        self.update(key, |entry| {
            entry.sent_at = Some(now);
            if !entry.is_stored {
                entry.size = entry.size.max(size);
            }
        });
        Ok(entry.is_claimed())
    }

    /// Notes the fate of an admitted chunk that this leader could not store. If a majority of the
    /// others has it, a commit can proceed without this master.
    pub fn not_stored(&mut self, key: &Key, size: u32, is_on_majority: bool, now: Millis) {
        if self.stored_size(key).is_some() {
            return;
        }
        if !is_on_majority || faults::is(Fault::LeaderMustStore) {
            return self.lost(key);
        }
        self.ask(key, now);
        self.update(key, |entry| {
            entry.size = size;
            entry.is_passed_on = true;
        });
    }

    /// Stops relying on the other members for the chunks of a tree, because they lack some.
    pub fn doubt_others(&mut self, tree: &Key) {
        for key in self.keys_of(tree) {
            self.update(&key, |entry| entry.is_passed_on = false);
        }
    }

    /// Checks that each chunk of a tree has arrived, or is among those that come with the commit.
    ///
    /// # Errors
    /// Returns the first chunk that the client has to send.
    pub fn check_sent(
        &self,
        tree: &Key,
        manifest: &Manifest,
        enclosed: &BTreeSet<Chunk>,
    ) -> Result<(), Unusable> {
        let mut others = manifest.chunks.iter().filter(|it| !enclosed.contains(it));
        others.try_for_each(|chunk| self.find(tree, chunk))
    }

    /// Admits the trees of one commit, each with its manifest and the size of that. They take the
    /// place of their upload's promise, and are held until [`Self::end_hold`].
    ///
    /// # Errors
    /// Fails if they do not fit, or if one is new and the store is over its ceiling. A former
    /// leader can hold trees whose room its successor has given to others.
    pub fn admit_trees(
        &mut self,
        trees: &[(Key, Arc<Manifest>, u32)],
        room: Room,
        now: Millis,
    ) -> Result<(), Full> {
        let Some((first, ..)) = trees.first() else {
            return Ok(());
        };
        let chunks = trees.iter().flat_map(|(_, it, _)| &it.chunks);
        let upload = name_upload(first, chunks.clone());
        let mut distinct = BTreeMap::from_iter(chunks.map(|it| (it.digest, it.size)));
        distinct.extend(trees.iter().map(|(key, _, size)| (key.digest, *size)));
        let extra = self.promises.get(&upload).map_or(0, |it| it.extra);
        let more = |this: &Self| this.unclaimed(first, &distinct).saturating_sub(extra);
        self.make_fit(&upload, more, room, now)?;

        let excess = |this: &Self| this.used().saturating_sub(ceiling(room.limit));
        let is_new = trees.iter().any(|(key, ..)| !self.is_recorded(key));
        if is_new && excess(self) > 0 && !faults::is(Fault::IgnoreStoreLimit) {
            return Err(self.refusal(first, excess(self), room));
        }
        for (key, manifest, size) in trees {
            self.begin_hold(key, Arc::clone(manifest));
            self.update(key, |entry| {
                if !entry.is_stored {
                    entry.size = *size;
                }
            });
        }
        self.end_promise(&upload);
        Ok(())
    }

    /// Returns how many of these trees, from the first on, must end before a refused upload of
    /// these chunks fits. Returns `None` if all of them would not suffice.
    pub fn count_to_release(
        &self,
        trees: &[Key],
        wanted: &[Chunk],
        more: u64,
        room: Room,
    ) -> Option<usize> {
        let wanted = BTreeSet::from_iter(wanted.iter().map(|it| it.digest));
        let (mut released, mut freed) = (BTreeMap::<Key, u32>::new(), 0);
        for (index, tree) in trees.iter().enumerate() {
            for key in self.keys_of(tree) {
                let entry = self.chunks.get(&key).copied().unwrap_or_default();
                let stays = entry.promises > 0 || wanted.contains(&key.digest);
                let count = released.entry(key).or_default();
                *count += 1;
                freed += entry.charge_if(*count == entry.references && !stays);
            }
            let own = self.usage_of(tree).claimed() - freed;
            if fits_share(own, self.used() - freed, more, room)
                && self.total.promised + more <= room.disks.saturating_add(freed)
            {
                return Some(index + 1);
            }
        }
        None
    }

    /// Ends all promises. A master calls it when it begins to lead, because another leader may have
    /// given their room away.
    pub fn forget_promises(&mut self) {
        for upload in Vec::from_iter(self.promises.keys().cloned()) {
            self.end_promise(&upload);
        }
    }

    /// Ends the promises whose clients have been silent for this long, and for their patience.
    pub(super) fn expire_promises(&mut self, now: Millis, silence_ms: i64) {
        for upload in self.silent_uploads(now, silence_ms) {
            self.end_promise(&upload);
        }
    }

    /// Returns whether [`Self::expire_promises`] may find anything.
    pub(super) fn has_old_promises(&self, now: Millis, silence_ms: i64) -> bool {
        let is_old = |it: &Promise| now.since(it.active_at).0 > it.patience_ms.max(silence_ms);
        self.promises.values().any(is_old)
    }

    fn silent_uploads(&mut self, now: Millis, silence_ms: i64) -> Vec<Key> {
        let mut silent = Vec::new();
        for (upload, promise) in &mut self.promises {
            let limit_ms = promise.patience_ms.max(silence_ms);
            if now.since(promise.active_at).0 <= limit_ms {
                continue;
            }
            // A chunk does not name its upload, so the activity is looked up only when it matters.
            let sent_at = |it: &Digest| self.chunks.get(&upload.sibling(*it))?.sent_at;
            let times = promise.chunks.iter().filter_map(sent_at);
            promise.active_at = times.fold(promise.active_at, Millis::max);
            if now.since(promise.active_at).0 > limit_ms {
                silent.push(upload.clone());
            }
        }
        silent
    }

    fn end_promise(&mut self, upload: &Key) -> Option<Promise> {
        let promise = self.promises.remove(upload)?;
        for digest in &promise.chunks {
            self.update(&upload.sibling(*digest), |entry| entry.promises -= 1);
        }
        self.account(upload, promised(promise.extra), Usage::default());
        Some(promise)
    }

    /// Checks that an upload may grow, if necessary at the expense of silent ones.
    fn make_fit(
        &mut self,
        upload: &Key,
        more: impl Fn(&Self) -> u64,
        room: Room,
        now: Millis,
    ) -> Result<(), Full> {
        match self.check_fit(upload, more(self), room) {
            Err(full) if full.is_contended && !faults::is(Fault::KeepPromises) => {}
            other => return other,
        }
        (self.displaced).retain(|_, (at, _)| now.since(*at).0 < DISPLACED_MS);
        for other in self.silent_uploads(now, 0) {
            if other != *upload
                && let Some(promise) = self.end_promise(&other)
            {
                self.displaced.insert(other, (now, promise.patience_ms));
            }
        }
        self.check_fit(upload, more(self), room)
    }

    fn check_fit(&self, key: &Key, more: u64, room: Room) -> Result<(), Full> {
        let own = self.usage_of(key);
        let is_disk = more > 0 && self.total.promised + more > room.disks;
        if !is_disk && fits_share(own.claimed(), self.used(), more, room) {
            return Ok(());
        }
        let in_trees = (
            own.claimed() - own.promised,
            self.used() - self.total.promised,
        );
        Err(Full {
            is_disk,
            is_contended: more <= room.disks && fits_share(in_trees.0, in_trees.1, more, room),
            ..self.refusal(key, more, room)
        })
    }

    fn refusal(&self, key: &Key, more: u64, room: Room) -> Full {
        let own = self.usage_of(key);
        Full {
            more,
            own: own.claimed(),
            limit: room.limit,
            promised: own.promised,
            is_disk: false,
            is_contended: false,
        }
    }

    /// Returns what these chunks of an owner would add to its claims.
    fn unclaimed(&self, first: &Key, chunks: &BTreeMap<Digest, u32>) -> u64 {
        let added = |(digest, size): (&Digest, &u32)| match self.chunks.get(&first.sibling(*digest))
        {
            Some(entry) if entry.is_claimed() => 0,
            Some(entry) => charge(entry.size.max(*size).into()),
            None => charge((*size).into()),
        };
        chunks.iter().map(added).sum()
    }

    /// Checks that a chunk has arrived at this leader.
    fn find(&self, first: &Key, chunk: &Chunk) -> Result<(), Unusable> {
        let entry = self.chunks.get(&first.sibling(chunk.digest));
        match entry.filter(|it| it.is_stored || it.is_passed_on) {
            None => Err(Unusable::Missing(chunk.digest)),
            Some(entry) if entry.size != chunk.size => Err(Unusable::WrongSize(chunk.digest)),
            Some(_) => Ok(()),
        }
    }
}

/// Returns what all owners together may fill.
pub(super) fn ceiling(limit: u64) -> u64 {
    limit.saturating_add(limit.div_ceil(2))
}

fn fits_share(own: u64, used: u64, more: u64, room: Room) -> bool {
    let share = Share {
        own: own as usize,
        used: used as usize,
        limit: room.limit as usize,
    };
    share.fits(more as usize, room.work) || faults::is(Fault::IgnoreStoreLimit)
}
