//! Opens the buckets that the settings name and that this master remembers, and runs their tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use caprock_master_state::config::BucketCredentials;
use caprock_process::atomic_file::{self, Survives};
use caprock_store_core::bucket::{CURRENT, Catalog};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::client::{BucketError, Client, Identity};
use super::{Opened, moves, reason, watch, writer};
use crate::{Store, StoreError};

pub(super) const TICK: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(15);
/// The file in the data directory that lists the buckets on which this master may rely.
const MEMORY: &str = "store-buckets";

/// What the clients were made from.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Settings {
    pub url: Option<String>,
    pub credentials: Option<String>,
    epoch: u64,
}

impl Settings {
    pub fn credentials(&self) -> Option<BucketCredentials> {
        BucketCredentials::parse(self.credentials.as_deref()?).ok()
    }

    /// Returns whether only the keys differ, so that the objects are the same.
    pub fn has_place_of(&self, other: &Self) -> bool {
        let server = |it: &Self| it.credentials().map(|it| (it.endpoint, it.region));
        (&self.url, self.epoch, server(self)) == (&other.url, other.epoch, server(other))
    }
}

/// The pauses between attempts, which grow because each request is charged.
#[derive(Default)]
pub(super) struct Retries(u32);

impl Retries {
    pub async fn wait(&mut self) {
        self.0 = self.0.saturating_add(1);
        sleep(RETRY.saturating_mul(self.0).min(RETRY_MAX)).await;
    }
}

impl Store {
    pub(super) fn bucket_settings(&self) -> Settings {
        let config = self.published.config();
        let url = config.store.bucket.as_deref();
        Settings {
            url: url.map(|it| it.trim_end_matches('/').to_owned()),
            credentials: config.store.store_credentials.clone(),
            epoch: self.raft.epoch(),
        }
    }

    /// Creates a client. It blocks.
    pub(super) fn open_bucket(
        &self,
        url: &str,
        settings: &Settings,
    ) -> Result<Client, BucketError> {
        let absent = || BucketError::new(url, "the setting store-credentials is not set");
        let credentials = settings.credentials().ok_or_else(absent)?;
        let cluster_id = self.raft.cluster_id();
        let cluster_id =
            cluster_id.ok_or_else(|| BucketError::new(url, "no cluster exists yet"))?;
        let identity = Identity {
            cluster_id,
            epoch: settings.epoch,
            member: self.raft.id(),
        };
        Client::new(url, &credentials, identity)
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

    /// Creates the clients of the current bucket and the previous ones. It blocks.
    fn open_buckets(&self, settings: &Settings) -> Result<BTreeMap<usize, Client>, StoreError> {
        let mut urls = self.remembered_buckets()?;
        urls.extend(settings.url.clone());
        // This precedes the first move, so that no restart can forget where a chunk went.
        self.remember_buckets(&urls)?;
        let mut clients = BTreeMap::new();
        for (number, url) in (CURRENT + 1..).zip(&urls) {
            let is_current = Some(url) == settings.url.as_ref();
            let number = if is_current { CURRENT } else { number };
            clients.insert(number, self.open_bucket(url, settings)?);
        }
        Ok(clients)
    }

    /// Returns whether this master has a file or an object of every chunk.
    pub(super) fn has_all_chunks(&self) -> bool {
        let ledger = self.shelf.ledger();
        ledger.missing().is_empty() && ledger.unread_trees().is_empty()
    }

    async fn forget_previous(self: &Arc<Self>, settings: &Settings) -> Result<(), StoreError> {
        let (store, urls) = (Arc::clone(self), BTreeSet::from_iter(settings.url.clone()));
        tokio::task::spawn_blocking(move || store.remember_buckets(&urls)).await??;
        tracing::info!("this master no longer needs the previous bucket");
        Ok(())
    }
}

/// Runs until it is aborted.
pub(crate) async fn run(store: Arc<Store>) {
    let mut last = None;
    loop {
        // Before that, the settings may be older than the chunks.
        while store.raft.readiness().is_err() {
            sleep(TICK).await;
        }
        let Err(error) = Box::pin(follow_settings(&store, &mut last)).await else {
            continue;
        };
        let error = reason(&error);
        let before = store.buckets.lock().failure.replace(error.clone());
        if before.is_none() {
            tracing::warn!(error, "cannot use the bucket; still trying");
        }
        sleep(RETRY).await;
    }
}

/// Opens the buckets, and runs their tasks until the settings change or a move has ended.
async fn follow_settings(
    store: &Arc<Store>,
    last: &mut Option<(Settings, Arc<Opened>)>,
) -> Result<(), StoreError> {
    store.buckets.lock().follows_settings = false;
    let settings = store.bucket_settings();
    let (this, wanted) = (Arc::clone(store), settings.clone());
    let clients = match tokio::task::spawn_blocking(move || this.open_buckets(&wanted)).await? {
        Ok(clients) => clients,
        Err(error) => {
            // A master that has a file of every chunk needs no credentials any more.
            store.refresh().await?;
            let has_files = !store.shelf.ledger().has_remote() && store.has_all_chunks();
            if settings.url.is_some() || settings.credentials.is_some() || !has_files {
                return Err(error);
            }
            return store.forget_previous(&settings).await;
        }
    };
    let earlier = last.take().filter(|it| it.0.has_place_of(&settings));
    let opened = (!clients.is_empty()).then(|| open(store, &settings, clients, earlier));
    *last = opened.clone().map(|it| (settings.clone(), it));
    {
        let mut buckets = store.buckets.lock();
        buckets.opened.clone_from(&opened);
        buckets.follows_settings = true;
        buckets.failure = None;
    }
    let change = async {
        while store.bucket_settings() == settings {
            sleep(TICK).await;
        }
    };
    let Some(opened) = &opened else {
        change.await;
        return Ok(());
    };
    tokio::select! {
        () = change => Ok(()),
        () = Box::pin(watch::run(opened)) => Ok(()),
        () = Box::pin(writer::run(store, opened, &settings)) => Ok(()),
        () = Box::pin(moves::run(store, opened)) => {
            store.forget_previous(&settings).await?;
            opened.catalog().forget_previous();
            Ok(())
        }
    }
}

/// Keeps what is known about the same objects, so that new keys cost no listing.
fn open(
    store: &Store,
    settings: &Settings,
    clients: BTreeMap<usize, Client>,
    earlier: Option<(Settings, Arc<Opened>)>,
) -> Arc<Opened> {
    let earlier = earlier.map(|it| it.1);
    let earlier = earlier.filter(|it| it.catalog().buckets().eq(clients.keys().copied()));
    let (catalog, releasing) = if let Some(earlier) = earlier {
        earlier.catalog().abandon_writes();
        (Arc::clone(&earlier.catalog), Arc::clone(&earlier.releasing))
    } else {
        let catalog = Catalog::new(settings.epoch, clients.keys().copied());
        (Arc::new(Mutex::new(catalog)), Arc::default())
    };
    Arc::new(Opened {
        raft: store.raft.clone(),
        published: Arc::clone(&store.published),
        clients,
        catalog,
        releasing,
        findings: Mutex::default(),
        doubt: tokio::sync::Notify::new(),
        is_versioned: settings.credentials().is_some_and(|it| it.versioned),
    })
}
