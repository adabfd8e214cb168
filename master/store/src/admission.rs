//! Finds room for whole uploads at the leader. Before it refuses one, everything that can give way
//! does: trees that have just ended, silent uploads, and the old versions of services.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use caprock_master_state::machine::Leading;
use caprock_model::Millis;
use caprock_model::account::Work;
use caprock_model::tree::Chunk;
use caprock_process::clock;
use caprock_proto::caprock::store::MemberReport;
use caprock_store_core::{Full, Key, Ledger, PATIENCE, Room, room_of_majority};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::{Store, StoreError};

/// A member that is down may have the only copies of some manifests, and must not stop uploads.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
const PARALLEL_COUNTS: usize = 16;
/// This outlasts the promise of an upload that was interrupted just before.
const WAIT: Duration = Duration::from_millis(PATIENCE.0 as u64 + 1_000);
const WAIT_STEP: Duration = Duration::from_millis(500);
/// An agent asks again within this time while its result waits.
const WAITING_FOR: Duration = Duration::from_secs(15);

/// Who wants room.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asker<'a> {
    pub owner: &'a str,
    /// The task, if this is its result.
    task: Option<&'a str>,
}

impl<'a> Asker<'a> {
    pub fn user(owner: &'a str) -> Self {
        Self { owner, task: None }
    }

    pub fn task(owner: &'a str, task: &'a str) -> Self {
        let task = Some(task);
        Self { owner, task }
    }

    fn work(self) -> Work {
        self.task.map_or(Work::New, |_| Work::Accepted)
    }
}

/// When the result of each task was last refused for a lack of room.
#[derive(Debug, Default)]
pub(crate) struct Waiting(Mutex<BTreeMap<String, Instant>>);

impl Waiting {
    pub fn note(&self, task: &str, waits: bool) {
        if waits {
            self.0.lock().insert(task.to_owned(), Instant::now());
        } else {
            self.0.lock().remove(task);
        }
    }

    pub fn count(&self) -> usize {
        let mut tasks = self.0.lock();
        tasks.retain(|_, refused_at| refused_at.elapsed() < WAITING_FOR);
        tasks.len()
    }
}

impl Store {
    /// Returns the bounds of an admission, by the members' last reports.
    pub(crate) fn room(&self, work: Work) -> Room {
        let room = |it: &MemberReport| it.writable_bytes.saturating_add(it.loose_bytes);
        let peers = self.peers.all().into_iter();
        let rooms = peers.map(|it| (it.id, it.report.as_deref().map_or(u64::MAX, room)));
        let own = (self.raft.id(), room(&self.last_report.lock()));
        let rooms = rooms.chain([own]).collect();
        Room {
            limit: self.limit(),
            work,
            disks: room_of_majority(&self.peers.seats(), &rooms),
        }
    }

    /// Repeats an admission of these chunks until it succeeds, or nothing more can give way.
    pub(crate) async fn with_room(
        &self,
        asker: Asker<'_>,
        chunks: &[Chunk],
        admit: impl Fn(&mut Ledger, Room, Millis) -> Result<(), Full> + Sync,
    ) -> Result<(), StoreError> {
        let attempt = || {
            let room = self.room(asker.work());
            let outcome = admit(&mut self.shelf.ledger(), room, clock::now());
            if let Some(task) = asker.task {
                self.waiting.note(task, outcome.is_err());
            }
            outcome.err()
        };
        if attempt().is_none() {
            return Ok(());
        }
        Box::pin(self.clean(0)).await?;
        let (mut deadline, mut has_released) = (Instant::now() + WAIT, false);
        while let Some(full) = attempt() {
            // The other members report a few seconds later what a release has freed.
            let may_pass = full.is_contended || has_released && full.is_disk;
            if may_pass && Instant::now() < deadline {
                sleep(WAIT_STEP).await;
                continue;
            }
            if has_released || !Box::pin(self.release_for(asker, chunks, full)).await? {
                return Err(full.into());
            }
            has_released = true;
            deadline = Instant::now() + WAIT;
        }
        Ok(())
    }

    /// Releases just enough of the owner's old versions, and returns whether there were enough.
    async fn release_for(
        &self,
        asker: Asker<'_>,
        chunks: &[Chunk],
        full: Full,
    ) -> Result<bool, StoreError> {
        let trees = Box::pin(self.jobs.spare_trees(asker.owner.to_owned())).await;
        let mut trees = trees.ok_or_else(StoreError::not_leader)?;
        let keys = Vec::from_iter(trees.iter().map(|id| Key::of_tree(asker.owner, *id)));
        let room = self.room(asker.work());
        let count = (self.shelf.ledger()).count_to_release(&keys, chunks, full.more, room);
        let Some(count) = count else {
            return Ok(false);
        };
        trees.truncate(count);
        let released = Box::pin(self.jobs.release_trees(asker.owner.to_owned(), trees)).await;
        released.ok_or_else(StoreError::not_leader)?;
        // A sweep finds nothing to do until the ledger knows that the records are gone.
        Box::pin(self.current_registry()).await?;
        Box::pin(self.clean(0)).await?;
        Ok(true)
    }

    /// Brings the ledger up to date for admission. A master that was elected before it had caught
    /// up lacks manifests, and would count their trees as almost empty.
    pub(crate) async fn count_recorded(&self) -> Result<(), StoreError> {
        let term = self.raft.current_leadership().leading_term();
        self.refresh().await?;
        let mut counted = self.counted_term.lock().await;
        if *counted == term {
            return Ok(());
        }
        self.shelf.ledger().forget_promises();
        let unknown = self.shelf.ledger().unread_trees();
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
}
