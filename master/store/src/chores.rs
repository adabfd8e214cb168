//! The background tasks of every member, including spares: they fetch what the registry records
//! and collect the reports of the other members. Those of `upkeep` delete and check the files.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use caprock_master_state::chores::restarting;
use caprock_store_core::Key;
use futures::{StreamExt, stream};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{Store, StoreError, bucket, copies, newcomer, upkeep};

pub(crate) const TICK: Duration = Duration::from_millis(500);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a failure, such as a chunk that no member has.
pub(crate) const RETRY: Duration = Duration::from_secs(3);
/// What each absent chunk adds to the pause before all of them are asked for again.
const ABSENT_PAUSE: Duration = Duration::from_millis(10);
const ABSENT_PAUSE_MAX: Duration = Duration::from_secs(60);
const PARALLEL_FETCHES: usize = 4;

/// Starts the tasks.
pub fn start(chores: &mut JoinSet<()>, store: &Arc<Store>) {
    chores.spawn(restarting("fetching of chunks", store, catch_up));
    chores.spawn(restarting(
        "deletion of chunks",
        store,
        upkeep::collect_garbage,
    ));
    chores.spawn(restarting("check of chunks", store, upkeep::check_files));
    chores.spawn(restarting("survey of chunks", store, upkeep::survey_files));
    chores.spawn(restarting("earlier trees", store, newcomer::run));
    chores.spawn(restarting("reports of stores", store, collect_reports));
    chores.spawn(restarting("bucket", store, bucket::mover::run));
    chores.spawn(restarting("copies of trees", store, copies::run));
    copies::guard_removals(store);
}

/// The chunks that no member had. They are asked for less often the more there are, so that the
/// results that a restore has lost do not keep all masters busy.
struct Absent {
    keys: BTreeSet<Key>,
    since: Instant,
}

impl Absent {
    fn expire(&mut self) {
        let pause = ABSENT_PAUSE.saturating_mul(self.keys.len() as u32);
        if self.since.elapsed() >= pause.clamp(RETRY, ABSENT_PAUSE_MAX) {
            self.keys.clear();
        }
    }

    fn add(&mut self, key: Key) {
        self.keys.insert(key);
        self.since = Instant::now();
    }
}

async fn catch_up(store: Arc<Store>) {
    while store.raft.cluster_id().is_none() {
        sleep(TICK).await;
    }
    let mut has_warned = false;
    let mut absent = Absent {
        keys: BTreeSet::new(),
        since: Instant::now(),
    };
    loop {
        store.shelf.set_log_sync(store.raft.fsync_p99());
        absent.expire();
        let fetched = Box::pin(fetch_missing(&store, &mut absent)).await;
        if let Err(error) = &fetched
            && !has_warned
        {
            tracing::warn!(%error, "cannot fetch some workspaces or results; still trying");
        }
        if !matches!(fetched, Err(StoreError::Full(_))) {
            store.fetch_passes.fetch_add(1, Relaxed);
        }
        has_warned = fetched.is_err() || !absent.keys.is_empty();
        sleep(if fetched.is_err() { RETRY } else { TICK }).await;
    }
}

/// Tries each missing chunk once, so that a lost one holds up no other.
async fn fetch_missing(store: &Arc<Store>, absent: &mut Absent) -> Result<(), StoreError> {
    store.refresh().await?;
    let mut unread = store.shelf.ledger().unread_trees();
    // An import may have put a manifest back.
    unread.retain(|tree| !absent.keys.contains(tree) || store.shelf.ledger().has_file(tree));
    let manifests = for_each(store, unread, read_manifest, absent).await;
    let missing = Vec::from_iter(
        store
            .shelf
            .ledger()
            .missing()
            .difference(&absent.keys)
            .cloned(),
    );
    let is_full = !missing.is_empty() && store.shelf.disk().await?.writable() == 0;
    if is_full && !Box::pin(store.make_room(0)).await {
        return Err(StoreError::disk_full());
    }
    manifests.and(for_each(store, missing, fetch_chunk, absent).await)
}

/// Runs a step for all keys, and returns the first error.
async fn for_each<F>(
    store: &Arc<Store>,
    keys: Vec<Key>,
    step: fn(Arc<Store>, Key) -> F,
    absent: &mut Absent,
) -> Result<(), StoreError>
where
    F: Future<Output = Result<(), StoreError>> + Send + 'static,
{
    let store = Arc::clone(store);
    let steps = stream::iter(keys).map(move |key: Key| {
        let running = step(Arc::clone(&store), key.clone());
        async move { (key, running.await) }
    });
    let (mut steps, mut outcome) = (steps.buffer_unordered(PARALLEL_FETCHES).boxed(), Ok(()));
    while let Some((key, done)) = steps.next().await {
        if matches!(done, Err(StoreError::Gone(_))) {
            absent.add(key);
        }
        outcome = outcome.and(done);
    }
    outcome
}

async fn read_manifest(store: Arc<Store>, tree: Key) -> Result<(), StoreError> {
    store.load_manifest(&tree).await
}

async fn fetch_chunk(store: Arc<Store>, key: Key) -> Result<(), StoreError> {
    store.shelf.set_log_sync(store.raft.fsync_p99());
    if !store.shelf.ledger().missing().contains(&key) {
        return Ok(());
    }
    store.obtain(&key, None).await
}

async fn collect_reports(store: Arc<Store>) {
    loop {
        Box::pin(store.ask_members()).await;
        sleep(REPORT_INTERVAL).await;
    }
}
