//! Writes the chunks of a new snapshot, which is made here or received from the leader.

use std::sync::Arc;

use bytes::Bytes;
use caprock_proto::caprock::raft as pb;

use super::{CHUNK_BYTES_MAX, Generation, key};
use crate::disk::checksum::Digest;
use crate::disk::db::Db;

pub(crate) struct SnapshotWriter {
    // Dropping it deletes the chunks of an unfinished snapshot.
    generation: Generation,
    digest: Digest,
}

impl SnapshotWriter {
    pub(super) fn new(db: Arc<Db>, generation: u64) -> Self {
        let meta = pb::SnapshotMeta {
            generation,
            ..pb::SnapshotMeta::default()
        };
        Self {
            generation: Generation::new(db, meta, false),
            digest: Digest::default(),
        }
    }

    pub(crate) fn push(&mut self, chunk: &Bytes) -> anyhow::Result<()> {
        anyhow::ensure!(
            chunk.len() <= CHUNK_BYTES_MAX,
            "a chunk of a snapshot has {} bytes, the limit is {CHUNK_BYTES_MAX}",
            chunk.len()
        );
        let meta = &mut self.generation.meta;
        let key = key::chunk(meta.generation, meta.chunk_count);
        self.generation.db.write_chunk(&key, chunk)?;
        self.digest.add(chunk);
        meta.chunk_count += 1;
        meta.byte_count += chunk.len() as u64;
        Ok(())
    }

    /// Returns the number of chunks and of bytes that were written.
    pub(super) fn written(&self) -> (u64, u64) {
        let meta = &self.generation.meta;
        (meta.chunk_count, meta.byte_count)
    }

    /// Finishes a snapshot that was made here; `meta` describes the state.
    pub(crate) fn finish(mut self, meta: pb::SnapshotMeta) -> Arc<Generation> {
        let written = &self.generation.meta;
        self.generation.meta = pb::SnapshotMeta {
            generation: written.generation,
            chunk_count: written.chunk_count,
            byte_count: written.byte_count,
            digest: self.digest.value(),
            ..meta
        };
        Arc::new(self.generation)
    }

    /// Finishes a received snapshot, and fails if it is incomplete.
    pub(crate) fn finish_received(
        self,
        meta: &pb::SnapshotMeta,
    ) -> anyhow::Result<Arc<Generation>> {
        let written = &self.generation.meta;
        let complete = written.chunk_count == meta.chunk_count
            && written.byte_count == meta.byte_count
            && self.digest.value() == meta.digest;
        anyhow::ensure!(
            complete,
            "the snapshot arrived incomplete: {} of {} chunks, {} of {} bytes",
            written.chunk_count,
            meta.chunk_count,
            written.byte_count,
            meta.byte_count
        );
        Ok(self.finish(meta.clone()))
    }
}
