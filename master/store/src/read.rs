//! Reads chunks and trees on any master. What it lacks or finds damaged comes from the others.

use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use caprock_model::tree::{Digest, Manifest, TreeId};
use caprock_store_core::Key;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::{Store, StoreError};

impl Store {
    /// Returns a verified chunk. The caller has checked that its client may read it.
    ///
    /// # Errors
    /// Fails if no master that answers has it.
    pub async fn read_chunk(&self, owner: &str, digest: Digest) -> Result<Bytes, StoreError> {
        let _slot = self.reads.enter(owner).await;
        Box::pin(self.read(&Key::new(owner, digest))).await
    }

    /// Returns the manifest of a tree.
    ///
    /// # Errors
    /// Fails if no master that answers has it.
    pub async fn manifest(&self, owner: &str, id: TreeId) -> Result<Arc<Manifest>, StoreError> {
        let known = self.shelf.ledger().manifest(&Key::of_tree(owner, id));
        if let Some(manifest) = known {
            return Ok(manifest);
        }
        let encoded = self.read_chunk(owner, id.0).await?;
        Ok(Arc::new(Manifest::decode(&encoded)?))
    }

    /// Returns the tar stream of a tree, one chunk at a time.
    pub fn read_tree(
        self: &Arc<Self>,
        owner: &str,
        id: TreeId,
    ) -> BoxStream<'static, Result<Bytes, StoreError>> {
        let state = (Arc::clone(self), owner.to_owned(), None::<Arc<Manifest>>, 0);
        let chunks = stream::try_unfold(state, move |(this, owner, known, index)| async move {
            let manifest = match known {
                Some(manifest) => manifest,
                None => this.manifest(&owner, id).await?,
            };
            let Some(chunk) = manifest.chunks.as_slice().get::<usize>(index).copied() else {
                return Ok::<_, StoreError>(None);
            };
            let data = this.read_chunk(&owner, chunk.digest).await?;
            Ok(Some((data, (this, owner, Some(manifest), index + 1))))
        });
        chunks.boxed()
    }

    /// Returns the tar stream of a tree for a blocking thread. Call this from asynchronous code.
    pub fn blocking_reader(
        self: &Arc<Self>,
        owner: &str,
        id: TreeId,
    ) -> impl Read + Send + 'static + use<> {
        let chunks = self.read_tree(owner, id).map_err(io::Error::other);
        SyncIoBridge::new(StreamReader::new(chunks))
    }

    pub(crate) async fn read(&self, key: &Key) -> Result<Bytes, StoreError> {
        let own = self.shelf.get(key).await;
        if let Ok(Some(data)) = own {
            return Ok(data);
        }
        // The chores store the chunk if this master needs it.
        match Box::pin(self.read_elsewhere(key)).await {
            Err(error) => Err(own.err().unwrap_or(error)),
            fetched => fetched,
        }
    }

    /// Enters the chunks of a tree into the ledger, and keeps its manifest.
    pub(crate) async fn load_manifest(&self, tree: &Key) -> Result<(), StoreError> {
        let read = Box::pin(self.read(tree)).await;
        if matches!(read, Err(StoreError::Gone(_))) {
            self.shelf.ledger().set_lost(tree);
        }
        let encoded = read?;
        let manifest = Arc::new(Manifest::decode(&encoded)?);
        self.shelf.ledger().set_manifest(tree, manifest);
        if self.shelf.ledger().has_file(tree) {
            return Ok(());
        }
        self.put(vec![(tree.clone(), encoded)]).await
    }

    /// Fetches and stores a chunk, unless this master has it by now.
    pub(crate) async fn obtain(&self, key: &Key, source: Option<u64>) -> Result<(), StoreError> {
        if self.shelf.ledger().stored_size(key).is_some() {
            return Ok(());
        }
        match Box::pin(self.peers.fetch(key, source)).await {
            Ok(data) => self.put(vec![(key.clone(), data)]).await,
            Err(error) => {
                let is_found = Box::pin(self.find_in_bucket(key)).await?;
                is_found.then_some(()).ok_or(error)
            }
        }
    }
}
