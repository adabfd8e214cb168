//! Accepts chunks at the leader. Each is passed on while the upload continues, so the commit has
//! little left to wait for.

use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_model::account::Work;
use caprock_model::tree::{Chunk, Digest, MAX_CHUNK_BYTES, MAX_CHUNKS, Manifest};
use caprock_process::clock;
use caprock_proto::caprock::store::PushChunkRequest;
use caprock_store_core::Key;

use crate::admission::Asker;
use crate::error::megabytes;
use crate::peers::{CHUNK_TIMEOUT, describe, name_of, within};
use crate::{Store, StoreError};

/// How long the leader reads the chunks that it has before it answers. The commit checks them all,
/// so damage in the rest only costs the client another round.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(3);
const VERIFY_STEP: usize = 64;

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

    /// Promises room for a workspace, and returns the chunks that its owner has to send.
    ///
    /// # Errors
    /// Fails if it exceeds the owner's share, or the disks of most voters.
    pub async fn find_missing(
        &self,
        owner: &str,
        chunks: &[Chunk],
    ) -> Result<Vec<Chunk>, StoreError> {
        Box::pin(self.begin_upload(Asker::user(owner), chunks)).await
    }

    pub(crate) async fn begin_upload(
        &self,
        asker: Asker<'_>,
        chunks: &[Chunk],
    ) -> Result<Vec<Chunk>, StoreError> {
        let owner = asker.owner;
        self.check_enabled()?;
        check_list(chunks)?;
        if chunks.is_empty() {
            return Ok(Vec::new());
        }
        Box::pin(self.count_recorded()).await?;
        let promise = || {
            Box::pin(self.with_room(asker, chunks, |ledger, room, now| {
                ledger.promise(owner, chunks, room, now)
            }))
        };
        promise().await?;
        let mut present = keys(owner, chunks);
        present.retain(|key| self.shelf.ledger().has_file(key));
        let started = Instant::now();
        for step in present.chunks(VERIFY_STEP) {
            let _slot = self.reads.enter(owner).await;
            let reads = started.elapsed() < VERIFY_TIMEOUT;
            if let Err(error) = self.shelf.verify(step.to_vec(), reads).await {
                tracing::debug!(%error, "leaving the check of chunks to their commit");
            }
        }
        // The client's silence begins only now.
        if started.elapsed() > VERIFY_TIMEOUT / 3 {
            promise().await?;
        }
        Ok(self.shelf.ledger().to_send(owner, chunks))
    }

    /// Verifies a chunk, and has a majority store it. That makes an upload no faster than its
    /// replication. A member that misses the chunk fetches it during the commit.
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
        let (room, size) = (self.room(work), data.len() as u32);
        let admitted = self.shelf.ledger().admit(&key, size, room, clock::now());
        let is_claimed = match admitted {
            Err(full) if full.is_contended => return Err(StoreError::unpromised()),
            other => other?,
        };
        let mut written = Ok(());
        let own = async {
            written = if is_claimed {
                self.put(vec![(key.clone(), data.clone())]).await
            } else {
                self.shelf.put(&key, data.clone()).await
            };
            written.clone()
        };
        let pushed = (self.peers).on_majority(data.len(), Box::pin(own), |_, mut client| {
            let request = PushChunkRequest {
                name: Some(name_of(&key)),
                data: data.clone(),
            };
            async move {
                let pushed = within(CHUNK_TIMEOUT, client.push_chunk(request)).await;
                pushed.map(drop)
            }
        });
        let pushed = Box::pin(pushed).await;
        (self.shelf.ledger()).not_stored(&key, size, pushed.is_ok(), clock::now());
        pushed.map(drop).or_else(|failures| {
            tracing::debug!(error = describe(&failures), "cannot replicate a chunk yet");
            written
        })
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

fn keys(owner: &str, chunks: &[Chunk]) -> Vec<Key> {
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
