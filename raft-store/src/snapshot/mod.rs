//! Snapshots in the column family `sm`. Each has a generation number and is stored in chunks. One
//! record names the current generation, and is updated when all chunks of a new snapshot are
//! written.

mod generation;
mod pace;
mod store;
mod writer;

pub(crate) use generation::Generation;
pub(crate) use pace::Pace;
pub(crate) use store::SnapshotStore;
pub(crate) use writer::SnapshotWriter;

/// The largest chunk that is accepted. Chunks are stored and sent as the state machine made them.
pub const CHUNK_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Overwrites or deletes the first chunk of the current snapshot. Returns whether there is one.
#[cfg(any(test, feature = "simulation"))]
pub(crate) fn damage(db: &crate::disk::db::Db, deletes: bool) -> anyhow::Result<bool> {
    use caprock_proto::caprock::raft::SnapshotMeta;
    use prost::Message;

    use crate::disk::db::SM;

    let Some(meta) = db.get(SM, key::CURRENT)? else {
        return Ok(false);
    };
    let key = key::chunk(SnapshotMeta::decode(meta.as_slice())?.generation, 0);
    let mut batch = rocksdb::WriteBatch::default();
    match deletes {
        true => batch.delete_cf(db.family(SM), key),
        false => batch.put_cf(db.family(SM), key, b"rotten"),
    }
    db.write(batch, true).map(|()| true)
}

/// Keys of the family `sm`.
mod key {
    pub(super) const CURRENT: &[u8] = b"current";
    /// The key prefix of chunks. It sorts before `CURRENT`, so that ranges of chunks never include
    /// that key.
    const CHUNK: u8 = b'!';

    pub(super) fn chunk(generation: u64, index: u64) -> [u8; 17] {
        let mut key = [CHUNK; 17];
        key[1..9].copy_from_slice(&generation.to_be_bytes());
        key[9..].copy_from_slice(&index.to_be_bytes());
        key
    }
}
