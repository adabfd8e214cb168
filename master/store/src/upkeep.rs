//! Looks after the files that a master has: it deletes what nothing needs, notices what has
//! vanished or decayed, and keeps other clusters and processes out of its directory.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_job_runner::quarantine;
use caprock_model::DurationMs;
use caprock_process::clock;
use caprock_store_core::keeper::Sweep;
use caprock_store_core::{Key, charge};
use tokio::time::sleep;

use crate::chores::{RETRY, TICK};
use crate::directory::{self, DirectoryError, User};
use crate::{Store, StoreError};

/// Room is made in steps of this size, because each needs a round of the quorum.
const WANTED_BYTES_MIN: u64 = 16 << 20;
/// Deleted files are looked for this often. A large store that keeps changing takes longer.
const SURVEY_PAUSE_MIN: Duration = Duration::from_secs(10);
const SURVEY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// All files are read after a start and then daily, at about 5 MB per second. Otherwise damage
/// would be found only when the last good copy is needed.
const CHECK_STEP_BYTES: u64 = 1 << 20;
const CHECK_PAUSE: Duration = Duration::from_millis(200);
const CHECK_INTERVAL: Duration = Duration::from_secs(86_400);

impl Store {
    /// Stores verified chunks of one owner. If the disk is full, spare chunks give way.
    pub(crate) async fn put(&self, chunks: Vec<(Key, Bytes)>) -> Result<(), StoreError> {
        let bytes = chunks.iter().map(|it| charge(it.1.len() as u64)).sum();
        loop {
            match self.shelf.put_all(chunks.clone()).await {
                Err(StoreError::Full(_)) if Box::pin(self.make_room(bytes)).await => {}
                other => return other,
            }
        }
    }

    /// Deletes spare chunks for the sake of this many bytes, and returns whether there were any.
    pub(crate) async fn make_room(&self, bytes: u64) -> bool {
        let cleaned = self.clean(bytes.max(WANTED_BYTES_MIN)).await;
        let cleaned = cleaned.inspect_err(|error| tracing::debug!(%error, "cannot make room now"));
        cleaned.is_ok_and(|freed| freed > 0)
    }

    /// Deletes what nothing needs, and spare chunks that exceed the limit or occupy `wanted` bytes.
    /// Returns how much has come free.
    ///
    /// # Errors
    /// Fails if no quorum confirms the registry.
    pub(crate) async fn clean(&self, wanted: u64) -> Result<u64, StoreError> {
        let sweep = Sweep {
            as_of: clock::now(),
            retention: DurationMs(self.published.config().store.store_retention_ms as i64),
            limit: self.limit(),
            wanted,
        };
        let is_needed = self.shelf.on_disk(move |shelf| {
            let ledger = shelf.ledger();
            let is_needed = ledger.needs_sweep(sweep.as_of, sweep.retention)
                || ledger.is_crowded(sweep.limit)
                || wanted > 0 && ledger.loose_bytes() > 0;
            drop(ledger);
            if !is_needed {
                shelf.clean(None);
            }
            Ok(is_needed)
        });
        if !is_needed.await? {
            return Ok(0);
        }
        let registry = Box::pin(self.current_registry()).await?;
        let swept = self.shelf.on_disk(move |shelf| {
            // After a restore, the operator may still choose a snapshot that records more trees.
            let is_held = !quarantine::list(&registry).is_empty();
            Ok(shelf.clean((!is_held).then_some(sweep)))
        });
        swept.await
    }

    /// Returns the names under which this master uses its directory, once its cluster exists.
    pub(crate) fn as_user(&self) -> Option<User> {
        Some(User {
            cluster: self.raft.cluster_id()?,
            epoch: self.raft.epoch(),
            member: self.raft.id(),
            log: self.raft.disk_id(),
        })
    }

    /// Keeps the directory locked and marked, also if it is deleted. The lock ends with the future,
    /// which returns only if the master has to stop.
    pub async fn guard_directory(&self) -> anyhow::Error {
        let lock = Arc::new(parking_lot::Mutex::new(self.lock.lock().take()));
        loop {
            let Some(user) = self.as_user() else {
                sleep(TICK).await;
                continue;
            };
            let lock = Arc::clone(&lock);
            let guarded = self.shelf.on_disk(move |shelf| {
                let (root, mut lock) = (shelf.files.root(), lock.lock());
                let mut guard = || {
                    if !lock
                        .as_ref()
                        .is_some_and(|it| directory::is_locked_by(root, it))
                    {
                        *lock = Some(directory::lock(root)?);
                    }
                    directory::claim(root, &user)
                };
                Ok(guard())
            });
            match guarded.await {
                Ok(Err(DirectoryError::Io(error))) => {
                    tracing::debug!(%error, "cannot mark --store-dir");
                }
                Ok(Err(error)) => return directory::unusable(self.shelf.files.root(), error),
                Ok(Ok(())) | Err(_) => {}
            }
            sleep(SURVEY_PAUSE_MIN).await;
        }
    }
}

pub(crate) async fn collect_garbage(store: Arc<Store>) {
    loop {
        sleep(TICK).await;
        if let Err(error) = Box::pin(store.clean(0)).await {
            tracing::debug!(%error, "not deleting unused chunks without a quorum");
            sleep(RETRY).await;
        } else if store.shelf.deletion_failure().is_some() {
            sleep(RETRY).await;
        }
    }
}

pub(crate) async fn survey_files(store: Arc<Store>) {
    let mut has_warned = false;
    loop {
        let started = Instant::now();
        let surveyed = store.shelf.on_disk(|it| Ok(it.confirm_all(true)?)).await;
        if let Err(error) = &surveyed
            && !has_warned
        {
            tracing::warn!(%error, "cannot check that the chunks exist; still trying");
        }
        has_warned = surveyed.is_err();
        sleep((20 * started.elapsed()).clamp(SURVEY_PAUSE_MIN, SURVEY_PAUSE_MAX)).await;
    }
}

pub(crate) async fn check_files(store: Arc<Store>) {
    while store.refresh().await.is_err() {
        sleep(TICK).await;
    }
    let mut last: Option<Key> = None;
    loop {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        for (key, size) in store.shelf.ledger().files_after(last.as_ref()) {
            keys.push(key.clone());
            bytes += charge(size.into());
            if bytes >= CHECK_STEP_BYTES {
                break;
            }
        }
        last = keys.last().cloned();
        if let Err(error) = store.shelf.verify(keys, true).await {
            tracing::warn!(%error, "cannot check a chunk");
        }
        sleep(if last.is_some() {
            CHECK_PAUSE
        } else {
            CHECK_INTERVAL
        })
        .await;
    }
}
