//! What each member does for a commit, the leader too: it keeps the trees, checks what it has of
//! them, and stores or fetches the rest.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use caprock_model::DurationMs;
use caprock_model::tree::{Manifest, TreeId};
use caprock_process::{clock, threads};
use caprock_proto::caprock::store::HoldTreeRequest;
use caprock_store_core::{HOLD, Key};
use futures::{StreamExt, TryStreamExt, stream};

use crate::shelf::Shelf;
use crate::{Store, StoreError};

const PARALLEL_FETCHES: usize = 4;

/// A tree with its manifest in both forms.
#[derive(Clone)]
pub(crate) struct Tree {
    pub key: Key,
    pub manifest: Arc<Manifest>,
    pub encoded: Bytes,
}

impl Tree {
    pub fn new(owner: &str, manifest: Manifest) -> Self {
        let encoded = Bytes::from(manifest.encode());
        Self {
            key: Key::new(owner, caprock_trees::digest(&encoded)),
            manifest: Arc::new(manifest),
            encoded,
        }
    }

    pub fn summary(&self) -> (TreeId, u64) {
        (TreeId(self.key.digest), self.manifest.size())
    }

    fn chunks(&self) -> impl Iterator<Item = Key> {
        (self.manifest.chunks.iter()).map(|it| self.key.sibling(it.digest))
    }
}

/// Trees that this master keeps during their commit, and for a while after this is dropped.
pub(crate) struct Held {
    shelf: Arc<Shelf>,
    pub trees: Vec<Tree>,
    /// The log may yet record a tree whose commit has an unknown outcome.
    linger: DurationMs,
}

impl Held {
    /// Takes over holds that the caller has begun in the ledger.
    pub fn new(shelf: &Arc<Shelf>, trees: Vec<Tree>) -> Self {
        Self {
            shelf: Arc::clone(shelf),
            trees,
            linger: HOLD,
        }
    }

    /// Leaves the trees to their records, which the log has.
    pub fn recorded(self) {
        for tree in &self.trees {
            self.shelf.ledger().settle(&tree.key);
        }
        self.abandon();
    }

    /// Frees the room of trees that this commit will not have recorded. A client that keeps trying
    /// would otherwise keep it for ever, without another admission.
    pub fn abandon(mut self) {
        self.linger = DurationMs(0);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let (until, mut ledger) = (clock::now() + self.linger, self.shelf.ledger());
        for tree in &self.trees {
            ledger.end_hold(&tree.key, until);
        }
    }
}

/// Names the chunks that have come with trees, and drops those that the trees do not list.
pub(crate) fn name_enclosed(trees: &[Tree], chunks: Vec<Bytes>) -> Vec<(Key, Bytes)> {
    let Some(first) = trees.first().filter(|_| !chunks.is_empty()) else {
        return Vec::new();
    };
    let listed = trees.iter().flat_map(|it| &it.manifest.chunks);
    let mut listed = BTreeSet::from_iter(listed.map(|it| (it.digest, it.size as usize)));
    let is_large = threads::is_large(chunks.iter().map(Bytes::len).sum());
    let name = |data: Bytes| {
        let digest = caprock_trees::digest(&data);
        (listed.remove(&(digest, data.len()))).then(|| (first.key.sibling(digest), data))
    };
    threads::compute(is_large, || chunks.into_iter().filter_map(name).collect())
}

impl Store {
    /// Holds trees for the leader.
    pub(crate) async fn hold(&self, request: HoldTreeRequest) -> Result<(), StoreError> {
        let mut trees = Vec::new();
        for encoded in [request.manifest].iter().chain(&request.more_manifests) {
            trees.push(Tree::new(&request.owner, Manifest::decode(encoded)?));
        }
        let enclosed = name_enclosed(&trees, request.chunks);
        self.refresh().await?;
        for tree in &trees {
            (self.shelf.ledger()).begin_hold(&tree.key, Arc::clone(&tree.manifest));
        }
        let held = Held::new(&self.shelf, trees);
        let completed = self.complete(&held.trees, &enclosed, request.source, request.is_renewal);
        if let Err(error) = Box::pin(completed).await {
            // After any other failure, the next attempt continues with what has been fetched.
            if matches!(error, StoreError::Full(_)) {
                held.abandon();
            }
            return Err(error);
        }
        for tree in &held.trees {
            self.shelf.ledger().settle(&tree.key);
        }
        Ok(())
    }

    /// Succeeds once this master has an intact and synced copy of every chunk of held trees. A
    /// renewal follows such a success, and does not read the files again.
    pub(crate) async fn complete(
        &self,
        trees: &[Tree],
        enclosed: &[(Key, Bytes)],
        leader: u64,
        is_renewal: bool,
    ) -> Result<(), StoreError> {
        let manifests = trees.iter().map(|it| (it.key.clone(), it.encoded.clone()));
        self.put(enclosed.iter().cloned().chain(manifests).collect())
            .await?;

        let mut others = BTreeSet::from_iter(trees.iter().flat_map(Tree::chunks));
        let all = Vec::from_iter(others.iter().cloned());
        for (key, _) in enclosed {
            others.remove(key);
        }
        let mut others = Vec::from_iter(others);
        self.shelf.verify(others.clone(), !is_renewal).await?;
        Box::pin(self.confirm_in_bucket(all, leader)).await?;

        others.retain(|key| self.shelf.ledger().stored_size(key).is_none());
        let fetch = |key: Key| async move { self.obtain(&key, Some(leader)).await };
        let fetches = stream::iter(others).map(fetch);
        let fetches = fetches.buffer_unordered(PARALLEL_FETCHES).boxed();
        fetches.try_collect::<()>().await?;
        // A chunk may have been deleted just before the hold, or found damaged since.
        let ledger = self.shelf.ledger();
        let checked = (trees.iter()).try_for_each(|it| ledger.check(&it.key, &it.manifest));
        Ok(checked?)
    }
}
