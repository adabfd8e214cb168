//! An S3 bucket as a second tier behind the masters' disks.
//!
//! ```text
//!   upload ──► files on a majority ──► recorded ──► `mover`: into the bucket, and the files go
//! ```
//!
//! Uploads and commits thus continue while the bucket is down, and nothing in the quorum waits for
//! it. Each master also remembers the buckets that it has used before. It reads from them until
//! everything is in the current bucket or back on its disk, and never deletes from them.
//!
//! This file serves reads and commits. `client` sends the requests, and `change` checks a new value
//! of the settings.

mod change;
mod client;
pub(crate) mod mover;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use caprock_store_core::Key;
use futures::future::try_join_all;
use parking_lot::Mutex;

use crate::{Store, StoreError};
use client::{BucketError, Client, Found, Object};

/// The number of small requests that are sent concurrently.
const PARALLEL_CHECKS: usize = 32;

/// One bucket, and what this master has last seen in it.
struct Bucket {
    client: Client,
    /// Only a hint, because the other masters write and delete too.
    objects: Mutex<BTreeMap<Key, Object>>,
    /// The chunks of this epoch that do not match their digests, and count as absent.
    damaged: Mutex<BTreeSet<Key>>,
    /// Locked from the decision to delete objects until the server has answered.
    deleting: tokio::sync::Mutex<()>,
}

impl Bucket {
    fn new(client: Client) -> Arc<Self> {
        let (objects, damaged) = Default::default();
        Arc::new(Self {
            client,
            objects,
            damaged,
            deleting: tokio::sync::Mutex::new(()),
        })
    }

    fn listed(&self, key: &Key) -> Option<Object> {
        self.objects.lock().get(key).copied()
    }

    fn is_listed_as_own(&self, key: &Key) -> bool {
        (self.listed(key)).is_some_and(|it| it.epoch == self.client.epoch)
    }

    /// Notes the size of a chunk of this epoch, or that there is none.
    fn note(&self, key: &Key, size: Option<u32>) {
        let (epoch, mut objects) = (self.client.epoch, self.objects.lock());
        if let Some(size) = size {
            objects.insert(key.clone(), Object { epoch, size });
        } else if objects.get(key).is_some_and(|it| it.epoch == epoch) {
            objects.remove(key);
        }
    }

    async fn list(&self) -> Result<(), BucketError> {
        let mut objects = self.client.list().await?;
        objects.retain(|key, _| !self.damaged.lock().contains(key));
        *self.objects.lock() = objects;
        Ok(())
    }

    /// Asks the server for the size of a chunk of this epoch.
    async fn size(&self, key: &Key) -> Result<Option<u32>, BucketError> {
        let size = self.client.size(key).await?;
        let size = size.filter(|_| !self.damaged.lock().contains(key));
        self.note(key, size);
        Ok(size)
    }

    async fn put(&self, key: &Key, data: Bytes) -> Result<(), BucketError> {
        let size = data.len() as u32;
        self.client.put(key, data).await?;
        self.damaged.lock().remove(key);
        self.note(key, Some(size));
        Ok(())
    }

    /// Reads a chunk from the earlier epoch in which it was listed, or from this one.
    async fn get(&self, key: &Key) -> Result<Option<Bytes>, BucketError> {
        let own = self.client.epoch;
        let earlier = self.listed(key).map(|it| it.epoch).filter(|it| *it != own);
        for epoch in earlier.into_iter().chain([own]) {
            match self.client.get(key, epoch).await? {
                Found::Intact(data) => return Ok(Some(data)),
                Found::Nothing => {}
                Found::Damaged => {
                    let bucket = self.client.url.as_str();
                    tracing::warn!(bucket, digest = %key.digest, "damaged chunk in the bucket");
                    self.damaged.lock().insert(key.clone());
                }
            }
        }
        self.objects.lock().remove(key);
        Ok(None)
    }
}

/// The buckets that this master uses.
#[derive(Clone, Default)]
pub(crate) struct Buckets {
    current: Option<Arc<Bucket>>,
    previous: Vec<Arc<Bucket>>,
    /// Whether they have been listed, so that a chunk that is not found does not exist.
    is_known: bool,
    /// Whether chunks are arriving from a backup.
    pub is_importing: bool,
    pub failure: Option<String>,
    /// The size of the chunks that are not yet where the settings want them.
    moving_bytes: u64,
}

impl std::fmt::Debug for Buckets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Buckets").finish_non_exhaustive()
    }
}

impl Buckets {
    fn all(&self) -> impl Iterator<Item = &Arc<Bucket>> {
        self.current.iter().chain(&self.previous)
    }

    /// Returns what is left to move. It is never 0 while a previous bucket is in use, because an
    /// operator would then empty that bucket.
    pub fn left_to_move(&self) -> u64 {
        self.moving_bytes.max(u64::from(!self.previous.is_empty()))
    }

    /// Returns whether a move is under way, or has yet to begin because the setting is new.
    pub fn is_changing_to(&self, url: Option<&str>) -> bool {
        let current = self.current.as_ref().map(|it| it.client.url.as_str());
        !self.previous.is_empty() || current != url.map(|it| it.trim_end_matches('/'))
    }

    /// Reads a chunk from the first bucket that has it. One that fails does not hide the others.
    async fn get(&self, key: &Key) -> Result<Option<Bytes>, BucketError> {
        let mut outcome = Ok(None);
        for bucket in Vec::from_iter(self.all()) {
            match Box::pin(bucket.get(key)).await {
                Ok(Some(data)) => return Ok(Some(data)),
                Ok(None) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Returns the size of a chunk in an earlier epoch or a previous bucket.
    fn size_elsewhere(&self, key: &Key) -> Option<u32> {
        let current = self.current.iter().filter(|it| !it.is_listed_as_own(key));
        let mut others = current.chain(&self.previous);
        others.find_map(|it| Some(it.listed(key)?.size))
    }

    /// Returns the size of a chunk. It asks the current bucket, from which the leader may have
    /// deleted the chunk since the last listing.
    async fn size(&self, key: &Key) -> Result<Option<u32>, BucketError> {
        let own = match &self.current {
            Some(current) => Box::pin(current.size(key)).await?,
            None => None,
        };
        Ok(own.or_else(|| self.size_elsewhere(key)))
    }

    /// Returns whether any bucket was last seen with this chunk.
    pub fn lists(&self, key: &Key) -> bool {
        self.all().any(|it| it.listed(key).is_some())
    }

    /// Returns whether this master has looked everywhere outside the quorum.
    pub fn is_searched(&self) -> bool {
        self.is_known && !self.is_importing
    }

    /// Fails unless the absence of a chunk can be trusted.
    fn check_known(&self) -> Result<(), StoreError> {
        match &self.failure {
            Some(failure) => Err(unusable(failure)),
            None if self.is_searched() => Ok(()),
            None => Err(StoreError::Unavailable(
                "this master is still opening its store: try again".to_owned(),
            )),
        }
    }
}

fn unusable(reason: &str) -> StoreError {
    StoreError::Unavailable(format!("cannot use the bucket {reason}"))
}

impl From<BucketError> for StoreError {
    fn from(error: BucketError) -> Self {
        unusable(&error.to_string())
    }
}

impl Store {
    pub(crate) fn buckets(&self) -> Buckets {
        self.buckets.lock().clone()
    }

    /// Reads a chunk of which this master has no file, from the other members or a bucket.
    pub(crate) async fn read_elsewhere(&self, key: &Key) -> Result<Bytes, StoreError> {
        let (buckets, is_remote) = (self.buckets(), self.shelf.ledger().is_remote(key));
        let mut in_bucket = None;
        if is_remote {
            match buckets.get(key).await {
                Ok(Some(data)) => return Ok(data),
                other => in_bucket = Some(other),
            }
        }
        let of_peers = match self.peers.fetch(key, None).await {
            Ok(data) => return Ok(data),
            Err(error) => error,
        };
        let in_bucket = match in_bucket {
            Some(known) => known,
            None => buckets.get(key).await,
        };
        if let Some(data) = in_bucket? {
            return Ok(data);
        }
        buckets.check_known()?;
        self.shelf.ledger().forget_remote(key);
        Err(of_peers)
    }

    /// Relies on a bucket for a chunk that no other member has sent. Returns whether it is there.
    pub(crate) async fn find_in_bucket(&self, key: &Key) -> Result<bool, StoreError> {
        let buckets = self.buckets();
        // Waiting for a failing bucket would hold up the chunks that other members do have.
        if let Some(failure) = &buckets.failure {
            return Err(unusable(failure));
        }
        let size = buckets.size(key).await?;
        let mut ledger = self.shelf.ledger();
        if let Some(size) = size {
            ledger.adopt_remote(key, size);
        }
        // The mover may have found it meanwhile.
        Ok(ledger.stored_size(key).is_some())
    }

    /// Checks that a bucket still has those chunks of a held tree that have no file. The hold keeps
    /// the leader from deleting any from now on. A chunk that is not confirmed counts as missing,
    /// so the client sends it again, and uploads continue while the bucket is down.
    pub(crate) async fn confirm_in_bucket(&self, mut keys: Vec<Key>) {
        let buckets = self.buckets();
        if let Some(current) = &buckets.current {
            drop(current.deleting.lock().await);
        }
        keys.retain(|key| self.shelf.ledger().is_remote(key));
        let mut has_failed = buckets.failure.is_some();
        for batch in keys.chunks(PARALLEL_CHECKS) {
            let mut checks = Vec::new();
            if !has_failed {
                for key in batch {
                    checks.push(Box::pin(buckets.size(key)));
                }
            }
            let sizes = try_join_all(checks).await.unwrap_or_default();
            has_failed = sizes.is_empty();
            for (index, key) in batch.iter().enumerate() {
                if sizes.get(index).is_none_or(Option::is_none) {
                    self.shelf.ledger().forget_remote(key);
                }
            }
        }
    }
}
