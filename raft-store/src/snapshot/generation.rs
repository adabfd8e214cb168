//! The chunks of one snapshot on disk. They are deleted when the last handle is dropped and the
//! snapshot is not the current one any more: a transfer can read them until it ends.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use anyhow::anyhow;
use bytes::Bytes;
use caprock_proto::caprock::raft as pb;
use rocksdb::WriteBatch;

use super::key;
use crate::disk::blocking::blocking;
use crate::disk::checksum::Digest;
use crate::disk::db::{Db, SM, describe};
use crate::faults::{self, Fault};

pub(crate) struct Generation {
    pub(super) db: Arc<Db>,
    pub(super) meta: pb::SnapshotMeta,
    /// Whether this is the current snapshot.
    pub(super) current: AtomicBool,
    /// The first error from reading it.
    damage: OnceLock<String>,
}

impl fmt::Debug for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Generation")
            .field("meta", &self.meta)
            .finish_non_exhaustive()
    }
}

impl Generation {
    pub(super) fn new(db: Arc<Db>, meta: pb::SnapshotMeta, is_current: bool) -> Self {
        Self {
            db,
            meta,
            current: is_current.into(),
            damage: OnceLock::new(),
        }
    }

    pub(crate) fn meta(&self) -> &pb::SnapshotMeta {
        &self.meta
    }

    /// Returns why this snapshot cannot be read, if a reader has found that out.
    pub(crate) fn damage(&self) -> Option<&str> {
        let damage = self.damage.get().map(String::as_str);
        damage.filter(|_| !faults::is(Fault::DamagedSnapshotKept))
    }

    fn damaged(&self, error: anyhow::Error) -> anyhow::Error {
        self.damage.get_or_init(|| format!("{error:#}"));
        error
    }

    /// Reads the chunk at `index` from disk.
    pub(crate) fn chunk(&self, index: u64) -> anyhow::Result<Bytes> {
        let key = key::chunk(self.meta.generation, index);
        match self.db.rocks().get_cf(self.db.family(SM), key) {
            Ok(Some(stored)) => Ok(Bytes::from(stored)),
            Ok(None) => Err(self.damaged(anyhow!(
                "chunk {index} of {} of the snapshot is missing",
                self.meta.chunk_count
            ))),
            Err(error) => {
                // The advice to replace the member applies only if it has no state in memory.
                self.damage.get_or_init(|| error.to_string());
                Err(anyhow!(describe(&error)))
            }
        }
    }

    /// Yields all chunks in order. The last one is an error if their checksum is wrong.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = anyhow::Result<Bytes>> + '_ {
        let mut digest = Digest::default();
        (0..self.meta.chunk_count).map(move |index| {
            let chunk = self.chunk(index)?;
            digest.add(&chunk);
            if index + 1 == self.meta.chunk_count && digest.value() != self.meta.digest {
                let error = anyhow!("the snapshot's checksum does not match; check the disk");
                return Err(self.damaged(error));
            }
            Ok(chunk)
        })
    }

    /// Reads all chunks, and fails if the snapshot is damaged.
    pub(crate) async fn verify(self: Arc<Self>) -> std::io::Result<()> {
        blocking(move || self.chunks().try_for_each(|chunk| chunk.map(drop))).await
    }
}

impl Drop for Generation {
    fn drop(&mut self) {
        if self.current.load(Ordering::Acquire) {
            return;
        }
        let mut batch = WriteBatch::default();
        let generation = self.meta.generation;
        let family = self.db.family(SM);
        batch.delete_range_cf(
            family,
            key::chunk(generation, 0),
            key::chunk(generation + 1, 0),
        );
        if let Err(error) = self.db.write(batch, false) {
            tracing::warn!(
                generation,
                %error,
                "cannot delete an old snapshot; it will be deleted at the next start"
            );
        }
    }
}
