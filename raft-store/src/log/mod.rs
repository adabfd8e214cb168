//! The log and the vote on disk. A new entry can be read from memory immediately. The writer thread
//! makes it durable; all writes pass through that thread's queue in order.

mod reader;
mod store;
mod syncs;
mod tail;
mod writer;

pub(crate) use store::{LogStore, LogView};
pub(crate) use syncs::Syncs;
pub(crate) use tail::size_of_entry;

use caprock_proto::caprock::raft as pb;
use prost::Message;
use rocksdb::WriteBatch;

use crate::disk::checksum::Digest;
use crate::disk::db::{Db, LOG, META};
use crate::engine::convert::{log_id_from_proto, vote_to_proto};
use crate::engine::types::{LogId, Vote};

/// The first and last entry of a log, and the metadata stored with it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogBounds {
    /// The last purged entry.
    pub(crate) purged: Option<LogId>,
    /// The last entry, or the last purged entry if the log is empty.
    pub(crate) last: Option<LogId>,
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
}

/// Adds writes to the batch that empty the log, as if all entries up to `last` had been purged.
pub(crate) fn reset(db: &Db, batch: &mut WriteBatch, vote: &Vote, last: &pb::LogId) {
    let meta = db.family(META);
    let last = last.encode_to_vec();
    batch.delete_range_cf(db.family(LOG), key::entry(0), key::entry(u64::MAX));
    batch.put_cf(meta, key::VOTE, vote_to_proto(vote).encode_to_vec());
    batch.put_cf(meta, key::COMMITTED, &last);
    batch.put_cf(meta, key::PURGED, &last);
}

/// Returns the ID and checksum of the entry at `index`, if it is on disk. The checksum covers only
/// the start of the payload, because hashing a very large entry would delay heartbeats.
pub(crate) fn checksum(db: &Db, index: u64) -> anyhow::Result<Option<(LogId, u64)>> {
    const BYTES_MAX: usize = 64 * 1024;
    let Some(bytes) = db.get(LOG, &key::entry(index))? else {
        return Ok(None);
    };
    // Encoding it again hides differences between the versions that have written it.
    let entry = pb::Entry::decode(bytes::Bytes::from(bytes))?;
    let bytes = entry.encode_to_vec();
    let mut digest = Digest::default();
    digest.add(&bytes[..bytes.len().min(BYTES_MAX)]);
    Ok(entry.id.map(|id| (log_id_from_proto(&id), digest.value())))
}

/// Keys of the family `meta`.
mod key {
    pub(super) const VOTE: &[u8] = b"vote";
    pub(super) const COMMITTED: &[u8] = b"committed";
    pub(super) const PURGED: &[u8] = b"purged";

    pub(super) fn entry(index: u64) -> [u8; 8] {
        index.to_be_bytes()
    }
}
