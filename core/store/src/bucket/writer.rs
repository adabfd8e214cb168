//! The leader's writes and deletions.

use std::ops::Bound::{Excluded, Unbounded};

use caprock_model::{DurationMs, Millis};

use super::{Catalog, Object, Stamp};
use crate::faults::{self, Fault};
use crate::{HOLD, Key, Ledger};

/// A write in progress.
#[derive(Clone, Debug)]
pub struct Write {
    pub key: Key,
    /// Its size is not known yet.
    pub object: Object,
    tenure: u64,
}

impl Catalog {
    /// Begins up to `count` writes. `serial` never returns a number twice in this process.
    pub fn take_writes(&mut self, count: usize, mut serial: impl FnMut() -> u64) -> Vec<Write> {
        let mut writes = Vec::new();
        while writes.len() < count
            && let Some(term) = self.role.term
            && let Some(key) = self.wanted.pop_first()
        {
            let serial = serial();
            let stamp = if self.role.has_stamps && !faults::is(Fault::ReuseObjectNames) {
                Stamp { term, serial }
            } else {
                Stamp::NONE
            };
            self.writing.insert(key.clone());
            writes.push(Write {
                key,
                object: self.own_object(stamp, 0),
                tenure: self.tenure,
            });
        }
        writes
    }

    /// Ends a write, with its size if the server has confirmed it. A listing finds the object of an
    /// unconfirmed one.
    pub fn end_write(&mut self, write: &Write, size: Option<u32>) {
        self.writing.remove(&write.key);
        let Some(size) = size else {
            return;
        };
        let object = self.own_object(write.object.stamp, size);
        self.note(&write.key, object);
        if let Some(entry) = self.entry(&write.key, object) {
            entry.flaw = None;
            entry.is_condemned = false;
            entry.written_in = Some(write.tenure);
        }
        self.tidy(&write.key);
        self.changes += 1;
    }

    /// Ends all writes, whose outcomes will not be reported.
    pub fn abandon_writes(&mut self) {
        self.writing.clear();
    }

    /// Visits up to `count` chunks after a key, and returns the key from which to continue. The
    /// leader condemns what is unused or replaced, and a follower forgets what is unused.
    ///
    /// `term` is the one in which a quorum has confirmed that the ledger has all records.
    pub fn collect(
        &mut self,
        ledger: &Ledger,
        term: Option<u64>,
        after: Option<&Key>,
        count: usize,
        now: Millis,
    ) -> Option<Key> {
        let start = after.map_or(Unbounded, Excluded);
        let page = self.entries.range::<Key, _>((start, Unbounded)).take(count);
        let page = Vec::from_iter(page.map(|(key, _)| key.clone()));
        for key in &page {
            if term != self.role.term || self.writing.contains(key) {
                continue;
            }
            let is_unused = ledger.is_unknown(key);
            if let Some(term) = term {
                self.condemn(key, is_unused, term, now);
            } else if is_unused {
                self.forget_own(key, |_| true);
            }
        }
        page.last().cloned()
    }

    /// Returns whether this leader still spares the objects of others. A commit that has relied on
    /// a previous leader's word must have ended first.
    pub fn is_new_leader(&self, now: Millis) -> bool {
        let is_new = |(_, since): (u64, Millis)| now.since(since) < HOLD;
        self.role.term.is_some() && self.office.is_some_and(is_new)
    }

    fn condemn(&mut self, key: &Key, is_unused: bool, term: u64, now: Millis) {
        let (is_new_leader, tenure) = (self.is_new_leader(now), self.tenure);
        let best = self.usable(key).filter(|it| self.is_own(*it));
        let is_replaced = |object: Object| best.is_some_and(|it| object.stamp < it.stamp);
        let mut due = Vec::new();
        for entry in self.of(key) {
            let object = entry.object;
            let is_mine = entry.written_in == Some(tenure);
            let may_judge = is_mine || !is_new_leader && object.stamp.term <= term;
            if self.is_own(object) && may_judge && (is_unused || is_replaced(object)) {
                due.push(object);
            }
        }
        for object in due {
            if let Some(entry) = self.entry(key, object) {
                entry.is_condemned = true;
                entry.written_in = None;
            }
            self.condemned.insert(key.clone());
        }
    }

    /// Returns the number of chunks that have an object to delete.
    pub fn condemned(&self) -> usize {
        self.condemned.len()
    }

    /// Returns the objects of up to `count` chunks to delete. They take turns, so that one which
    /// the server keeps holds up no other.
    ///
    /// Send the requests only after a quorum has then confirmed the term, so that every later
    /// leader lists the objects that have replaced these.
    pub fn next_deletions(&mut self, ledger: &Ledger, count: usize) -> Vec<(Key, Object)> {
        let start = self.last_deletion.as_ref().map_or(Unbounded, Excluded);
        let later = self.condemned.range::<Key, _>((start, Unbounded));
        let turns = later.chain(&self.condemned).cloned();
        let keys = Vec::from_iter(turns.take(count.min(self.condemned.len())));
        let mut deletions = Vec::new();
        for key in &keys {
            // Without stamps, other masters rely on any object that they see.
            let is_needed_again = !self.role.has_stamps && !ledger.is_unknown(key);
            for entry in self.entries.get_mut(key).into_iter().flatten() {
                entry.is_condemned &= !is_needed_again;
                if entry.is_condemned {
                    deletions.push((key.clone(), entry.object));
                }
            }
            self.tidy(key);
        }
        self.last_deletion = keys.last().cloned();
        deletions
    }

    /// Notes that the server has deleted an object.
    pub fn deleted(&mut self, key: &Key, object: Object) {
        self.forget_own(key, |it| it.has_name_of(object));
    }

    fn forget_own(&mut self, key: &Key, is_gone: impl Fn(Object) -> bool) {
        if let Some(mut entries) = self.entries.remove(key) {
            entries.retain(|it| !(self.is_own(it.object) && is_gone(it.object)));
            self.entries.insert(key.clone(), entries);
        }
        self.tidy(key);
    }
}

/// The number of concurrent writes. On a slow uplink they would only delay each other until they
/// all time out.
#[derive(Clone, Copy, Debug)]
pub struct Pace(usize);

impl Default for Pace {
    fn default() -> Self {
        Self(2)
    }
}

impl Pace {
    const MAX: usize = 16;
    const FAST: DurationMs = DurationMs(3_000);
    const SLOW: DurationMs = DurationMs(10_000);

    pub fn writes(self) -> usize {
        self.0
    }

    /// Notes how long a batch of writes took.
    pub fn note(&mut self, writes: usize, took: DurationMs) {
        if took > Self::SLOW {
            let fitting = writes as i64 * Self::SLOW.0 / took.0;
            self.0 = (fitting as usize).max(1);
        } else if took < Self::FAST && writes >= self.0 {
            self.0 = (2 * self.0).min(Self::MAX);
        }
    }
}
