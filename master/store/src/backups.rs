//! What backups need from the store: space for their copies of workspaces, and a way back in.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bytes::Bytes;
use caprock_model::tree::Digest;
use caprock_store_core::Key;

use crate::error::megabytes;
use crate::files::ChunkFiles;
use crate::{Store, StoreError};

fn is_same_disk(first: &Path, second: &Path) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
    device(first).is_some_and(|it| Some(it) == device(second))
}

impl Store {
    /// Stores a verified chunk from a backup. It was admitted once, so no limit applies.
    ///
    /// # Errors
    /// Fails if the disk has reached its floor.
    pub async fn restore_chunk(
        &self,
        owner: &str,
        digest: Digest,
        data: Bytes,
    ) -> Result<(), StoreError> {
        self.refresh().await?;
        self.shelf.put(&Key::new(owner, digest), data).await
    }

    /// Notes whether a backup is being imported. A task then waits for a chunk that no master has,
    /// instead of failing, and no tree is marked as lost.
    pub fn set_importing(&self, is_importing: bool) {
        self.buckets.lock().is_importing = is_importing;
    }

    /// Notes the size of the workspaces in a directory of backups, which count towards the limit
    /// if they share the store's disk. It blocks.
    pub fn count_backups(&self, dir: &Path, bytes: u64) {
        let counts = is_same_disk(dir, &self.access.config.store_dir());
        (self.shelf.ledger()).set_backup_bytes(if counts { bytes } else { 0 });
    }

    /// Checks that a directory of backups may grow by this much. It blocks.
    ///
    /// # Errors
    /// Fails if that would exceed the limit, or take the space of the log.
    pub fn admit_backup(&self, dir: &Path, bytes: u64) -> Result<(), StoreError> {
        let config = &self.access.config;
        let (used, limit) = (self.shelf.ledger().used(), self.limit());
        let counts = is_same_disk(dir, &config.store_dir());
        if counts && used + bytes > limit {
            return Err(StoreError::Full(format!(
                "{} more would exceed max-store-size, which is {}: raise it, or put --snapshot-dir \
                 on another disk",
                megabytes(bytes),
                megabytes(limit)
            )));
        }
        let has_floor = counts || is_same_disk(dir, &config.data_dir);
        if has_floor && ChunkFiles::open(dir.to_owned())?.disk()?.writable() < bytes {
            return Err(StoreError::disk_full());
        }
        Ok(())
    }
}
