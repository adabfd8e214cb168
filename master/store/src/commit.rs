//! Turns uploaded chunks into trees. The job runner records a tree only after a majority of the
//! voters has verified and synced it, so every tree in the log is as durable as the log.
//!
//! Small results bring their chunks with them. Those of one owner that arrive together form a
//! batch, which costs each master one call, one sync and one log entry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caprock_master_driver::jobs::Addition;
use caprock_model::Millis;
use caprock_model::job_task::Tally;
use caprock_model::tree::{Chunk, MAX_ENCLOSED_BYTES, Manifest, TreeId};
use caprock_process::clock;
use caprock_proto::caprock::store::{HoldTreeRequest, TaskName};
use caprock_registry::Feature;
use caprock_store_core::{HOLD_USABLE, Key};
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tonic::{Code, Status};

use crate::admission::Asker;
use crate::hold::{Held, Tree, name_enclosed};
use crate::peers::{describe, within};
use crate::slots::Slot;
use crate::upload::check_list;
use crate::{Store, StoreError};

/// A member may have to fetch the whole tree. One that dies fails sooner, through its pings.
pub(crate) const HOLD_TIMEOUT: Duration = Duration::from_secs(600);
const ROUNDS_MAX: usize = 3;
/// The least time between two batches of an owner. The first one does not wait.
const BATCH_INTERVAL: Duration = Duration::from_millis(25);

/// Admitted trees on their way into the log.
struct Commit {
    held: Held,
    enclosed: Vec<(Key, Bytes)>,
    addition: Addition,
    _slot: Slot,
}

type Waiter = (Commit, oneshot::Sender<Result<(), StoreError>>);

/// The commits that wait for the next batch of each owner that has just had one.
#[derive(Default)]
pub(crate) struct Batches(Mutex<BTreeMap<String, Vec<Waiter>>>);

impl std::fmt::Debug for Batches {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Batches").finish_non_exhaustive()
    }
}

impl Batches {
    /// Adds a commit, and returns whether the caller has to start sending that owner's batches.
    fn add(&self, owner: &str, waiter: Waiter) -> bool {
        let mut owners = self.0.lock();
        let is_first = !owners.contains_key(owner);
        owners.entry(owner.to_owned()).or_default().push(waiter);
        is_first
    }

    /// Returns the next batch. After `None`, the next commit starts anew.
    fn take(&self, owner: &str) -> Option<Vec<Waiter>> {
        let mut owners = self.0.lock();
        let batch = std::mem::take(owners.get_mut(owner)?);
        if batch.is_empty() {
            owners.remove(owner);
            return None;
        }
        Some(batch)
    }
}

fn as_listed(enclosed: &[(Key, Bytes)]) -> BTreeSet<Chunk> {
    let chunk = |(key, data): &(Key, Bytes)| Chunk {
        digest: key.digest,
        size: data.len() as u32,
    };
    enclosed.iter().map(chunk).collect()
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
        let tree = Tree::new(owner, manifest);
        let summary = tree.summary();
        let addition = Addition::Workspace {
            owner: owner.to_owned(),
            tree: summary,
        };
        let commit = self.prepare(Asker::user(owner), vec![tree], Vec::new(), addition);
        let commit = Box::pin(commit).await?;
        Box::pin(self.commit_alone(commit)).await?;
        Ok(summary)
    }

    /// Commits what an attempt of a task has left. `chunks` have not been written before.
    pub(crate) async fn commit_result(
        self: &Arc<Self>,
        (owner, task): (&str, TaskName),
        (files, logs): (Option<Manifest>, Manifest),
        mut chunks: Vec<Bytes>,
        tally: Option<Tally>,
    ) -> Result<(), StoreError> {
        if chunks.iter().map(Bytes::len).sum::<usize>() > MAX_ENCLOSED_BYTES {
            let text = format!("a commit can enclose at most {MAX_ENCLOSED_BYTES} bytes");
            return Err(StoreError::Invalid(text));
        }
        if !self.has_batches() {
            chunks.clear();
        }
        let (files, logs) = (files.map(|it| Tree::new(owner, it)), Tree::new(owner, logs));
        let addition = Addition::Result {
            agent: task.agent_id,
            task: task.task_id.clone(),
            files: files.as_ref().map(Tree::summary),
            logs: logs.summary(),
            tally,
        };
        let trees = Vec::from_iter(files.into_iter().chain([logs]));
        let enclosed = name_enclosed(&trees, chunks);
        // Nothing can be missing then, so this commit neither delays nor fails the others.
        let size: u64 = trees.iter().map(|it| it.manifest.size()).sum();
        let given = as_listed(&enclosed);
        let mut listed = trees.iter().flat_map(|it| &it.manifest.chunks);
        let is_whole = size <= MAX_ENCLOSED_BYTES as u64 && listed.all(|it| given.contains(it));

        let commit = self.prepare(Asker::task(owner, &task.task_id), trees, enclosed, addition);
        let commit = Box::pin(commit).await?;
        if !is_whole {
            return Box::pin(self.commit_alone(commit)).await;
        }
        let (sender, outcome) = oneshot::channel();
        if self.batches.add(owner, (commit, sender)) {
            tokio::spawn(Arc::clone(self).send_batches(owner.to_owned()));
        }
        outcome.await.map_err(|_| StoreError::not_leader())?
    }

    /// Returns whether every master understands a hold of several trees with enclosed chunks.
    fn has_batches(&self) -> bool {
        Feature::StorePacks.is_in(self.published.registry().revision())
    }

    /// Checks that all chunks have arrived and fit, and holds the trees.
    async fn prepare(
        &self,
        asker: Asker<'_>,
        trees: Vec<Tree>,
        enclosed: Vec<(Key, Bytes)>,
        addition: Addition,
    ) -> Result<Commit, StoreError> {
        self.check_enabled()?;
        for tree in &trees {
            check_list(&tree.manifest.chunks)?;
            if tree.manifest.chunks.is_empty() {
                return Err(StoreError::Invalid("the list of chunks is empty".into()));
            }
        }
        Box::pin(self.count_recorded()).await?;
        self.check_sent(&trees, &enclosed)?;
        let entry = |it: &Tree| {
            (
                it.key.clone(),
                Arc::clone(&it.manifest),
                it.encoded.len() as u32,
            )
        };
        let entries = Vec::from_iter(trees.iter().map(entry));
        let chunks = Vec::from_iter(trees.iter().flat_map(|it| &it.manifest.chunks).copied());
        let admission = self.with_room(asker, &chunks, |ledger, room, now| {
            ledger.admit_trees(&entries, room, now)
        });
        Box::pin(admission).await?;
        let held = Held::new(&self.shelf, trees);
        let _slot = self.commits.enter(asker.owner).await;
        Ok(Commit {
            held,
            enclosed,
            addition,
            _slot,
        })
    }

    fn check_sent(&self, trees: &[Tree], enclosed: &[(Key, Bytes)]) -> Result<(), StoreError> {
        let (enclosed, ledger) = (as_listed(enclosed), self.shelf.ledger());
        let check = |it: &Tree| ledger.check_sent(&it.key, &it.manifest, &enclosed);
        Ok(trees.iter().try_for_each(check)?)
    }

    async fn commit_alone(&self, commit: Commit) -> Result<(), StoreError> {
        self.record(vec![commit]).await?.into_iter().collect()
    }

    async fn send_batches(self: Arc<Self>, owner: String) {
        while let Some(batch) = self.batches.take(&owner) {
            let this = Arc::clone(&self);
            tokio::spawn(async move {
                let (commits, senders): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
                let outcomes = Box::pin(this.record(commits)).await;
                let outcomes = outcomes.unwrap_or_else(|error| vec![Err(error); senders.len()]);
                for (sender, outcome) in senders.into_iter().zip(outcomes) {
                    if sender.send(outcome).is_err() {
                        tracing::debug!("an agent has disconnected during the commit of a result");
                    }
                }
            });
            tokio::time::sleep(BATCH_INTERVAL).await;
        }
    }

    /// Has the trees of one owner recorded while a majority holds them. Returns the runner's answer
    /// to each commit.
    async fn record(
        &self,
        commits: Vec<Commit>,
    ) -> Result<Vec<Result<(), StoreError>>, StoreError> {
        let trees = commits.iter().flat_map(|it| &it.held.trees);
        let trees = BTreeMap::from_iter(trees.map(|it| (&it.key, it)));
        let trees = Vec::from_iter(trees.into_values().cloned());
        let enclosed = commits.iter().flat_map(|it| it.enclosed.iter().cloned());
        let enclosed = Vec::from_iter(BTreeMap::from_iter(enclosed));
        let mut holders = BTreeSet::new();
        let asked_at = match Box::pin(self.replicate(&trees, &enclosed, &mut holders)).await {
            Ok(asked_at) => asked_at,
            Err(error) => {
                commits.into_iter().for_each(|it| it.held.abandon());
                return Err(error);
            }
        };

        let additions = commits.iter().map(|it| it.addition.clone()).collect();
        let answers = Box::pin(self.jobs.add_trees(additions)).await;
        let answers = answers.ok_or_else(StoreError::not_leader)?;
        // A request can wait long for the runner, and the followers may have let go meanwhile.
        if clock::now().since(asked_at) > HOLD_USABLE {
            Box::pin(self.replicate(&trees, &enclosed, &mut holders)).await?;
        }
        let mut outcomes = Vec::new();
        for (commit, answer) in commits.into_iter().zip(answers) {
            if answer.is_ok() {
                commit.held.recorded();
            }
            outcomes.push(answer.map_err(StoreError::from));
        }
        Ok(outcomes)
    }

    /// Waits until a majority confirms that it holds these trees, and returns when it was asked.
    /// `holders` are the members that have verified them.
    async fn replicate(
        &self,
        trees: &[Tree],
        enclosed: &[(Key, Bytes)],
        holders: &mut BTreeSet<u64>,
    ) -> Result<Millis, StoreError> {
        // A member that answered early may let go before a slow one has fetched everything. The
        // next round has nothing left to fetch or to read.
        for _ in 0..ROUNDS_MAX {
            let started = clock::now();
            match Box::pin(self.ask_to_hold(trees, enclosed, holders)).await {
                Ok(confirmed) => holders.extend(confirmed),
                Err(failures) => return Err(self.explain(trees, enclosed, &failures)),
            }
            if clock::now().since(started) <= HOLD_USABLE {
                return Ok(started);
            }
        }
        let text = "the masters take too long to sync the files: check their disks, and try again";
        Err(StoreError::Unavailable(text.into()))
    }

    async fn ask_to_hold(
        &self,
        trees: &[Tree],
        enclosed: &[(Key, Bytes)],
        holders: &BTreeSet<u64>,
    ) -> Result<BTreeSet<u64>, Vec<(u64, Status)>> {
        let source = self.raft.id();
        let request = |trees: &[Tree]| HoldTreeRequest {
            owner: trees[0].key.owner().to_string(),
            manifest: trees[0].encoded.clone(),
            more_manifests: trees[1..].iter().map(|it| it.encoded.clone()).collect(),
            chunks: enclosed.iter().map(|(_, data)| data.clone()).collect(),
            source,
            is_renewal: false,
        };
        let per_request = if self.has_batches() { trees.len() } else { 1 };
        let requests = Vec::from_iter(trees.chunks(per_request).map(request));
        let sizes = trees.iter().map(|it| it.encoded.len());
        let bytes = sizes.chain(enclosed.iter().map(|it| it.1.len())).sum();
        let own = self.complete(trees, enclosed, source, holders.contains(&source));
        let held = self.peers.on_majority(bytes, Box::pin(own), |id, client| {
            let mut calls = Vec::new();
            for request in &requests {
                let (mut client, mut request) = (client.clone(), request.clone());
                request.is_renewal = holders.contains(&id);
                calls.push(async move { within(HOLD_TIMEOUT, client.hold_tree(request)).await });
            }
            async move { try_join_all(calls).await.map(drop) }
        });
        held.await
    }

    /// Says why no majority holds these trees.
    fn explain(
        &self,
        trees: &[Tree],
        enclosed: &[(Key, Bytes)],
        failures: &[(u64, Status)],
    ) -> StoreError {
        let has_failed = |code| failures.iter().any(|it| it.1.code() == code);
        for tree in trees {
            self.shelf.ledger().doubt_others(&tree.key);
        }
        if let Err(incomplete) = self.check_sent(trees, enclosed) {
            return incomplete;
        }
        if has_failed(Code::ResourceExhausted) {
            return StoreError::disk_full();
        }
        StoreError::Unavailable(format!(
            "too few masters can store the files ({}): try again",
            describe(failures)
        ))
    }
}
