//! Turns uploaded chunks into a tree. The job runner records a tree only after a majority of the
//! voters has synced it, so every tree in the log is as durable as the log.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caprock_job_runner::NotStored;
use caprock_model::account::Work;
use caprock_model::job_task::Tally;
use caprock_model::tree::{Manifest, TreeId};
use caprock_model::{DurationMs, Millis};
use caprock_process::clock;
use caprock_proto::caprock::store::{HoldTreeRequest, TaskName};
use caprock_store_core::{HOLD, HOLD_USABLE, Key};
use futures::future::{BoxFuture, try_join_all};
use futures::{StreamExt, TryStreamExt, stream};
use tonic::Code;

use crate::peers::{describe, within};
use crate::shelf::Shelf;
use crate::upload::{check_list, keys};
use crate::{Store, StoreError};

/// A member may have to fetch the whole tree. One that dies fails sooner, through its pings.
pub(crate) const HOLD_TIMEOUT: Duration = Duration::from_secs(600);
const PARALLEL_FETCHES: usize = 4;
const ROUNDS_MAX: usize = 3;

/// A tree that this master keeps during its commit, and for a while after it is dropped.
struct Held {
    shelf: Arc<Shelf>,
    key: Key,
    manifest: Arc<Manifest>,
    encoded: Bytes,
    /// The log may yet record a tree whose commit has an unknown outcome.
    linger: DurationMs,
}

impl Held {
    fn begin(shelf: &Arc<Shelf>, key: Key, manifest: Manifest, encoded: Bytes) -> Self {
        let manifest = Arc::new(manifest);
        shelf.ledger().begin_hold(&key, Arc::clone(&manifest));
        Self {
            shelf: Arc::clone(shelf),
            key,
            manifest,
            encoded,
            linger: HOLD,
        }
    }

    fn summary(&self) -> (TreeId, u64) {
        (TreeId(self.key.digest), self.manifest.size())
    }

    /// Leaves the tree to its record, which the log has.
    fn recorded(mut self) {
        self.shelf.ledger().settle(&self.key);
        self.linger = DurationMs(0);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let until = clock::now() + self.linger;
        self.shelf.ledger().end_hold(&self.key, until);
    }
}

impl Store {
    /// Commits a workspace whose chunks have been written.
    ///
    /// # Errors
    /// Fails if it is too large, if chunks are missing, or if no majority can hold it.
    pub async fn commit_workspace(
        &self,
        owner: &str,
        manifest: Manifest,
    ) -> Result<(TreeId, u64), StoreError> {
        self.check_workspace(&manifest)?;
        let _slot = self.commits.enter(owner).await;
        let tree = self.prepare(owner, manifest, Work::New).await?;
        let (id, size) = tree.summary();
        let add = Box::pin(self.jobs.add_tree(owner.to_owned(), id, size));
        Box::pin(self.record(&[&tree], add)).await?;
        tree.recorded();
        Ok((id, size))
    }

    /// Commits what an attempt of a task has left.
    pub(crate) async fn commit_result(
        &self,
        (owner, task): (&str, TaskName),
        files: Option<Manifest>,
        logs: Manifest,
        tally: Option<Tally>,
    ) -> Result<(), StoreError> {
        let _slot = self.commits.enter(owner).await;
        let logs = self.prepare(owner, logs, Work::Accepted).await?;
        let files = match files {
            Some(files) => Some(self.prepare(owner, files, Work::Accepted).await?),
            None => None,
        };
        let trees = Vec::from_iter(files.iter().chain([&logs]));
        let (of_files, of_logs) = (files.as_ref().map(Held::summary), logs.summary());
        let add = (self.jobs).add_result(task.agent_id, task.task_id, of_files, of_logs, tally);
        Box::pin(self.record(&trees, Box::pin(add))).await?;
        files.into_iter().chain([logs]).for_each(Held::recorded);
        Ok(())
    }

    /// Holds a tree for the leader, which is `source`.
    pub(crate) async fn hold(
        &self,
        owner: &str,
        encoded: Bytes,
        source: u64,
    ) -> Result<(), StoreError> {
        let manifest = Manifest::decode(&encoded)?;
        let key = Key::new(owner, caprock_trees::digest(&encoded));
        let mut lacking = keys(owner, &manifest.chunks);
        self.refresh().await?;
        let tree = Held::begin(&self.shelf, key, manifest, encoded);
        let all = [lacking.clone(), vec![tree.key.clone()]].concat();
        self.shelf.confirm(all).await?;
        Box::pin(self.confirm_in_bucket(lacking.clone())).await;
        self.shelf.put(&tree.key, tree.encoded.clone()).await?;
        lacking.retain(|key| self.shelf.ledger().stored_size(key).is_none());
        let fetch = |key: Key| async move { self.obtain(&key, Some(source)).await };
        let fetches = stream::iter(lacking).map(fetch);
        let fetches = fetches.buffer_unordered(PARALLEL_FETCHES).boxed();
        fetches.try_collect::<()>().await?;
        self.shelf.ledger().settle(&tree.key);
        Ok(())
    }

    /// Checks that this master has all chunks of a tree, and holds it.
    async fn prepare(
        &self,
        owner: &str,
        manifest: Manifest,
        work: Work,
    ) -> Result<Held, StoreError> {
        self.check_enabled()?;
        check_list(&manifest.chunks)?;
        if manifest.chunks.is_empty() {
            return Err(StoreError::Invalid("the list of chunks is empty".into()));
        }
        let encoded = Bytes::from(manifest.encode());
        let key = Key::new(owner, caprock_trees::digest(&encoded));
        self.refresh().await?;
        let all = [keys(owner, &manifest.chunks), vec![key.clone()]].concat();
        self.shelf.confirm(all).await?;
        let (share, size) = ((self.limit(), work), encoded.len() as u32);
        self.shelf.ledger().check(&key, &manifest)?;
        (self.shelf.ledger()).admit_tree(&key, size, share, clock::now())?;
        let tree = Held::begin(&self.shelf, key, manifest, encoded);
        Box::pin(self.confirm_in_bucket(keys(owner, &tree.manifest.chunks))).await;
        self.shelf.ledger().check(&tree.key, &tree.manifest)?;
        Ok(tree)
    }

    /// Runs the request that records trees, while a majority holds them.
    async fn record(
        &self,
        trees: &[&Held],
        add: BoxFuture<'_, Option<Result<(), NotStored>>>,
    ) -> Result<(), StoreError> {
        let asked_at = self.replicate(trees).await?;
        add.await.ok_or_else(StoreError::not_leader)??;
        // A request can wait long for the runner, and the followers may have let go meanwhile.
        if clock::now().since(asked_at) > HOLD_USABLE {
            self.replicate(trees).await?;
        }
        Ok(())
    }

    /// Waits until a majority confirms that it holds these trees, and returns when it was asked.
    async fn replicate(&self, trees: &[&Held]) -> Result<Millis, StoreError> {
        // A member that answered early may let go before a slow one has fetched everything. The
        // next round has nothing left to fetch.
        for _ in 0..ROUNDS_MAX {
            let started = clock::now();
            let mut rounds = Vec::new();
            for tree in trees {
                rounds.push(Box::pin(self.replicate_once(tree)));
            }
            try_join_all(rounds).await?;
            if clock::now().since(started) <= HOLD_USABLE {
                return Ok(started);
            }
        }
        let text = "the masters take too long to sync the files: check their disks, and try again";
        Err(StoreError::Unavailable(text.into()))
    }

    async fn replicate_once(&self, tree: &Held) -> Result<(), StoreError> {
        let others = self.peers.on_majority(tree.encoded.len(), |mut client| {
            let request = HoldTreeRequest {
                owner: tree.key.owner().to_string(),
                manifest: tree.encoded.clone(),
                source: self.raft.id(),
            };
            async move {
                let held = within(HOLD_TIMEOUT, client.hold_tree(request)).await;
                held.map(drop)
            }
        });
        let (own, others) = tokio::join!(self.shelf.put(&tree.key, tree.encoded.clone()), others);
        own?;
        // A chunk may have been deleted just before the hold, or found damaged by a member's fetch.
        self.shelf.ledger().check(&tree.key, &tree.manifest)?;
        let Err(failures) = others else {
            return Ok(());
        };
        if failures
            .iter()
            .any(|it| it.1.code() == Code::ResourceExhausted)
        {
            return Err(StoreError::disk_full());
        }
        Err(StoreError::Unavailable(format!(
            "too few masters can store the files ({}): try again",
            describe(&failures)
        )))
    }
}
