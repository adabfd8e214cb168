//! Reads the log: the newest entries from memory, the others from RocksDB.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

use caprock_proto::caprock::raft as pb;
use openraft::entry::RaftEntry;
use openraft::storage::RaftLogReader;
use prost::Message;
use rocksdb::{Direction, IteratorMode, ReadOptions};

use super::key;
use super::store::LogStore;
use super::tail::size_of_entry;
use crate::disk::db::{LOG, describe};
use crate::engine::convert::entry_from_proto;
use crate::engine::types::{Entry, TypeConfig, Vote};

/// The approximate limit for the entries of one message to a follower.
const APPEND_BYTES: usize = 2 * 1024 * 1024;

impl LogStore {
    /// Reads the entries of `[start, end)` that the log has, up to about `max_bytes` but at least
    /// one.
    pub(crate) fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        // Check memory first: an entry is evicted only after it can be read from disk.
        let (start, on_disk_end, newest) = self.tail().range(start, end);
        let mut entries = Vec::new();
        let mut bytes_left = max_bytes;
        if start < on_disk_end {
            bytes_left = self.read_disk(start, on_disk_end, bytes_left, &mut entries)?;
        }
        for entry in newest {
            if bytes_left == 0 {
                break;
            }
            bytes_left = bytes_left.saturating_sub(size_of_entry(&entry));
            entries.push(entry);
        }
        Ok(entries)
    }

    /// Returns how many bytes of the limit are left; 0 if it was reached.
    fn read_disk(
        &self,
        start: u64,
        end: u64,
        mut bytes_left: usize,
        entries: &mut Vec<Entry>,
    ) -> io::Result<usize> {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(key::entry(end));
        let first = key::entry(start);
        let mode = IteratorMode::From(&first, Direction::Forward);
        for item in self
            .db
            .rocks()
            .iterator_cf_opt(self.db.family(LOG), options, mode)
        {
            let (_, bytes) = item.map_err(|error| io::Error::other(describe(&error)))?;
            let entry = pb::Entry::decode(bytes.as_ref()).map_err(io::Error::other)?;
            let entry = entry_from_proto(entry).map_err(io::Error::other)?;
            if let Some(previous) = entries.last() {
                let (expected, found) = (previous.index() + 1, entry.index());
                if expected != found {
                    return Err(io::Error::other(format!(
                        "the log has a gap: expected entry {expected}, found {found}"
                    )));
                }
            }
            entries.push(entry);
            bytes_left = bytes_left.saturating_sub(bytes.len());
            if bytes_left == 0 {
                break;
            }
        }
        Ok(bytes_left)
    }
}

/// Converts a range into `[start, end)`.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (start, end) = bounds(&range);
        self.read(start, end, usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.tail().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, APPEND_BYTES)
    }
}
