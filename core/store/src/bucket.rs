//! The decisions about a bucket: what is written to it, when a master gives up its file, and what
//! is deleted.
//!
//! ```text
//!   every master   compare ──► ask ──► the leader: answer ──► learn ──► take_release
//!   the leader     take_writes ──► end_write        collect ──► next_deletions ──► deleted
//!   a commit       keep ──► the leader: answer ──► each chunk has a file, or a vouched object
//! ```
//!
//! A request can reach the server long after its sender has lost the leadership. Three rules make
//! that harmless:
//!
//! 1. Only the leader writes and deletes, and it never uses a name twice.
//! 2. A leader *vouches* only for objects that it has written in its term and not condemned. Any
//!    other object may have a deletion on its way. It still serves the trees that rely on it, but
//!    no master gives up a file for it, and it does not count in a commit.
//! 3. A leader deletes only objects that no tree needs, or that a newer one has replaced. What a
//!    tree relies on is therefore always newer than what was condemned.
//!
//! This file keeps what a master knows about objects. `moves` finds its work, `questions` has the
//! exchange with the leader, and `writer` the leader's writes and deletions.

mod moves;
mod object;
mod questions;
#[cfg(test)]
mod tests;
mod writer;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use caprock_model::Millis;

use crate::Key;
pub use moves::Plan;
pub use object::{CURRENT, Flaw, Object, Stamp};
pub use questions::{Answer, Question, Step};
pub use writer::{Pace, Write};

/// What a master's decisions depend on, apart from its ledger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The term in which it leads.
    pub term: Option<u64>,
    /// Whether the log's revision allows names with a [`Stamp`].
    pub has_stamps: bool,
}

/// A listing in progress.
#[derive(Clone, Copy, Debug)]
pub struct Listing {
    bucket: usize,
    number: u64,
    tenure: u64,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    object: Object,
    /// Why the last attempt to read it failed.
    flaw: Option<Flaw>,
    /// Whether the leader has been told of that flaw.
    is_reported: bool,
    /// The tenure in which this master has written it.
    written_in: Option<u64>,
    /// Whether this master has decided to delete it.
    is_condemned: bool,
    /// The number of listings that had begun when it was last seen.
    seen_at: u64,
}

impl Entry {
    fn is_usable(&self) -> bool {
        self.flaw.is_none() && !self.is_condemned
    }

    fn may_be_readable(&self) -> bool {
        !self.flaw.is_some_and(Flaw::is_final) && !self.is_condemned
    }
}

/// What one master knows about the objects in the current bucket and the previous ones.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    epoch: u64,
    /// Each bucket in use, and the tenure in which it was last listed.
    buckets: BTreeMap<usize, Option<u64>>,
    role: Role,
    /// The last term that this master has led, and since when.
    office: Option<(u64, Millis)>,
    /// Counts the terms that this master has led, and the changes of the names' form.
    tenure: u64,
    listings: u64,
    changes: u64,
    /// The objects of each chunk, with the newest first.
    entries: BTreeMap<Key, Vec<Entry>>,
    /// The files that this master has offered to give up, and that no commit has counted since.
    offered: BTreeSet<Key>,
    wanted: BTreeSet<Key>,
    writing: BTreeSet<Key>,
    /// The chunks that have a condemned object.
    condemned: BTreeSet<Key>,
    last_deletion: Option<Key>,
}

impl Catalog {
    /// Creates an empty catalog of these buckets, of which [`CURRENT`] is the one of the settings.
    pub fn new(epoch: u64, buckets: impl IntoIterator<Item = usize>) -> Self {
        Self {
            epoch,
            buckets: buckets.into_iter().map(|it| (it, None)).collect(),
            ..Self::default()
        }
    }

    /// Notes this master's role. Call it before every decision.
    pub fn follow(&mut self, role: Role, now: Millis) {
        if role == self.role {
            return;
        }
        let before = mem::replace(&mut self.role, role);
        if let Some(term) = role.term
            && self.office.is_none_or(|(led, _)| led != term)
        {
            self.office = Some((term, now));
            self.tenure += 1;
        }
        if role.has_stamps != before.has_stamps {
            self.tenure += 1;
        }
        self.changes += 1;
        self.wanted.clear();
        for key in mem::take(&mut self.condemned) {
            for entry in self.entries.get_mut(&key).into_iter().flatten() {
                entry.is_condemned = false;
            }
        }
    }

    pub fn role(&self) -> Role {
        self.role
    }

    /// Returns a number that grows whenever a comparison could have another outcome.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns the numbers of the buckets in use, in order.
    pub fn buckets(&self) -> impl Iterator<Item = usize> {
        self.buckets.keys().copied()
    }

    pub fn has_current(&self) -> bool {
        self.buckets.contains_key(&CURRENT)
    }

    pub fn has_previous(&self) -> bool {
        self.buckets.keys().any(|it| *it != CURRENT)
    }

    /// Forgets all buckets but the current one.
    pub fn forget_previous(&mut self) {
        self.buckets.retain(|bucket, _| *bucket == CURRENT);
        self.retain(|it| it.object.bucket == CURRENT);
    }

    /// Returns the buckets that must be listed. A follower lists once, and then asks the leader. A
    /// new leader lists again, because it must know what its predecessor has written.
    pub fn unlisted(&self) -> Vec<usize> {
        let is_listed = |bucket: usize, tenure: Option<u64>| {
            let must_be_recent = bucket == CURRENT && self.role.term.is_some();
            tenure.is_some_and(|it| !must_be_recent || it == self.tenure)
        };
        let buckets = self.buckets.iter();
        let unlisted = buckets.filter(|(bucket, tenure)| !is_listed(**bucket, **tenure));
        unlisted.map(|(bucket, _)| *bucket).collect()
    }

    pub fn is_listed(&self) -> bool {
        self.unlisted().is_empty()
    }

    /// Begins a listing, whose objects go to [`Self::note`].
    pub fn begin_listing(&mut self, bucket: usize) -> Listing {
        self.listings += 1;
        Listing {
            bucket,
            number: self.listings,
            tenure: self.tenure,
        }
    }

    /// Forgets the objects that a complete listing lacks, unless they are newer than its start.
    pub fn end_listing(&mut self, listing: Listing) {
        self.retain(|it| it.object.bucket != listing.bucket || it.seen_at >= listing.number);
        if let Some(tenure) = self.buckets.get_mut(&listing.bucket) {
            *tenure = Some(listing.tenure);
        }
    }

    /// Notes that an object exists.
    pub fn note(&mut self, key: &Key, object: Object) {
        if !self.buckets.contains_key(&object.bucket) {
            return;
        }
        let seen_at = self.listings;
        if let Some(entry) = self.entry(key, object) {
            entry.object = object;
            entry.seen_at = seen_at;
            return;
        }
        let (epoch, entries) = (self.epoch, self.entries.entry(key.clone()).or_default());
        // Nearly every chunk has one object, and a large store has millions of chunks.
        entries.reserve_exact(1);
        entries.push(Entry {
            object,
            flaw: None,
            is_reported: false,
            written_in: None,
            is_condemned: false,
            seen_at,
        });
        entries.sort_by_key(|it| Reverse(it.object.rank(epoch)));
        self.changes += 1;
    }

    /// Notes the outcome of an attempt to read an object.
    pub fn set_flaw(&mut self, key: &Key, object: Object, flaw: Option<Flaw>) {
        // An outage says nothing about an object that is known to be unusable.
        if let Some(entry) = self.entry(key, object)
            && entry.flaw != flaw
            && !(flaw == Some(Flaw::Unreachable) && entry.flaw.is_some())
        {
            entry.flaw = flaw;
            entry.is_reported = false;
            self.changes += 1;
        }
    }

    /// Returns the objects from which to read a chunk, with the most promising first.
    pub fn candidates(&self, key: &Key) -> Vec<Object> {
        let mut entries = Vec::from_iter(self.of(key).iter().filter(|it| !it.is_condemned));
        entries.sort_by_key(|it| it.flaw.is_some());
        entries.into_iter().map(|it| it.object).collect()
    }

    /// Returns where an unknown chunk may be. Masters without stamps all write, and tell nobody.
    pub fn guess(&self, key: &Key) -> Option<Object> {
        let is_known = self.of(key).iter().any(|it| self.is_own(it.object));
        let may_exist = self.has_current() && !self.role.has_stamps && !is_known;
        may_exist.then(|| self.own_object(Stamp::NONE, 0))
    }

    /// Returns the newest object of a chunk that has no known flaw.
    pub fn usable(&self, key: &Key) -> Option<Object> {
        self.best(key).map(|it| it.object)
    }

    /// Returns whether a bucket may be able to supply a chunk.
    pub fn may_have(&self, key: &Key) -> bool {
        self.of(key).iter().any(Entry::may_be_readable)
    }

    /// Returns the newest object of a chunk that could not be read.
    pub fn flaw(&self, key: &Key) -> Option<(Object, Flaw)> {
        let mut entries = self.of(key).iter().filter(|it| !it.is_condemned);
        entries.find_map(|it| Some((it.object, it.flaw?)))
    }

    /// Returns the object with this stamp in the current bucket and epoch.
    pub fn own_object(&self, stamp: Stamp, size: u32) -> Object {
        Object {
            bucket: CURRENT,
            epoch: self.epoch,
            stamp,
            size,
        }
    }

    /// Returns whether an object is where this cluster writes and deletes.
    fn is_own(&self, object: Object) -> bool {
        object.bucket == CURRENT && object.epoch == self.epoch
    }

    /// Returns whether a chunk's newest usable object is where it belongs. The leader also wants
    /// none with a flaw to be newer, because only another write lets it delete that one.
    fn is_settled(&self, key: &Key) -> bool {
        let newest = self.of(key).iter().find(|it| !it.is_condemned);
        let is_hidden = self.role.term.is_some() && newest.is_some_and(|it| it.flaw.is_some());
        !is_hidden && self.usable(key).is_some_and(|it| self.is_own(it))
    }

    fn of(&self, key: &Key) -> &[Entry] {
        self.entries.get(key).map_or(&[], Vec::as_slice)
    }

    fn best(&self, key: &Key) -> Option<&Entry> {
        self.of(key).iter().find(|it| it.is_usable())
    }

    fn entry(&mut self, key: &Key, object: Object) -> Option<&mut Entry> {
        let entries = self.entries.get_mut(key)?;
        entries.iter_mut().find(|it| it.object.has_name_of(object))
    }

    fn retain(&mut self, keeps: impl Fn(&Entry) -> bool) {
        self.entries.retain(|_, entries| {
            entries.retain(&keeps);
            !entries.is_empty()
        });
        for key in self.condemned.clone() {
            self.tidy(&key);
        }
        self.changes += 1;
    }

    /// Brings the indexes in step with the entries of a chunk.
    fn tidy(&mut self, key: &Key) {
        if self.of(key).iter().any(|it| it.is_condemned) {
            self.condemned.insert(key.clone());
        } else {
            self.condemned.remove(key);
        }
        if self.of(key).is_empty() {
            self.entries.remove(key);
        }
    }
}
