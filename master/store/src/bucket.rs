//! An S3 bucket as a second tier behind the masters' disks. `caprock_store_core::bucket` decides.
//!
//! ```text
//!   upload ──► files on a majority ──► recorded ──► the leader writes objects ──► the files go
//! ```
//!
//! Uploads and commits thus continue while the bucket is down, and nothing in the quorum waits for
//! it. Each master also remembers the buckets that it has used before. It reads from them until
//! everything is in the current bucket or back on its disk, and never deletes from them.
//!
//! Reading order: this file (the state), `reads` (also commits), `locate`, `mover` (which follows
//! the settings), and its tasks `moves`, `writer` and `watch`. `client` and `transport` send the
//! requests, and `change` checks a new value of the settings.

mod change;
mod client;
mod locate;
pub(crate) mod mover;
mod moves;
mod reads;
mod transport;
mod watch;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use caprock_master_state::machine::{Leading, RegistryStore};
use caprock_master_state::published::Published;
use caprock_process::clock;
use caprock_proto::caprock::store::BucketReport;
use caprock_registry::Feature;
use caprock_store_core::Key;
use caprock_store_core::bucket::{CURRENT, Catalog, Flaw, Object, Role};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::peers::name_of;
use crate::{Store, StoreError};
use client::{BucketError, Client};

/// The number of small requests that are sent concurrently.
const PARALLEL_CHECKS: usize = 32;
/// The number of chunks that are transferred concurrently.
const PARALLEL_TRANSFERS: usize = 8;
/// The number of chunks that are handled under one lock, or in one call to the leader.
const PAGE: usize = 4_096;

/// What may fail, in the order in which failures are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Chore {
    Probe,
    Listing,
    Writing,
    Moving,
}

/// What the tasks have found out.
#[derive(Default)]
struct Findings {
    failures: BTreeMap<Chore, String>,
    /// Whether the ledger has been compared with complete listings.
    is_compared: bool,
    moving_bytes: u64,
    unreadable_chunks: u64,
    unreadable_reason: String,
    /// Some of those chunks, for the other members to try.
    unreadable_sample: Vec<Key>,
    /// The last failure of a read that may not concern its object.
    read_failure: Option<String>,
    deletion_failure: Option<String>,
    /// Why the leader could not delete its probe.
    probe_deletion_failure: Option<String>,
}

/// The buckets of one value of the settings.
struct Opened {
    raft: RegistryStore,
    published: Arc<Published>,
    /// By the number that the catalog uses.
    clients: BTreeMap<usize, Client>,
    /// It is locked after the ledger.
    catalog: Arc<Mutex<Catalog>>,
    /// Locked from the decision to give up a file until the ledger shows it.
    releasing: Arc<tokio::sync::Mutex<()>>,
    findings: Mutex<Findings>,
    /// Asks for a probe, because a request has failed.
    doubt: Notify,
    /// Whether the operator has accepted that the bucket keeps versions.
    is_versioned: bool,
}

impl Opened {
    /// Returns the catalog, which then knows this master's role.
    fn catalog(&self) -> MutexGuard<'_, Catalog> {
        let mut catalog = self.catalog.lock();
        let role = Role {
            term: self.raft.current_leadership().leading_term(),
            has_stamps: Feature::StampedObjects.is_in(self.published.registry().revision()),
        };
        catalog.follow(role, clock::now());
        catalog
    }

    fn current(&self) -> Option<&Client> {
        self.clients.get(&CURRENT)
    }

    /// Returns why the current bucket does not answer.
    fn outage(&self) -> Option<String> {
        self.findings.lock().failures.get(&Chore::Probe).cloned()
    }

    fn set_failure(&self, chore: Chore, failure: Option<String>) {
        let failures = &mut self.findings.lock().failures;
        let had_failed = !failures.is_empty();
        match failure {
            Some(error) => {
                if !had_failed {
                    tracing::warn!(error, "cannot use the bucket; still trying");
                }
                failures.insert(chore, error);
            }
            None => {
                if failures.remove(&chore).is_some() && failures.is_empty() {
                    tracing::info!("the bucket works again");
                }
            }
        }
    }

    /// Notes the outcome of a read.
    fn note_read(&self, key: &Key, object: Object, failure: Option<&BucketError>) {
        let flaw = failure.map(|it| it.flaw);
        self.catalog().set_flaw(key, object, flaw);
        if flaw == Some(Flaw::Unreachable) {
            self.findings.lock().read_failure = failure.map(ToString::to_string);
            self.doubt.notify_one();
        }
    }

    /// Checks that an object can be read, without its content.
    async fn check(&self, key: &Key, object: Object) -> Result<(), BucketError> {
        let checked = Box::pin(self.clients[&object.bucket].check(key, object)).await;
        self.note_read(key, object, checked.as_ref().err());
        checked
    }

    /// Reads a chunk from the first object that works. One that fails does not hide the others.
    async fn get(&self, key: &Key) -> Result<Option<Bytes>, BucketError> {
        let (known, guess) = {
            let catalog = self.catalog();
            (catalog.candidates(key), catalog.guess(key))
        };
        let mut outcome = Ok(None);
        for object in known.into_iter().chain(guess) {
            let read = Box::pin(self.clients[&object.bucket].get(key, object)).await;
            match read {
                Ok(data) => {
                    let size = data.len() as u32;
                    self.catalog().note(key, Object { size, ..object });
                    self.note_read(key, object, None);
                    return Ok(Some(data));
                }
                Err(error) => {
                    self.note_read(key, object, Some(&error));
                    if !error.flaw.is_final() {
                        outcome = Err(error);
                    }
                }
            }
        }
        outcome
    }
}

/// The buckets that this master uses.
#[derive(Clone, Default)]
pub(crate) struct Buckets {
    opened: Option<Arc<Opened>>,
    /// Whether `opened` is what the settings ask for.
    follows_settings: bool,
    /// Whether chunks are arriving from a backup.
    pub is_importing: bool,
    /// Why they cannot be opened. In the copy from [`Store::buckets`], it is any failure.
    pub failure: Option<String>,
}

impl std::fmt::Debug for Buckets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Buckets").finish_non_exhaustive()
    }
}

impl Buckets {
    fn has_previous(&self) -> bool {
        (self.opened.as_ref()).is_some_and(|it| it.clients.keys().any(|it| *it != CURRENT))
    }

    /// Returns what is left to move. It is never 0 while a previous bucket is in use, because an
    /// operator would then empty that bucket.
    pub fn left_to_move(&self) -> u64 {
        let opened = self.opened.as_ref();
        let moving_bytes = opened.map_or(0, |it| it.findings.lock().moving_bytes);
        moving_bytes.max(u64::from(self.has_previous()))
    }

    /// Returns whether a move is under way, or has yet to begin because the setting is new.
    pub fn is_changing_to(&self, url: Option<&str>) -> bool {
        let current = self.opened.as_ref().and_then(|it| it.current());
        let current = current.map(|it| it.url.as_str());
        self.has_previous() || current != url.map(|it| it.trim_end_matches('/'))
    }

    /// Returns whether a bucket may be able to supply this chunk.
    pub fn lists(&self, key: &Key) -> bool {
        (self.opened.as_ref()).is_some_and(|it| it.catalog.lock().may_have(key))
    }

    /// Returns whether this master has looked everywhere outside the quorum.
    pub fn is_searched(&self) -> bool {
        let is_searched = |it: &Arc<Opened>| {
            let is_compared = it.findings.lock().is_compared;
            is_compared && it.catalog().is_listed()
        };
        self.follows_settings && !self.is_importing && self.opened.as_ref().is_none_or(is_searched)
    }

    /// Returns what is wrong with single objects, or with the bucket's configuration.
    pub fn report(&self) -> BucketReport {
        let Some(opened) = &self.opened else {
            return BucketReport::default();
        };
        let (condemned, leads) = {
            let catalog = opened.catalog();
            (catalog.condemned(), catalog.role().term.is_some())
        };
        let findings = opened.findings.lock();
        let mut report = BucketReport {
            unreadable_chunks: findings.unreadable_chunks,
            unreadable_reason: findings.unreadable_reason.clone(),
            unreadable_sample: findings.unreadable_sample.iter().map(name_of).collect(),
            ..BucketReport::default()
        };
        // A follower writes and deletes nothing, so it would never see that a problem has ended.
        if leads && let Some(client) = opened.current() {
            let of_chunks = findings.deletion_failure.as_ref().filter(|_| condemned > 0);
            let failure = of_chunks.or(findings.probe_deletion_failure.as_ref());
            report.deletion_failure = failure.cloned().unwrap_or_default();
            report.undeleted_chunks = condemned as u64;
            report.keeps_versions =
                client.observed.keeps_versions.load(Relaxed) && !opened.is_versioned;
            report.expires_objects = client.observed.expires_objects.load(Relaxed);
        }
        report
    }

    /// Fails unless the absence of a chunk can be trusted.
    fn check_known(&self) -> Result<(), StoreError> {
        match &self.failure {
            Some(failure) => Err(unusable(failure)),
            None if self.is_searched() => Ok(()),
            None => Err(StoreError::Unavailable(
                "this master is still opening its store: try again".to_owned(),
            )),
        }
    }
}

const UNUSABLE: &str = "cannot use the bucket ";

fn unusable(reason: &str) -> StoreError {
    StoreError::Unavailable(format!("{UNUSABLE}{reason}"))
}

/// Returns the text of a task's failure for the status, which has its own introduction.
fn reason(error: &StoreError) -> String {
    error.to_string().trim_start_matches(UNUSABLE).to_owned()
}

impl From<BucketError> for StoreError {
    fn from(error: BucketError) -> Self {
        unusable(&error.to_string())
    }
}

impl Store {
    pub(crate) fn buckets(&self) -> Buckets {
        let mut buckets = self.buckets.lock().clone();
        if buckets.failure.is_none()
            && let Some(opened) = &buckets.opened
        {
            buckets.failure = opened.findings.lock().failures.values().next().cloned();
        }
        buckets
    }
}
