//! The background tasks of every member, including spares: they fetch what the registry records,
//! delete what it does not, check the files, and collect the reports of the other members.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_job_runner::quarantine;
use caprock_master_state::chores::restarting;
use caprock_model::DurationMs;
use caprock_process::clock;
use caprock_store_core::Key;
use futures::{StreamExt, stream};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{Store, StoreError, bucket, copies};

const TICK: Duration = Duration::from_millis(500);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a failure, such as a chunk that no member has.
const RETRY: Duration = Duration::from_secs(3);
/// What each absent chunk adds to the pause before all of them are asked for again.
const ABSENT_PAUSE: Duration = Duration::from_millis(10);
const ABSENT_PAUSE_MAX: Duration = Duration::from_secs(60);
const PARALLEL_FETCHES: usize = 4;
/// All files are read after a start and then daily, at about 5 MB per second. Otherwise damage
/// would be found only when the last good copy is needed.
const CHECK_PAUSE: Duration = Duration::from_millis(200);
const CHECK_INTERVAL: Duration = Duration::from_secs(86_400);

/// Starts the tasks.
pub fn start(chores: &mut JoinSet<()>, store: &Arc<Store>) {
    chores.spawn(restarting("fetching of chunks", store, catch_up));
    chores.spawn(restarting("deletion of chunks", store, collect_garbage));
    chores.spawn(restarting("check of chunks", store, check_files));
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
    if !missing.is_empty() && store.shelf.disk().await?.writable() == 0 {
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

async fn collect_garbage(store: Arc<Store>) {
    loop {
        sleep(TICK).await;
        if let Err(error) = Box::pin(sweep(&store)).await {
            tracing::debug!(%error, "cannot delete unused chunks now");
            sleep(RETRY).await;
        }
    }
}

async fn sweep(store: &Store) -> Result<(), StoreError> {
    let retention = DurationMs(store.published.config().store.store_retention_ms as i64);
    let as_of = clock::now();
    let is_needed = (store.shelf).on_disk(move |it| Ok(it.ledger().needs_sweep(as_of, retention)));
    if !is_needed.await? {
        return Ok(());
    }
    let registry = store.current_registry().await?;
    let swept = store.shelf.on_disk(move |shelf| {
        // After a restore, the operator may still choose a snapshot that records more trees.
        if quarantine::list(&registry).is_empty() {
            shelf.sweep(as_of, retention)?;
        }
        Ok(())
    });
    swept.await
}

async fn check_files(store: Arc<Store>) {
    while store.refresh().await.is_err() {
        sleep(RETRY).await;
    }
    let mut last: Option<Key> = None;
    loop {
        let next = store.shelf.ledger().stored_after(last.as_ref());
        last = next;
        let Some(key) = &last else {
            sleep(CHECK_INTERVAL).await;
            continue;
        };
        if let Err(error) = store.shelf.get(key).await {
            tracing::warn!(%error, digest = %key.digest, "cannot check a chunk");
        }
        sleep(CHECK_PAUSE).await;
    }
}

async fn collect_reports(store: Arc<Store>) {
    loop {
        Box::pin(store.ask_members()).await;
        sleep(REPORT_INTERVAL).await;
    }
}
