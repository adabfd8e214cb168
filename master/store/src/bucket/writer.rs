//! The leader's task, which writes and deletes objects. It never does both at once, because names
//! without a stamp are used again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use caprock_job_runner::quarantine;
use caprock_process::clock;
use caprock_registry::Registry;
use caprock_store_core::bucket::{Pace, Write};
use futures::future::join_all;
use tokio::time::sleep;

use super::client::{BucketError, Client};
use super::mover::{Retries, Settings, TICK};
use super::{Chore, Opened, PARALLEL_TRANSFERS};
use crate::{Store, StoreError};

/// The pause after deletions that have all failed.
const DELETION_RETRY: Duration = Duration::from_secs(15);
/// A failure to write is forgotten if nothing has been wanted for this long.
const FAILURE_EXPIRY: Duration = Duration::from_secs(30);

/// Counts the writes of this process, whatever the settings.
static SERIAL: AtomicU64 = AtomicU64::new(1);

impl Store {
    /// Checks with a quorum that this master still leads this term, and returns a registry that has
    /// every record.
    pub(super) async fn confirm_term(
        &self,
        opened: &Opened,
        term: u64,
    ) -> Result<Arc<Registry>, StoreError> {
        let registry = Box::pin(self.current_registry()).await?;
        let leads = opened.catalog().role().term == Some(term);
        leads.then_some(registry).ok_or_else(StoreError::not_leader)
    }
}

/// Runs until it is dropped.
pub(super) async fn run(store: &Store, opened: &Opened, settings: &Settings) {
    let Some(client) = opened.current() else {
        return std::future::pending().await;
    };
    let (mut pace, mut retries) = (Pace::default(), Retries::default());
    let (mut wrote_at, mut deletes_from) = (Instant::now(), Instant::now());
    loop {
        if opened.outage().is_some() {
            sleep(TICK).await;
            continue;
        }
        let serial = || SERIAL.fetch_add(1, Relaxed);
        let writes = opened.catalog().take_writes(pace.writes(), serial);
        let mut is_busy = !writes.is_empty();
        if is_busy {
            let (started, mut running) = (clock::now(), Vec::new());
            for write in &writes {
                running.push(Box::pin(self::write(store, opened, client, write)));
            }
            let failure = join_all(running).await.into_iter().find_map(Result::err);
            pace.note(writes.len(), clock::now().since(started));
            wrote_at = Instant::now();
            opened.set_failure(Chore::Writing, failure.as_ref().map(ToString::to_string));
            if failure.is_some() {
                opened.doubt.notify_one();
                retries.wait().await;
            } else {
                retries = Retries::default();
            }
        } else if wrote_at.elapsed() >= FAILURE_EXPIRY {
            opened.set_failure(Chore::Writing, None);
        }
        if Instant::now() >= deletes_from {
            match Box::pin(delete(store, opened, client, settings)).await {
                Ok(has_deleted) => is_busy |= has_deleted,
                Err(_) => deletes_from = Instant::now() + DELETION_RETRY,
            }
        }
        if !is_busy {
            sleep(TICK).await;
        }
    }
}

async fn write(
    store: &Store,
    opened: &Opened,
    client: &Client,
    write: &Write,
) -> Result<(), BucketError> {
    let written = match Box::pin(store.read(&write.key)).await {
        Ok(data) => {
            let size = data.len() as u32;
            let written = client.put(&write.key, write.object, data).await;
            written.map(|()| Some(size))
        }
        // The status shows a chunk that cannot be read, and a master that has it asks again.
        Err(error) => {
            let digest = write.key.digest;
            tracing::debug!(%error, %digest, "cannot read a chunk for the bucket");
            Ok(None)
        }
    };
    let size = written.as_ref().ok().copied().flatten();
    opened.catalog().end_write(write, size);
    written.map(drop)
}

/// Deletes some condemned objects, and returns whether it did. Fails if the server kept them all.
async fn delete(
    store: &Store,
    opened: &Opened,
    client: &Client,
    settings: &Settings,
) -> Result<bool, BucketError> {
    let (term, due) = {
        let (ledger, mut catalog) = (store.shelf.ledger(), opened.catalog());
        let due = catalog.next_deletions(&ledger, PARALLEL_TRANSFERS);
        (catalog.role().term, due)
    };
    let Some(term) = term.filter(|_| !due.is_empty()) else {
        opened.findings.lock().deletion_failure = None;
        return Ok(false);
    };
    // After a restore, the operator may still choose a snapshot that records more trees.
    let confirmed = store.confirm_term(opened, term).await;
    let is_allowed = confirmed.is_ok_and(|registry| quarantine::list(&registry).is_empty());
    if !is_allowed || store.bucket_settings() != *settings {
        return Ok(false);
    }
    let mut running = Vec::new();
    for (key, object) in &due {
        running.push(Box::pin(client.delete(key, *object)));
    }
    let (mut has_deleted, mut failure) = (false, None);
    for ((key, object), outcome) in due.iter().zip(join_all(running).await) {
        match outcome {
            Ok(()) => {
                opened.catalog().deleted(key, *object);
                has_deleted = true;
            }
            Err(error) => failure = Some(error),
        }
    }
    let Some(error) = failure else {
        return Ok(true);
    };
    let before = (opened.findings.lock().deletion_failure).replace(error.to_string());
    if before.is_none() {
        tracing::warn!(%error, "cannot delete unused objects; still trying");
    }
    has_deleted.then_some(true).ok_or(error)
}
