//! Moves this master's chunks to where the settings want them, and deletes unused objects.
//!
//! All masters do the same, except that only the leader deletes. A master gives up a file only
//! after the server itself has confirmed the object, never because of an old listing.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_job_runner::quarantine;
use caprock_master_state::config::BucketCredentials;
use caprock_master_state::machine::Leading;
use caprock_process::atomic_file::{self, Survives};
use caprock_store_core::{Key, Needed, Place};
use futures::future::join_all;

use super::client::{BucketError, Client};
use super::{Bucket, Buckets};
use crate::{Store, StoreError};

const TICK: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_secs(2);
/// Without a change of the ledger, the chunks are compared and the bucket is probed this often.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const LIST_INTERVAL: Duration = Duration::from_secs(900);
const PARALLEL_MOVES: usize = 8;
/// The number of chunks that are read from the ledger under one lock.
const PAGE: usize = 4_096;
/// The file in the data directory that lists the buckets on which this master may rely.
const MEMORY: &str = "store-buckets";

/// What the clients were made from.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Settings {
    pub url: Option<String>,
    pub credentials: Option<String>,
}

impl Store {
    pub(super) fn bucket_settings(&self) -> Settings {
        let config = self.published.config();
        let url = config.store.bucket.as_deref();
        Settings {
            url: url.map(|it| it.trim_end_matches('/').to_owned()),
            credentials: config.store.store_credentials.clone(),
        }
    }

    /// Creates a client. It blocks.
    pub(super) fn open_bucket(
        &self,
        url: &str,
        credentials: Option<&str>,
    ) -> Result<Arc<Bucket>, BucketError> {
        let credentials = credentials.and_then(|it| BucketCredentials::parse(it).ok());
        let absent = || BucketError::new(url, "the setting store-credentials is not set");
        let credentials = credentials.ok_or_else(absent)?;
        let cluster_id = self.raft.cluster_id();
        let cluster_id =
            cluster_id.ok_or_else(|| BucketError::new(url, "no cluster exists yet"))?;
        Client::new(url, &credentials, &cluster_id, self.raft.epoch()).map(Bucket::new)
    }

    fn memory(&self) -> PathBuf {
        self.access.config.data_dir.join(MEMORY)
    }

    /// Returns the buckets that this master has used and not finished with. It blocks.
    pub(super) fn remembered_buckets(&self) -> io::Result<BTreeSet<String>> {
        match std::fs::read_to_string(self.memory()) {
            Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
            Err(error) => Err(error),
        }
    }

    fn remember_buckets(&self, urls: &BTreeSet<String>) -> io::Result<()> {
        if self.remembered_buckets()? == *urls {
            return Ok(());
        }
        let text = String::from_iter(urls.iter().flat_map(|url| [url.as_str(), "\n"]));
        atomic_file::replace_concurrently(&self.memory(), text.as_bytes(), Survives::PowerFailure)
    }
}

/// Runs until it is aborted.
pub(crate) async fn run(store: Arc<Store>) {
    let mut mover = Mover {
        store: Arc::clone(&store),
        settings: None,
        listed_at: None,
        probed_at: None,
        compared: None,
        doomed: BTreeSet::new(),
    };
    loop {
        // Before that, the settings may be older than the chunks.
        if store.raft.readiness().is_err() {
            tokio::time::sleep(TICK).await;
            continue;
        }
        let started = Instant::now();
        let failure = Box::pin(mover.round()).await.err().map(|it| it.to_string());
        let failure = failure.map(|it| it.trim_start_matches("cannot use the bucket ").to_owned());
        let before = std::mem::replace(&mut store.buckets.lock().failure, failure.clone());
        match (&failure, before) {
            (Some(error), None) => tracing::warn!(error, "cannot use the bucket; still trying"),
            (None, Some(_)) => tracing::info!("the bucket works again"),
            _ => {}
        }
        if failure.is_some() {
            (mover.probed_at, mover.compared) = (None, None);
        }
        // A round visits every chunk, so a large store that keeps changing needs longer pauses.
        let pause = (3 * started.elapsed()).clamp(TICK, IDLE_INTERVAL / 2);
        tokio::time::sleep(if failure.is_some() { RETRY } else { pause }).await;
    }
}

struct Mover {
    store: Arc<Store>,
    /// The settings and the epoch for which the clients were made.
    settings: Option<(Settings, u64)>,
    listed_at: Option<Instant>,
    probed_at: Option<Instant>,
    /// When the chunks were last compared, and the ledger's sums after that.
    compared: Option<(Instant, [u64; 4])>,
    /// The objects that were unused in the previous comparison.
    doomed: BTreeSet<Key>,
}

impl Mover {
    async fn round(&mut self) -> Result<(), StoreError> {
        self.follow_settings().await?;
        let buckets = self.store.buckets();
        if buckets.all().next().is_none() {
            self.store.buckets.lock().is_known = true;
            return Ok(());
        }
        self.store.refresh().await?;
        let is_due = |at: Option<Instant>, interval| at.is_none_or(|it| it.elapsed() >= interval);
        if let Some(current) = &buckets.current
            && is_due(self.probed_at, IDLE_INTERVAL)
        {
            // An operator may have emptied the bucket.
            if !current.client.has_probe().await? {
                self.listed_at = None;
            }
            self.probed_at = Some(Instant::now());
        }
        // A previous bucket that is gone must not keep the current one from being used.
        let mut outcome = Ok(());
        if is_due(self.listed_at, LIST_INTERVAL) {
            if let Some(current) = &buckets.current {
                current.list().await?;
                current.client.probe().await?;
            }
            for previous in &buckets.previous {
                outcome = outcome.and(previous.list().await);
            }
            self.listed_at = outcome.is_ok().then(Instant::now);
        }
        let (at, sums) = self.compared.unzip();
        let now = self.sums();
        if sums == Some(now) && !is_due(at, IDLE_INTERVAL) && self.doomed.is_empty() {
            return Ok(());
        }
        let is_settled = self.move_chunks(&buckets).await?;
        self.compared = Some((Instant::now(), now));
        let is_complete = self.is_complete();
        if !buckets.previous.is_empty() && is_settled && (outcome.is_ok() || is_complete) {
            let current = buckets.current.as_ref().map(|it| it.client.url.clone());
            self.compared = None;
            return self.forget_all_but(current).await;
        }
        outcome?;
        self.store.buckets.lock().is_known = true;
        match &buckets.current {
            Some(current) => self.delete_unused(current).await,
            None => Ok(()),
        }
    }

    fn sums(&self) -> [u64; 4] {
        let ledger = self.store.shelf.ledger();
        let counts = [ledger.missing().len(), ledger.tree_count()];
        let [missing, trees] = counts.map(|it| it as u64);
        [ledger.used(), ledger.stored_bytes(), missing, trees]
    }

    fn is_complete(&self) -> bool {
        let ledger = self.store.shelf.ledger();
        ledger.missing().is_empty() && ledger.unread_trees().is_empty()
    }

    async fn follow_settings(&mut self) -> Result<(), StoreError> {
        let wanted = (self.store.bucket_settings(), self.store.raft.epoch());
        if self.settings.as_ref() == Some(&wanted) {
            return Ok(());
        }
        self.store.buckets.lock().is_known = false;
        let (store, Settings { url, credentials }) = (Arc::clone(&self.store), wanted.0.clone());
        let opening = tokio::task::spawn_blocking(move || {
            let mut urls = store.remembered_buckets()?;
            urls.extend(url.clone());
            // This precedes the first move, so that no restart can forget where a chunk went.
            store.remember_buckets(&urls)?;
            let mut buckets = Buckets::default();
            for other in &urls {
                let bucket = store.open_bucket(other, credentials.as_deref());
                match bucket {
                    Ok(bucket) if Some(other) == url.as_ref() => buckets.current = Some(bucket),
                    Ok(bucket) => buckets.previous.push(bucket),
                    Err(error) => return Ok(Err(error)),
                }
            }
            io::Result::Ok(Ok(buckets))
        });
        let opened = match opening.await?? {
            Ok(opened) => opened,
            Err(error) => return self.without_clients(&wanted.0, error).await,
        };
        let mut buckets = self.store.buckets.lock();
        (buckets.current, buckets.previous) = (opened.current, opened.previous);
        self.settings = Some(wanted);
        (self.listed_at, self.probed_at, self.compared) = (None, None, None);
        self.doomed.clear();
        Ok(())
    }

    /// Reports that there are no credentials, unless this master has a file of every chunk and
    /// needs no bucket any more.
    async fn without_clients(
        &mut self,
        settings: &Settings,
        error: BucketError,
    ) -> Result<(), StoreError> {
        self.store.refresh().await?;
        let has_files = !self.store.shelf.ledger().has_remote() && self.is_complete();
        if settings.url.is_some() || !has_files {
            return Err(error.into());
        }
        self.store.buckets.lock().current = None;
        self.forget_all_but(None).await
    }

    /// Forgets all buckets but this one.
    async fn forget_all_but(&mut self, current: Option<String>) -> Result<(), StoreError> {
        let (store, urls) = (Arc::clone(&self.store), BTreeSet::from_iter(current));
        tokio::task::spawn_blocking(move || store.remember_buckets(&urls)).await??;
        tracing::info!("this master no longer needs the previous bucket");
        self.store.buckets.lock().previous.clear();
        Ok(())
    }

    /// Gives each chunk one attempt. Returns whether none is left in a previous bucket alone.
    async fn move_chunks(&self, buckets: &Buckets) -> Result<bool, StoreError> {
        let (mut work, mut last) = (Vec::new(), None::<Key>);
        loop {
            let page = self.store.shelf.ledger().needed_after(last.as_ref(), PAGE);
            let Some(end) = page.last() else {
                break;
            };
            last = Some(end.key.clone());
            for mut chunk in page {
                // Reads and reports must not wait until the chunk has had its turn.
                if chunk.place == Place::Nowhere
                    && let Some(object) = buckets.all().find_map(|it| it.listed(&chunk.key))
                    && (self.store.shelf.ledger()).adopt_remote(&chunk.key, object.size)
                {
                    chunk.place = Place::Bucket;
                }
                work.extend(is_misplaced(buckets, &chunk).then_some(chunk));
            }
            tokio::task::yield_now().await;
        }
        // Each master starts elsewhere, so that they rarely upload the same chunk.
        let start = work.len() * (self.store.raft.id() % 5) as usize / 5;
        work.rotate_left(start);
        let size = |chunks: &[Needed]| {
            let present = chunks.iter().filter(|it| it.place != Place::Nowhere);
            present.map(|it| u64::from(it.size)).sum::<u64>()
        };
        let mut left = size(&work);
        for batch in work.chunks(PARALLEL_MOVES) {
            self.store.buckets.lock().moving_bytes = left;
            if self.settings.as_ref().map(|it| &it.0) != Some(&self.store.bucket_settings()) {
                return Ok(false);
            }
            let mut moves = Vec::new();
            for chunk in batch {
                moves.push(Box::pin(self.move_chunk(buckets, chunk)));
            }
            let moved = join_all(moves).await;
            moved.into_iter().collect::<Result<(), StoreError>>()?;
            left -= size(batch);
        }
        self.store.buckets.lock().moving_bytes = 0;
        // A manifest that has just arrived names chunks that have not been looked for.
        let unread = self.store.shelf.ledger().unread_trees();
        let has_news = |it: &Needed| it.place != Place::Nowhere || it.is_manifest;
        let is_listed = |key: &Key| buckets.previous.iter().any(|it| it.listed(key).is_some());
        let is_pending = |it: &Needed| has_news(it) && is_listed(&it.key);
        Ok(!work.iter().any(is_pending) && !unread.iter().any(is_listed))
    }

    async fn move_chunk(&self, buckets: &Buckets, chunk: &Needed) -> Result<(), StoreError> {
        let (shelf, key) = (&self.store.shelf, &chunk.key);
        let needs_file = buckets.current.is_none() || chunk.is_manifest;
        let mut data = None;
        if needs_file && chunk.place != Place::File {
            data = self.download(buckets, key).await?;
            if let Some(data) = &data {
                // A write that fails would note the chunk as missing.
                let size = data.len() as u64;
                shelf.on_disk(move |it| it.check_space(size)).await?;
                shelf.put(key, data.clone()).await?;
            }
        }
        let Some(current) = &buckets.current else {
            return Ok(());
        };
        let mut size = current.size(key).await?;
        if size.is_none() || (size != Some(chunk.size) && chunk.place == Place::File) {
            let data = match (data, chunk.place) {
                (Some(data), _) => Some(data),
                (None, Place::File) => shelf.get(key).await?,
                (None, Place::Bucket) => self.download(buckets, key).await?,
                (None, Place::Nowhere) => None,
            };
            let Some(data) = data else {
                return Ok(());
            };
            size = Some(data.len() as u32);
            current.put(key, data).await?;
        }
        match size {
            Some(size) => shelf.release(key, size).await,
            None => Ok(()),
        }
    }

    async fn download(
        &self,
        buckets: &Buckets,
        key: &Key,
    ) -> Result<Option<bytes::Bytes>, StoreError> {
        let data = buckets.get(key).await?;
        if data.is_none() {
            self.store.shelf.ledger().forget_remote(key);
        }
        Ok(data)
    }

    /// Deletes the objects of this epoch that two comparisons in a row have found unused.
    ///
    /// A commit that needs such a chunk again waits until the deletion has finished, so no master
    /// gives up its file for an object that is about to go.
    async fn delete_unused(&mut self, bucket: &Bucket) -> Result<(), StoreError> {
        let earlier = std::mem::take(&mut self.doomed);
        if !self.store.raft.is_serving() {
            return Ok(());
        }
        let mut unused = Vec::from_iter(bucket.objects.lock().keys().cloned());
        unused.retain(|key| bucket.is_listed_as_own(key) && self.is_unused(key));
        let (due, new): (Vec<Key>, Vec<Key>) =
            unused.into_iter().partition(|key| earlier.contains(key));
        for batch in due.chunks(PARALLEL_MOVES) {
            if !self.may_delete().await {
                return Ok(());
            }
            let _deleting = bucket.deleting.lock().await;
            let mut deletions = Vec::new();
            for key in batch {
                if self.is_unused(key) {
                    bucket.note(key, None);
                    deletions.push(Box::pin(bucket.client.delete(key)));
                }
            }
            let deleted = join_all(deletions).await;
            deleted.into_iter().collect::<Result<(), BucketError>>()?;
        }
        self.doomed.extend(new);
        Ok(())
    }

    fn is_unused(&self, key: &Key) -> bool {
        self.store.shelf.ledger().is_unknown(key)
    }

    /// Returns whether this master leads, has every record, and no restore is held.
    async fn may_delete(&self) -> bool {
        let Ok(registry) = self.store.current_registry().await else {
            return false;
        };
        let settings = self.settings.as_ref().map(|it| &it.0);
        quarantine::list(&registry).is_empty()
            && settings == Some(&self.store.bucket_settings())
            && self.store.raft.is_serving()
    }
}

/// Returns whether a chunk may not be where it belongs.
fn is_misplaced(buckets: &Buckets, chunk: &Needed) -> bool {
    // A chunk that is not listed is left to the fetching, so that a lost one costs no requests.
    if chunk.place == Place::Nowhere {
        return buckets.lists(&chunk.key);
    }
    let Some(current) = &buckets.current else {
        return chunk.place == Place::Bucket;
    };
    let belongs = if chunk.is_manifest {
        Place::File
    } else {
        Place::Bucket
    };
    chunk.place != belongs || !current.is_listed_as_own(&chunk.key)
}
