//! This master's own chunks: their files, and the ledger that describes them.
//!
//! The steps are those of [`keeper`]. They run on a blocking thread, so files and ledger agree even
//! if the caller gives up.

use std::collections::BTreeSet;
use std::io;
use std::ops::DerefMut;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_model::tree::{Digest, MAX_MANIFEST_BYTES};
use caprock_model::{DurationMs, Millis};
use caprock_process::clock;
use caprock_store_core::disk::{self, Disk};
use caprock_store_core::keeper::{self, Files, Sweep};
use caprock_store_core::{Key, Ledger, charge};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use crate::StoreError;
use crate::files::ChunkFiles;

/// Each write is synced, so a sync of the log waits for at most this many chunks.
const WRITERS: usize = 4;
/// The number of damaged chunks that are logged one by one. A lost directory would fill the log.
const LOGGED_DAMAGE_MAX: u64 = 100;

#[derive(Debug)]
pub(crate) struct Shelf {
    pub files: ChunkFiles,
    ledger: Mutex<Ledger>,
    /// One for each first byte of a digest. They are taken in order, and before the ledger.
    locks: Vec<Mutex<()>>,
    /// Held while a report is drawn up.
    pub reporting: Mutex<()>,
    writers: Arc<Semaphore>,
    log_sync_ms: AtomicI64,
    damaged: AtomicU64,
    /// Why the last sweep has left files that nothing needs.
    deletion_failure: Mutex<Option<String>>,
}

impl Files for Shelf {
    type Error = io::Error;

    fn borrow_ledger(&self) -> impl DerefMut<Target = Ledger> {
        self.ledger()
    }

    fn lock<'a>(&'a self, keys: &[&Key]) -> impl Sized + use<'a> {
        let stripes = BTreeSet::from_iter(keys.iter().map(|it| usize::from(it.digest.0[0])));
        Vec::from_iter(stripes.into_iter().map(|it| self.locks[it].lock()))
    }

    fn now(&self) -> Millis {
        clock::now()
    }

    fn digest(&self, data: &[u8]) -> Digest {
        caprock_trees::digest(data)
    }

    fn writable(&self) -> io::Result<u64> {
        Ok(self.files.disk()?.writable())
    }

    fn read_file(&self, key: &Key, buffer: &mut Vec<u8>) -> io::Result<bool> {
        self.files.read(key, buffer)
    }

    fn file_size(&self, key: &Key) -> io::Result<Option<u64>> {
        self.files.size(key)
    }

    fn write_files(&self, chunks: &[(&Key, &[u8])]) -> io::Result<()> {
        self.files.write(chunks)
    }

    fn remove_file(&self, key: &Key) -> io::Result<()> {
        self.files.remove(key)
    }

    fn note_damage(&self, key: &Key) {
        let count = self.damaged.fetch_add(1, Relaxed) + 1;
        if count <= LOGGED_DAMAGE_MAX || count.is_power_of_two() {
            tracing::warn!(
                owner = &**key.owner(), digest = %key.digest, count,
                "a chunk in the store is damaged or gone; check this master's disk"
            );
        }
    }
}

impl Shelf {
    pub fn open(directory: PathBuf) -> io::Result<Self> {
        Ok(Self {
            files: ChunkFiles::open(directory)?,
            ledger: Mutex::default(),
            locks: (0..=u8::MAX).map(|_| Mutex::default()).collect(),
            reporting: Mutex::default(),
            writers: Arc::new(Semaphore::new(WRITERS)),
            log_sync_ms: AtomicI64::new(0),
            damaged: AtomicU64::new(0),
            deletion_failure: Mutex::default(),
        })
    }

    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    /// Returns how many damaged or vanished chunks this process has found.
    pub fn damaged(&self) -> u64 {
        self.damaged.load(Relaxed)
    }

    pub fn deletion_failure(&self) -> Option<String> {
        self.deletion_failure.lock().clone()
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
        let mut buffer = Vec::with_capacity(size.min(MAX_MANIFEST_BYTES));
        let key = key.clone();
        let read = self.on_disk(move |this| {
            let is_intact = keeper::read(this, &key, &mut buffer)?;
            Ok(is_intact.then(|| buffer.into()))
        });
        read.await
    }

    /// Stores a verified chunk, unless the disk has reached its floor. It replaces a damaged copy.
    pub async fn put(self: &Arc<Self>, key: &Key, data: Bytes) -> Result<(), StoreError> {
        self.put_all(vec![(key.clone(), data)]).await
    }

    /// Works like [`Self::put`] for chunks of one owner, which share a sync.
    pub async fn put_all(self: &Arc<Self>, chunks: Vec<(Key, Bytes)>) -> Result<(), StoreError> {
        let writer = Arc::clone(&self.writers).acquire_owned().await;
        let write = self.on_disk(move |this| {
            let (_writer, started) = (writer, Instant::now());
            let chunks = Vec::from_iter(chunks.iter().map(|(key, data)| (key, &data[..])));
            if !keeper::put(this, &chunks)? {
                return Err(StoreError::disk_full());
            }
            this.rest(started);
            Ok(())
        });
        write.await
    }

    /// Deletes the file of a chunk that a bucket has with this size, if the ledger agrees.
    pub async fn release(self: &Arc<Self>, key: &Key, size: u32) -> Result<(), StoreError> {
        let key = key.clone();
        let release = self.on_disk(move |this| {
            let _lock = this.lock(&[&key]);
            let is_moved = this.ledger().set_remote(&key, size);
            if is_moved && let Err(error) = this.files.remove(&key) {
                this.ledger().stored(&key, size, clock::now());
                return Err(error.into());
            }
            Ok(())
        });
        release.await
    }

    /// Checks the files of these chunks: their contents, or else only their sizes.
    pub async fn verify(self: &Arc<Self>, keys: Vec<Key>, reads: bool) -> Result<(), StoreError> {
        if keys.is_empty() {
            return Ok(());
        }
        let check = if reads {
            keeper::verify::<Self>
        } else {
            keeper::confirm::<Self>
        };
        self.on_disk(move |this| Ok(check(this, &keys)?)).await
    }

    /// Checks that the files exist with their sizes: all, or those in directories that have
    /// changed. It blocks.
    pub fn confirm_all(&self, only_changed: bool) -> io::Result<()> {
        self.files.confirm_owners(only_changed, |owner| {
            let keys = self.ledger().files_of(owner);
            keeper::confirm(self, &keys)
        })
    }

    /// Deletes what nothing needs, and returns how much has come free. Without a sweep, it only
    /// frees the space in packs. It blocks.
    pub fn clean(&self, sweep: Option<Sweep>) -> u64 {
        let swept = sweep.map_or(Ok(0), |sweep| keeper::sweep(self, sweep));
        let tidied = self.files.tidy();
        let failure = (swept.as_ref().err().or(tidied.as_ref().err())).map(io::Error::to_string);
        let mut known = self.deletion_failure.lock();
        if let (Some(error), None) = (&failure, &*known) {
            let directory = self.files.root();
            tracing::warn!(
                error,
                ?directory,
                "cannot delete unused chunks; still trying"
            );
        }
        *known = failure;
        swept.unwrap_or(0)
    }

    /// Checks that the disk stays above its floor after a write of this size. It blocks.
    pub fn check_space(&self, bytes: u64) -> Result<(), StoreError> {
        let fits = charge(bytes) <= self.writable()?;
        fits.then_some(()).ok_or_else(StoreError::disk_full)
    }

    /// Blocks for a while after a write that began at this time, if the log has become slow.
    pub fn rest(&self, started: Instant) {
        let write = DurationMs(started.elapsed().as_millis() as i64);
        let rest = disk::rest(write, DurationMs(self.log_sync_ms.load(Relaxed)));
        std::thread::sleep(Duration::from_millis(rest.0.unsigned_abs()));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use caprock_model::tree::{Chunk, Manifest};

    use super::*;

    const CHUNK: &[u8] = b"data";

    fn key() -> Key {
        Key::new("ann", Digest::of(CHUNK))
    }

    fn manifest() -> Manifest {
        let (digest, size) = (key().digest, CHUNK.len() as u32);
        let chunks = vec![Chunk { digest, size }];
        Manifest { chunks }
    }

    fn start(directory: &Path) -> Arc<Shelf> {
        let shelf = Shelf::open(directory.to_owned()).unwrap();
        shelf.adopt().unwrap();
        Arc::new(shelf)
    }

    fn record(shelf: &Shelf) -> Key {
        let tree = Key::of_tree("ann", manifest().id());
        shelf.ledger().set_recorded(&tree, true);
        shelf.ledger().set_manifest(&tree, Arc::new(manifest()));
        tree
    }

    #[tokio::test]
    async fn deleted_files_and_packs_are_noticed_without_a_read() {
        for writes_packs in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let first = start(directory.path());
            first.files.set_writes_packs(writes_packs);
            first.put(&key(), CHUNK.into()).await.unwrap();

            let shelf = start(directory.path());
            record(&shelf);
            shelf.confirm_all(true).unwrap();
            assert!(shelf.ledger().has_file(&key()));
            fs::remove_dir_all(directory.path()).unwrap();
            shelf.confirm_all(true).unwrap();
            assert!(shelf.ledger().missing().contains(&key()));
            assert_eq!(shelf.damaged(), 1);
        }
    }

    #[tokio::test]
    async fn truncated_chunk_is_missing_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let first = start(directory.path());
        first.put(&key(), CHUNK.into()).await.unwrap();
        fs::write(first.files.path(&key()), "da").unwrap();

        let shelf = start(directory.path());
        let chunks = manifest().chunks;
        assert_eq!(shelf.ledger().to_send("ann", &chunks), chunks);
        record(&shelf);
        assert!(shelf.ledger().missing().contains(&key()));
    }

    #[tokio::test]
    async fn write_replaces_a_damaged_copy() {
        let directory = tempfile::tempdir().unwrap();
        let shelf = start(directory.path());
        shelf.put(&key(), CHUNK.into()).await.unwrap();
        fs::write(shelf.files.path(&key()), "date").unwrap();
        shelf.put(&key(), CHUNK.into()).await.unwrap();
        assert_eq!(fs::read(shelf.files.path(&key())).unwrap(), CHUNK);
    }

    #[tokio::test]
    async fn failed_deletion_is_reported_and_repeated() {
        let directory = tempfile::tempdir().unwrap();
        let shelf = start(directory.path());
        let tree = record(&shelf);
        shelf.put(&key(), CHUNK.into()).await.unwrap();
        shelf.ledger().set_recorded(&tree, false);
        let sweep = Some(Sweep {
            as_of: clock::now(),
            retention: DurationMs(0),
            limit: u64::MAX,
            wanted: 0,
        });
        // Not even root can unlink a directory.
        let path = shelf.files.path(&key());
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert_eq!(shelf.clean(sweep), 0);
        assert!(shelf.deletion_failure().is_some());
        fs::remove_dir(&path).unwrap();
        assert_eq!(shelf.clean(sweep), charge(4));
        assert_eq!(shelf.deletion_failure(), None);
    }
}
