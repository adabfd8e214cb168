//! This master's own chunks: their files, and the ledger that describes them.
//!
//! A file and its entry change together, on a blocking thread and under the lock of that chunk. So
//! they agree even if the caller gives up, and a deletion cannot remove a file that was just
//! written.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_model::tree::MAX_MANIFEST_BYTES;
use caprock_model::{DurationMs, Millis};
use caprock_process::clock;
use caprock_store_core::disk::{self, Disk};
use caprock_store_core::{Key, Ledger, charge};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use crate::StoreError;
use crate::files::{ChunkFiles, Found};

/// Each write is synced, so a sync of the log waits for at most this many chunks.
const WRITERS: usize = 4;

#[derive(Debug)]
pub(crate) struct Shelf {
    pub files: ChunkFiles,
    ledger: Mutex<Ledger>,
    /// One for each first byte of a digest. It is taken before the ledger.
    locks: Vec<Mutex<()>>,
    writers: Arc<Semaphore>,
    log_sync_ms: AtomicI64,
    damaged: AtomicU64,
}

impl Shelf {
    pub fn open(directory: PathBuf) -> io::Result<Self> {
        Ok(Self {
            files: ChunkFiles::open(directory)?,
            ledger: Mutex::default(),
            locks: (0..=u8::MAX).map(|_| Mutex::default()).collect(),
            writers: Arc::new(Semaphore::new(WRITERS)),
            log_sync_ms: AtomicI64::new(0),
            damaged: AtomicU64::new(0),
        })
    }

    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    /// Returns how many damaged or vanished chunks this process has found.
    pub fn damaged(&self) -> u64 {
        self.damaged.load(Relaxed)
    }

    /// Returns whether a tree's manifest is on this disk, but has not been read yet.
    pub fn has_unread_manifests(&self) -> bool {
        let ledger = self.ledger();
        let unread = ledger.unread_trees();
        unread.iter().any(|tree| ledger.has_file(tree))
    }

    /// Notes the latency of the log's syncs, by which writes are paced.
    pub fn set_log_sync(&self, latency: Duration) {
        self.log_sync_ms.store(latency.as_millis() as i64, Relaxed);
    }

    /// Runs `work` on a blocking thread.
    ///
    /// The caller allocates the buffer for a chunk that `work` returns. The allocator reuses a
    /// block that another thread has freed only after many more allocations of the thread that
    /// took it, so each blocking thread would keep dozens of chunks.
    pub async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let this = Arc::clone(self);
        tokio::task::spawn_blocking(move || work(&this)).await?
    }

    /// Enters the files of earlier processes into the ledger. It blocks.
    pub fn adopt(&self) -> io::Result<()> {
        let (found, now) = (self.files.scan()?, clock::now());
        for (key, size) in found {
            self.ledger().adopt(&key, size, now);
        }
        Ok(())
    }

    pub async fn disk(self: &Arc<Self>) -> Result<Disk, StoreError> {
        self.on_disk(|this| Ok(this.files.disk()?)).await
    }

    /// Returns a chunk if this master has it intact.
    pub async fn get(self: &Arc<Self>, key: &Key) -> Result<Option<Bytes>, StoreError> {
        let size = self.ledger().stored_size(key).unwrap_or(0) as usize;
        let (key, buffer) = (
            key.clone(),
            Vec::with_capacity(size.min(MAX_MANIFEST_BYTES)),
        );
        let read = self.on_disk(move |this| {
            let _lock = this.lock(&key);
            if let Found::Intact(data) = this.files.read(&key, buffer)? {
                return Ok(Some(data));
            }
            this.discard(&key)?;
            Ok(None)
        });
        read.await
    }

    /// Stores a verified chunk, unless the disk has reached its floor.
    pub async fn put(self: &Arc<Self>, key: &Key, data: Bytes) -> Result<(), StoreError> {
        if self.ledger().has_file(key) {
            return Ok(());
        }
        let (key, writer) = (key.clone(), Arc::clone(&self.writers).acquire_owned().await);
        let write = self.on_disk(move |this| {
            let (_writer, started) = (writer, Instant::now());
            this.write(&key, &data)?;
            this.rest(started);
            Ok(())
        });
        write.await
    }

    /// Deletes the file of a chunk that a bucket has with this size, if the ledger agrees.
    pub async fn release(self: &Arc<Self>, key: &Key, size: u32) -> Result<(), StoreError> {
        let key = key.clone();
        let release = self.on_disk(move |this| {
            let _lock = this.lock(&key);
            let is_moved = this.ledger().set_remote(&key, size);
            if is_moved && let Err(error) = this.files.remove(&key) {
                this.ledger().stored(&key, size, clock::now());
                return Err(error.into());
            }
            Ok(())
        });
        release.await
    }

    /// Checks that the files of these chunks still exist with their sizes. This is cheap enough for
    /// every commit, unlike reading them.
    pub async fn confirm(self: &Arc<Self>, keys: Vec<Key>) -> Result<(), StoreError> {
        let check = self.on_disk(move |this| {
            for key in &keys {
                let _lock = this.lock(key);
                let expected = this.ledger().stored_size(key).map(u64::from);
                if expected.is_some() && this.files.size(key)? != expected {
                    this.discard(key)?;
                }
            }
            Ok(())
        });
        check.await
    }

    /// Deletes what nothing needs. The ledger has the records of a registry that was current at
    /// `as_of`. It blocks.
    pub fn sweep(&self, as_of: Millis, retention: DurationMs) -> io::Result<()> {
        let garbage = self.ledger().sweep(as_of, retention);
        for key in &garbage {
            let _lock = self.lock(key);
            let size = self.ledger().stored_size(key);
            if !self.ledger().take_garbage(key, as_of, retention) {
                continue;
            }
            if let Err(error) = self.files.remove(key) {
                // The file still counts, and a later sweep tries again.
                (self.ledger()).stored(key, size.unwrap_or(0), clock::now());
                return Err(error);
            }
        }
        Ok(())
    }

    /// Checks that the disk stays above its floor after a write of this size. It blocks.
    pub fn check_space(&self, bytes: u64) -> Result<(), StoreError> {
        let fits = charge(bytes) <= self.files.disk()?.writable();
        fits.then_some(()).ok_or_else(StoreError::disk_full)
    }

    /// Blocks for a while after a write that began at this time, if the log has become slow.
    pub fn rest(&self, started: Instant) {
        let write = DurationMs(started.elapsed().as_millis() as i64);
        let rest = disk::rest(write, DurationMs(self.log_sync_ms.load(Relaxed)));
        std::thread::sleep(Duration::from_millis(rest.0.unsigned_abs()));
    }

    fn write(&self, key: &Key, data: &[u8]) -> Result<(), StoreError> {
        let _lock = self.lock(key);
        if self.ledger().has_file(key) {
            return Ok(());
        }
        let space = self.check_space(data.len() as u64);
        let written = space.and_then(|()| Ok(self.files.write(key, data)?));
        if written.is_ok() {
            self.ledger().stored(key, data.len() as u32, clock::now());
        } else {
            self.ledger().lost(key);
        }
        written
    }

    /// Forgets a chunk whose file is unusable, so that it is fetched or uploaded again. The caller
    /// holds its lock.
    fn discard(&self, key: &Key) -> io::Result<()> {
        if !self.ledger().has_file(key) {
            return Ok(());
        }
        self.ledger().lost(key);
        self.damaged.fetch_add(1, Relaxed);
        tracing::warn!(
            owner = &**key.owner(), digest = %key.digest,
            "a chunk in the store is damaged or gone; check this master's disk"
        );
        self.files.remove(key)
    }

    fn lock(&self, key: &Key) -> MutexGuard<'_, ()> {
        self.locks[usize::from(key.digest.0[0])].lock()
    }
}

#[cfg(test)]
mod tests {
    use caprock_model::tree::{Digest, TreeId};

    use super::*;

    #[tokio::test]
    async fn chunk_survives_a_restart_and_is_missing_once_its_file_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Arc::new(Shelf::open(directory.path().to_owned()).unwrap());
        let key = Key::of_tree("ann", TreeId(Digest::of(b"data")));
        open().put(&key, "data".into()).await.unwrap();

        let shelf = open();
        shelf.adopt().unwrap();
        shelf.ledger().set_recorded(&key, true);
        assert!(shelf.ledger().missing().is_empty());
        assert!(shelf.has_unread_manifests());
        shelf.files.remove(&key).unwrap();
        shelf.confirm(vec![key.clone()]).await.unwrap();
        assert!(shelf.ledger().missing().contains(&key));
        assert_eq!(shelf.damaged(), 1);
        assert!(!shelf.has_unread_manifests());
    }
}
