//! The part of the log that is in memory: its bounds, the vote, and the newest entries.

use std::collections::BTreeMap;

use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use crate::engine::types::{Command, Entry, LogId, Vote};

/// How many bytes of written entries stay in memory. Each entry is read again immediately, to be
/// applied and for each follower. Tests use a small limit so that their short logs are also read
/// from RocksDB.
const KEPT_BYTES: usize = if cfg!(test) { 512 } else { 256 * 1024 };

#[derive(Debug, Default)]
pub(super) struct Tail {
    /// The last purged entry.
    pub(super) purged: Option<LogId>,
    /// The last entry of the log, written or not; the last purged one if the log is empty.
    pub(super) last: Option<LogId>,
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    /// The committed entry that is written, which may lag behind `committed`.
    pub(super) written_committed: Option<LogId>,
    /// The end of the log by index: all unwritten entries and some earlier ones. Each has a
    /// sequence number that distinguishes it from a previous entry at the same index.
    pub(super) newest: BTreeMap<u64, (u64, Entry)>,
    /// The size of these entries.
    pub(super) bytes: usize,
    pub(super) next_number: u64,
}

impl Tail {
    /// Adds an entry that is to be written; returns its number.
    pub(super) fn push(&mut self, entry: Entry) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        self.last = Some(entry.log_id());
        self.bytes += size_of_entry(&entry);
        let previous = self.newest.insert(entry.index(), (number, entry));
        self.forget(previous);
        number
    }

    /// Records that the entries up to this sequence number can be read from RocksDB.
    pub(super) fn written(&mut self, number: u64) {
        // A number from the future would evict entries that are not on disk yet.
        assert!(number < self.next_number, "write {number} was never queued");
        while self.bytes > KEPT_BYTES
            && let Some(oldest) = self.newest.first_entry()
            && oldest.get().0 <= number
        {
            let oldest = oldest.remove();
            self.forget([oldest]);
        }
    }

    fn forget(&mut self, removed: impl IntoIterator<Item = (u64, Entry)>) {
        for (_, entry) in removed {
            self.bytes -= size_of_entry(&entry);
        }
        // Every entry has a size. A count that is too low would let the memory grow without limit.
        assert_eq!(
            self.bytes == 0,
            self.newest.is_empty(),
            "the size of the tail is wrong"
        );
    }

    /// Removes all entries after `last`.
    pub(super) fn truncate_after(&mut self, last: Option<LogId>) {
        let keep_below = last.as_ref().map_or(0, |id| id.index() + 1);
        let cut = self.newest.split_off(&keep_below);
        self.forget(cut.into_values());
        self.last = last;
    }

    pub(super) fn purge(&mut self, upto: LogId) {
        // The engine compares these IDs too. Moving back would make deleted entries look present.
        assert!(
            self.purged <= Some(upto),
            "the log is purged up to {upto}, which is before {:?}",
            self.purged
        );
        let kept = self.newest.split_off(&(upto.index() + 1));
        let purged = std::mem::replace(&mut self.newest, kept);
        self.forget(purged.into_values());
        if self.last.as_ref() < Some(&upto) {
            self.last = Some(upto);
        }
        self.purged = Some(upto);
    }

    /// Clamps `[start, end)` to the log. Returns the start, the end of the part that is only on
    /// disk, and the entries after it.
    pub(super) fn range(&self, start: u64, end: u64) -> (u64, u64, Vec<Entry>) {
        let first = self.purged.as_ref().map_or(0, |id| id.index() + 1);
        let beyond = self.last.as_ref().map_or(0, |id| id.index() + 1);
        let (start, end) = (start.max(first), end.min(beyond));
        if start >= end {
            return (start, start, Vec::new());
        }
        let entries: Vec<Entry> = self
            .newest
            .range(start..end)
            .map(|(_, (_, entry))| entry.clone())
            .collect();
        let on_disk_end = entries.first().map_or(end, RaftEntry::index);
        (start, on_disk_end, entries)
    }
}

pub(crate) fn size_of_entry(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(Command::User(bytes)) => bytes.len() + 16,
        EntryPayload::Normal(_) | EntryPayload::Blank | EntryPayload::Membership(_) => 256,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::convert::log_id;

    fn blank(term: u64, index: u64) -> Entry {
        Entry::new(log_id(term, index), EntryPayload::Blank)
    }

    fn large(term: u64, index: u64) -> Entry {
        let command = Command::User(vec![0; KEPT_BYTES].into());
        Entry::new(log_id(term, index), EntryPayload::Normal(command))
    }

    #[test]
    fn overwritten_entry_stays_in_memory_until_it_is_written() {
        let mut tail = Tail::default();
        let old = tail.push(large(1, 0));
        tail.truncate_after(None);
        let new = tail.push(large(2, 0));
        tail.written(old);
        assert_eq!(tail.range(0, 10), (0, 0, vec![large(2, 0)]));
        tail.written(new);
        assert_eq!(tail.range(0, 10), (0, 1, vec![]));
    }

    #[test]
    fn written_entries_stay_in_memory_up_to_the_limit() {
        let mut tail = Tail::default();
        tail.push(large(1, 0));
        let last = tail.push(blank(1, 1));
        tail.written(last);
        assert_eq!(tail.range(0, 10), (0, 1, vec![blank(1, 1)]));
        tail.purge(log_id(1, 1));
        assert_eq!(tail.bytes, 0);
    }

    #[test]
    fn range_is_clamped_to_the_log() {
        let mut tail = Tail {
            purged: Some(log_id(1, 4)),
            last: Some(log_id(1, 6)),
            ..Tail::default()
        };
        tail.push(blank(1, 7));
        assert_eq!(tail.range(0, 100), (5, 7, vec![blank(1, 7)]));
        assert_eq!(tail.range(0, 3), (5, 5, vec![]));
        tail.purge(log_id(1, 9));
        assert_eq!(
            (tail.last, tail.range(0, 100).2),
            (Some(log_id(1, 9)), vec![])
        );
    }
}
