//! Downloads each chunk once, however many tasks need it, and keeps it in the fetcher cache. A
//! cache that is disabled, full or too small is bypassed. Each use of a cached chunk checks its
//! digest, and a damaged one is downloaded again.
//!
//! A download runs as a task of its own, so that no launch that is slow to read can hold it up for
//! the others.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use backon::BackoffBuilder;
use bytes::Bytes;
use caprock_model::job_task::Inputs;
use caprock_model::tree::{Digest, MAX_MANIFEST_BYTES, Manifest, TreeId};
use caprock_proto::caprock::store::TaskName;
use parking_lot::Mutex;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{Error, Masters};
use crate::fetcher::cache::{self, Cache};
use crate::master_link;

/// How many chunks the agent downloads at once.
const DOWNLOADS_MAX: usize = 8;
/// By how much the cache may exceed its size before it is trimmed.
const TRIM_AFTER_BYTES: usize = 64 << 20;
/// How many cached chunks all launches together read and verify at once.
const COPIES_MAX: usize = 16;

/// A tree, and the task that entitles the agent to read it.
#[derive(Debug, Clone)]
pub struct Source {
    pub task: TaskName,
    pub owner: String,
    pub tree: TreeId,
}

/// A chunk that was asked for. It has the data if the cache does not.
#[derive(Debug)]
pub struct Pending {
    digest: Digest,
    download: JoinHandle<Result<Option<Bytes>, Error>>,
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.download.abort();
    }
}

/// The downloads of all launches.
#[derive(Debug)]
pub struct Downloads {
    masters: Arc<Masters>,
    cache: Option<Cache>,
    stall_timeout: Duration,
    slots: Semaphore,
    copies: Semaphore,
    /// A lock for each entry of the cache that is being looked up or written.
    locks: Mutex<BTreeMap<PathBuf, Weak<tokio::sync::Mutex<()>>>>,
    /// What was added to the cache since it was last trimmed.
    added_bytes: AtomicUsize,
    downloaded_bytes: AtomicUsize,
}

impl Downloads {
    pub(super) fn new(
        masters: Arc<Masters>,
        cache: Option<Cache>,
        stall_timeout: Duration,
    ) -> Self {
        Self {
            masters,
            cache,
            stall_timeout,
            slots: Semaphore::new(DOWNLOADS_MAX),
            copies: Semaphore::new(COPIES_MAX),
            locks: Mutex::default(),
            added_bytes: AtomicUsize::new(0),
            downloaded_bytes: AtomicUsize::new(0),
        }
    }

    /// Returns the size of all chunks that were downloaded since the agent started.
    pub fn downloaded_bytes(&self) -> usize {
        self.downloaded_bytes.load(Ordering::Relaxed)
    }

    /// Returns the inputs of a task, each with its directory in the sandbox.
    pub async fn inputs(&self, task: &TaskName) -> Result<Inputs, Error> {
        let mut stall = self.stall();
        loop {
            match self.masters.list_inputs(task).await {
                Ok(inputs) => return Ok(inputs),
                Err(status) => tokio::time::sleep(stall.pause_after(&status)?).await,
            }
        }
    }

    pub async fn manifest(self: &Arc<Self>, source: &Source) -> Result<Manifest, Error> {
        let mut bytes = Vec::new();
        let pending = self.request(source, source.tree.0);
        let copied = self.copy(source, pending, &mut bytes).await?;
        copied.map_err(|error| Error::Stalled(error.to_string()))?;
        Manifest::decode(&bytes).map_err(|error| Error::Refused(error.to_string()))
    }

    /// Starts to download a chunk, unless the cache has it.
    pub fn request(self: &Arc<Self>, source: &Source, digest: Digest) -> Pending {
        let (this, source) = (Arc::clone(self), source.clone());
        let download = tokio::spawn(async move { this.provide(&source, digest).await });
        Pending { digest, download }
    }

    /// Waits for a chunk, and writes it to `output`. The inner error is that of the copy.
    pub async fn copy(
        &self,
        source: &Source,
        mut pending: Pending,
        output: &mut (impl AsyncWrite + Unpin),
    ) -> Result<io::Result<()>, Error> {
        let provided = (&mut pending.download).await;
        if let Some(data) = provided.map_err(|error| Error::Stalled(error.to_string()))?? {
            return Ok(output.write_all(&data).await);
        }
        if let Some(path) = self.path_of(source, pending.digest) {
            // The semaphore is never closed.
            let turn = self.copies.acquire().await;
            let cached = read_cached(path, pending.digest).await;
            // An unpacker that stops reading must not hold up other launches.
            drop(turn);
            if let Some(data) = cached {
                return Ok(output.write_all(&data).await);
            }
        }
        // It was damaged, or evicted in the meantime.
        let data = self.download(source, pending.digest).await?;
        Ok(output.write_all(&data).await)
    }

    /// Enforces the size of the cache, if it has grown.
    pub fn trim(&self) {
        if self.added_bytes.swap(0, Ordering::Relaxed) > 0
            && let Some(cache) = self.cache.clone()
        {
            spawn_blocking(move || {
                if let Err(error) = cache.evict() {
                    tracing::warn!(%error, "cannot evict files from the fetcher cache");
                }
            });
        }
    }

    fn path_of(&self, source: &Source, digest: Digest) -> Option<PathBuf> {
        Some(self.cache.as_ref()?.chunk_path(&source.owner, digest))
    }

    /// Puts a chunk into the cache, or returns its data if that is not possible.
    async fn provide(&self, source: &Source, digest: Digest) -> Result<Option<Bytes>, Error> {
        let Some(path) = self.path_of(source, digest) else {
            return self.download(source, digest).await.map(Some);
        };
        let locked = self.lock_of(&path).lock_owned().await;
        if tokio::fs::try_exists(&path).await.unwrap_or(false) {
            return Ok(None);
        }
        let data = self.download(source, digest).await?;
        let copy = data.clone();
        // The write continues if this task is aborted, so it takes the lock with it.
        let write = move || {
            let _locked = locked;
            cache::write_chunk(&path, &copy)
        };
        let written = spawn_blocking(write).await;
        let added = self.added_bytes.fetch_add(data.len(), Ordering::Relaxed);
        if added >= TRIM_AFTER_BYTES {
            self.trim();
        }
        match written.unwrap_or_else(|error| Err(io::Error::other(error))) {
            Ok(()) => Ok(None),
            Err(error) => {
                tracing::debug!(%error, "cannot cache a chunk; using it directly");
                Ok(Some(data))
            }
        }
    }

    fn lock_of(&self, path: &Path) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(path).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(path.to_owned(), Arc::downgrade(&lock));
        lock
    }

    async fn download(&self, source: &Source, digest: Digest) -> Result<Bytes, Error> {
        let mut stall = self.stall();
        loop {
            // The semaphore is never closed.
            let slot = self.slots.acquire().await;
            let read = self.masters.read_chunk(&source.task, source.tree, digest);
            let read = read.await;
            drop(slot);
            match read {
                Ok(data) => {
                    self.downloaded_bytes
                        .fetch_add(data.len(), Ordering::Relaxed);
                    return Ok(data);
                }
                Err(status) => tokio::time::sleep(stall.pause_after(&status)?).await,
            }
        }
    }

    fn stall(&self) -> Stall {
        Stall {
            timeout: self.stall_timeout,
            since: None,
            pauses: master_link::CALL_PAUSES.build(),
        }
    }
}

/// Returns a cached chunk if it is intact, and otherwise removes it.
///
/// The buffer is allocated where it is freed. The allocator would otherwise keep a hundred buffers
/// for each blocking thread.
async fn read_cached(path: PathBuf, digest: Digest) -> Option<Vec<u8>> {
    let size = tokio::fs::metadata(&path).await.ok()?.len();
    let size = size.min(MAX_MANIFEST_BYTES as u64);
    let mut buffer = Vec::with_capacity(size as usize);
    let read = move || {
        let read = cache::open_chunk(&path).and_then(|it| it.take(size).read_to_end(&mut buffer));
        if read.is_ok() && caprock_trees::digest(&buffer) == digest {
            return Some(buffer);
        }
        if std::fs::remove_file(&path).is_ok() {
            tracing::warn!(?path, "a cached chunk is damaged; check this agent's disk");
        }
        None
    };
    spawn_blocking(read).await.ok()?
}

/// The failed attempts of one call.
struct Stall {
    timeout: Duration,
    since: Option<Instant>,
    pauses: backon::ExponentialBackoff,
}

impl Stall {
    /// Returns the pause before the next attempt, unless there is to be none.
    fn pause_after(&mut self, status: &Status) -> Result<Duration, Error> {
        let message = || status.message().to_owned();
        if let Code::NotFound | Code::InvalidArgument | Code::FailedPrecondition = status.code() {
            return Err(Error::Refused(message()));
        }
        let lasted = self.since.get_or_insert_with(Instant::now).elapsed();
        let pause = self.pauses.next().filter(|_| lasted < self.timeout);
        pause.ok_or_else(|| Error::Stalled(message()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn damaged_chunk_is_removed_from_the_cache_instead_of_being_used() {
        let directory = tempfile::tempdir().unwrap();
        let (path, digest) = (directory.path().join("chunk"), Digest::of(b"data"));
        for content in ["data", "date", "dat", "data!", ""] {
            cache::write_chunk(&path, content.as_bytes()).unwrap();
            let read = read_cached(path.clone(), digest).await;
            let is_intact = content == "data";
            assert_eq!(read, is_intact.then(|| b"data".to_vec()));
            assert_eq!(path.exists(), is_intact);
        }
    }
}
