//! Accepts chunks at the leader. Each is passed on while the upload continues, so the commit has
//! little left to wait for.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use caprock_master_state::machine::Leading;
use caprock_model::account::Work;
use caprock_model::tree::{Chunk, Digest, MAX_CHUNK_BYTES, MAX_CHUNKS, Manifest};
use caprock_process::clock;
use caprock_proto::caprock::store::PushChunkRequest;
use caprock_store_core::{Key, charge};
use futures::{StreamExt, stream};
use tokio::time::timeout;

use crate::error::megabytes;
use crate::peers::{CHUNK_TIMEOUT, describe, name_of, within};
use crate::{Store, StoreError};

/// A member that is down may have the only copies of some manifests, and must not stop uploads.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
const PARALLEL_COUNTS: usize = 16;

impl Store {
    /// Checks the size of a workspace.
    ///
    /// # Errors
    /// Fails if it exceeds `max-workspace-size`.
    pub fn check_workspace(&self, manifest: &Manifest) -> Result<(), StoreError> {
        let limit = self.published.config().store.max_workspace_size;
        if manifest.size() <= limit {
            return Ok(());
        }
        Err(too_large(&megabytes(manifest.size()), limit))
    }

    /// Returns the chunks that an owner has to send.
    ///
    /// # Errors
    /// Fails if they exceed its share, or the disks of the leader or of most voters.
    pub async fn find_missing(
        &self,
        owner: &str,
        chunks: &[Chunk],
        work: Work,
    ) -> Result<Vec<Chunk>, StoreError> {
        self.check_enabled()?;
        check_list(chunks)?;
        let _slot = self.writes.enter(owner).await;
        Box::pin(self.count_recorded()).await?;
        self.shelf.confirm(keys(owner, chunks)).await?;
        let (share, now) = ((self.limit(), work), clock::now());
        let missing = self.shelf.ledger().find_missing(owner, chunks, share, now);
        let bytes = match &missing {
            Ok(missing) => missing.iter().map(|it| charge(it.size.into())).sum(),
            Err(full) => full.more,
        };
        // If both are exceeded, raising the limit would not help.
        self.check_disks(bytes).await?;
        Ok(missing?)
    }

    /// Verifies and stores a chunk, and sends it to the other members.
    ///
    /// # Errors
    /// Fails if the chunk is invalid or does not fit.
    pub async fn write_chunk(
        &self,
        owner: &str,
        digest: Digest,
        data: Bytes,
        work: Work,
    ) -> Result<(), StoreError> {
        self.check_enabled()?;
        check_size(data.len())?;
        let _slot = self.writes.enter(owner).await;
        let (key, data) = (Key::new(owner, digest), verified(digest, data).await?);
        Box::pin(self.count_recorded()).await?;
        // The followers must not store what the leader has to refuse.
        self.check_disks(charge(data.len() as u64)).await?;
        let (share, size) = ((self.limit(), work), data.len() as u32);
        self.shelf.ledger().admit(&key, size, share, clock::now())?;
        let pushed = Box::pin(self.push(&key, &data));
        let (written, ()) = tokio::join!(self.shelf.put(&key, data.clone()), pushed);
        written
    }

    /// Brings the ledger up to date for admission. A master that was elected before it had caught
    /// up lacks manifests, and would count their trees as almost empty.
    async fn count_recorded(&self) -> Result<(), StoreError> {
        let term = self.raft.current_leadership().leading_term();
        self.refresh().await?;
        let mut counted = self.counted_term.lock().await;
        if *counted == term {
            return Ok(());
        }
        let mut unknown = self.shelf.ledger().unread_trees();
        // The files on this disk count already.
        unknown.retain(|tree| !self.shelf.ledger().has_file(tree));
        let load = |tree: Key| async move {
            if let Err(error) = self.load_manifest(&tree).await {
                tracing::debug!(%error, "cannot count a tree towards the limit");
            }
        };
        let loads = stream::iter(unknown).map(load);
        let loads = loads.buffer_unordered(PARALLEL_COUNTS).boxed();
        if timeout(COUNT_TIMEOUT, loads.count()).await.is_err() {
            tracing::info!("admitting uploads before all stored trees are counted");
        }
        *counted = term;
        Ok(())
    }

    /// Waits for a majority, so that an upload is no faster than its replication. A member that
    /// misses the chunk fetches it during the commit.
    async fn push(&self, key: &Key, data: &Bytes) {
        let pushed = self.peers.on_majority(data.len(), |mut client| {
            let request = PushChunkRequest {
                name: Some(name_of(key)),
                data: data.clone(),
            };
            async move {
                let pushed = within(CHUNK_TIMEOUT, client.push_chunk(request)).await;
                pushed.map(drop)
            }
        });
        if let Err(failures) = pushed.await {
            tracing::debug!(error = describe(&failures), "cannot replicate a chunk yet");
        }
    }

    async fn check_disks(&self, bytes: u64) -> Result<(), StoreError> {
        let mut peers = self.peers.all();
        peers.retain(|peer| (peer.report.as_ref()).is_none_or(|it| it.writable_bytes >= bytes));
        let mut with_space: BTreeSet<u64> = peers.iter().map(|peer| peer.id).collect();
        with_space.insert(self.raft.id());
        if self.peers.are_majority(&with_space) && self.shelf.disk().await?.writable() >= bytes {
            return Ok(());
        }
        Err(StoreError::disk_full())
    }
}

/// Returns the data if it has this digest.
pub(crate) async fn verified(digest: Digest, data: Bytes) -> Result<Bytes, StoreError> {
    let check = move || (caprock_trees::digest(&data) == digest).then_some(data);
    let mismatch = || StoreError::Invalid(format!("the data does not have the digest {digest}"));
    tokio::task::spawn_blocking(check)
        .await?
        .ok_or_else(mismatch)
}

pub(crate) fn keys(owner: &str, chunks: &[Chunk]) -> Vec<Key> {
    let first = Key::new(owner, Digest([0; 32]));
    chunks.iter().map(|it| first.sibling(it.digest)).collect()
}

pub(crate) fn check_list(chunks: &[Chunk]) -> Result<(), StoreError> {
    if chunks.len() > MAX_CHUNKS {
        let text = format!("a tree can have at most {MAX_CHUNKS} chunks");
        return Err(StoreError::Invalid(text));
    }
    (chunks.iter()).try_for_each(|chunk| check_size(chunk.size as usize))
}

fn check_size(bytes: usize) -> Result<(), StoreError> {
    if (1..=MAX_CHUNK_BYTES).contains(&bytes) {
        return Ok(());
    }
    let text = format!("a chunk must have 1 to {MAX_CHUNK_BYTES} bytes, but one has {bytes}");
    Err(StoreError::Invalid(text))
}

pub(crate) fn too_large(size: &str, limit: u64) -> StoreError {
    StoreError::TooLarge(format!(
        "the workspace has {size}, but max-workspace-size is {}: list large files in \
         .caprockignore, or raise that setting",
        megabytes(limit)
    ))
}
