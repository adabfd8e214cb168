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
