//! The parts of a master's store, its view of the registry, and its reports.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use caprock_master_access::Access;
use caprock_master_driver::jobs::JobsHandle;
use caprock_master_state::config::StoreSize;
use caprock_master_state::machine::{Leading, RegistryStore};
use caprock_master_state::published::Published;
use caprock_proto::caprock::store::MemberReport;
use caprock_registry::{Feature, Limits, Registry};
use caprock_store_core::{changes, disk};
use parking_lot::Mutex;

use crate::StoreError;
use crate::admission::Waiting;
use crate::bucket::Buckets;
use crate::commit::Batches;
use crate::copies::Assessment;
use crate::directory::{self, DirectoryError};
use crate::peers::{Peers, name_of};
use crate::shelf::Shelf;
use crate::slots::Slots;

/// The maximum number of incomplete trees that a report names.
const LISTED_TREES_MAX: usize = 10_000;
/// The changes of this many log entries are read without a blocking thread.
const FEW_ENTRIES: u64 = 64;

/// One master's store of workspaces and results.
#[derive(Debug)]
pub struct Store {
    pub(crate) raft: RegistryStore,
    pub(crate) published: Arc<Published>,
    pub(crate) access: Arc<Access>,
    pub(crate) jobs: JobsHandle,
    pub(crate) shelf: Arc<Shelf>,
    pub(crate) peers: Peers,
    pub(crate) writes: Slots,
    pub(crate) reads: Slots,
    pub(crate) commits: Slots,
    pub(crate) archives: Slots,
    pub(crate) buckets: Mutex<Buckets>,
    pub(crate) assessment: Mutex<Assessment>,
    /// The registry whose records the ledger has. It is `None` until the files have been listed.
    followed: Arc<tokio::sync::Mutex<Option<Arc<Registry>>>>,
    pub(crate) last_report: Arc<Mutex<MemberReport>>,
    pub(crate) batches: Batches,
    pub(crate) waiting: Waiting,
    /// The lock of the directory, until [`Self::guard_directory`] takes it.
    pub(crate) lock: Mutex<Option<File>>,
    /// How often this master has tried to fetch everything, and had room for it.
    pub(crate) fetch_passes: AtomicU64,
    pub(crate) to_fetch: Mutex<Option<usize>>,
    /// The last term in which this master, as the leader, has counted all recorded trees.
    pub(crate) counted_term: tokio::sync::Mutex<Option<u64>>,
}

/// The state of the store, as one master last saw it.
#[derive(Clone, Debug)]
pub struct Report {
    pub limit: u64,
    /// What counts towards the limit.
    pub used: u64,
    pub own: MemberReport,
    /// The last report of each other member that has ever answered.
    pub members: BTreeMap<u64, MemberReport>,
}

impl Store {
    /// Opens the directory. Its files are listed later, so that a large store delays no election.
    ///
    /// # Errors
    /// Fails if the directory cannot be created, or belongs to another process or cluster.
    pub fn open(
        raft: RegistryStore,
        access: Arc<Access>,
        jobs: JobsHandle,
    ) -> anyhow::Result<Self> {
        let root = access.config.store_dir();
        Self::open_directory(raft, access, jobs).map_err(|error| directory::unusable(&root, error))
    }

    fn open_directory(
        raft: RegistryStore,
        access: Arc<Access>,
        jobs: JobsHandle,
    ) -> Result<Self, DirectoryError> {
        let shelf = Shelf::open(access.config.store_dir())?;
        let lock = directory::lock(shelf.files.root())?;
        let disk = shelf.files.disk()?;
        Ok(Self {
            peers: Peers::new(raft.clone(), access.tls.clone()),
            published: Arc::clone(&access.published),
            raft,
            access,
            jobs,
            shelf: Arc::new(shelf),
            writes: Slots::new(8, 6),
            reads: Slots::new(16, 12),
            commits: Slots::new(128, 96),
            archives: Slots::new(16, 2),
            buckets: Mutex::default(),
            assessment: Mutex::default(),
            followed: Arc::default(),
            counted_term: tokio::sync::Mutex::default(),
            batches: Batches::default(),
            waiting: Waiting::default(),
            lock: Mutex::new(Some(lock)),
            fetch_passes: AtomicU64::default(),
            to_fetch: Mutex::default(),
            last_report: Arc::new(Mutex::new(MemberReport {
                disk_bytes: disk.total_bytes,
                writable_bytes: disk.writable(),
                ..MemberReport::default()
            })),
        })
    }

    /// Returns the state of the store without waiting. Its reports are a few seconds old.
    pub fn report(&self) -> Report {
        let (limit, used) = (self.limit(), self.shelf.ledger().used());
        let peers = self.peers.all().into_iter();
        let members = peers
            .filter_map(|it| Some((it.id, Arc::unwrap_or_clone(it.report?))))
            .collect();
        let own = self.own_last_report();
        Report {
            limit,
            used,
            own,
            members,
        }
    }

    /// Returns a fresh report of each member that answers, including this one.
    pub async fn ask_members(&self) -> BTreeMap<u64, MemberReport> {
        Box::pin(self.gather_reports(false)).await
    }

    /// With `confirm`, each member first checks that its files exist.
    pub(crate) async fn gather_reports(&self, confirm: bool) -> BTreeMap<u64, MemberReport> {
        let others = Box::pin(self.peers.poll(confirm));
        let (own, mut reports) = tokio::join!(self.own_report(confirm), others);
        match own {
            Ok(own) => drop(reports.insert(self.raft.id(), own)),
            Err(error) => tracing::debug!(%error, "cannot report on this master's store"),
        }
        reports
    }

    pub(crate) fn own_last_report(&self) -> MemberReport {
        self.last_report.lock().clone()
    }

    pub(crate) async fn own_report(&self, confirm: bool) -> Result<MemberReport, StoreError> {
        let (buckets, registry) = (self.buckets(), self.refresh().await?);
        let last_report = Arc::clone(&self.last_report);
        let report = self.shelf.on_disk(move |shelf| {
            if confirm {
                shelf.confirm_all(false)?;
            }
            let disk = shelf.files.disk()?;
            // After a start, a tree counts as incomplete until its manifest has been read. With
            // many trees that takes long, and the leader must not conclude that they are lost.
            let is_reading = shelf.has_unread_manifests();
            // An older report must not replace a newer one.
            let _turn = shelf.reporting.lock();
            let mut incomplete = shelf.ledger().incomplete_trees();
            if incomplete.len() > LISTED_TREES_MAX {
                Self::sort_lost_last(&registry, &mut incomplete);
            }
            let deletion_failure = shelf.deletion_failure().unwrap_or_default();
            let ledger = shelf.ledger();
            let report = MemberReport {
                deletion_failure,
                loose_bytes: ledger.loose_bytes(),
                disk_bytes: disk.total_bytes,
                writable_bytes: disk.writable(),
                stored_bytes: ledger.stored_bytes(),
                incomplete: (incomplete.iter().take(LISTED_TREES_MAX).map(name_of)).collect(),
                incomplete_trees: incomplete.len() as u64,
                missing_chunks: ledger.missing().len() as u64,
                damaged_chunks: shelf.damaged(),
                applied_index: registry.applied(),
                knows_buckets: buckets.is_searched() && !is_reading,
                moving_bytes: buckets.left_to_move(),
                bucket: Some(buckets.report()),
                bucket_failure: buckets.failure.unwrap_or_default(),
            };
            drop(ledger);
            last_report.lock().clone_from(&report);
            Ok(report)
        });
        report.await
    }

    /// Returns the limit of the cluster.
    pub(crate) fn limit(&self) -> u64 {
        if let StoreSize::Bytes(bytes) = self.published.config().store.max_store_size {
            return bytes;
        }
        if self.published.config().store.bucket.is_some() {
            return disk::BUCKET_LIMIT;
        }
        let disk_of = |it: &MemberReport| (it.disk_bytes, it.stored_bytes + it.writable_bytes);
        let own = disk_of(&self.last_report.lock());
        let reports = self.peers.all().into_iter().filter_map(|it| it.report);
        disk::default_limit(&Vec::from_iter(reports.map(|it| disk_of(&it)).chain([own])))
    }

    /// Checks that the cluster can record trees.
    ///
    /// # Errors
    /// Fails without a job runner.
    pub fn check_enabled(&self) -> Result<(), StoreError> {
        if !self.published.config().job_runner {
            let text = "the cluster stores no files, because its setting job-runner is false";
            return Err(StoreError::Disabled(text.into()));
        }
        Ok(())
    }

    /// Returns a registry that has all entries that were committed before this call, and brings the
    /// ledger up to date with it.
    pub(crate) async fn current_registry(&self) -> Result<Arc<Registry>, StoreError> {
        let confirmed = if self.raft.leads() {
            self.raft.ensure_linearizable().await
        } else {
            self.raft.ensure_current().await
        };
        if confirmed.is_err() {
            return Err(StoreError::not_leader());
        }
        self.refresh().await
    }

    /// Brings the ledger up to date with the published registry, and returns that registry.
    pub(crate) async fn refresh(&self) -> Result<Arc<Registry>, StoreError> {
        let mut followed = Arc::clone(&self.followed).lock_owned().await;
        let registry = self.published.registry_to_keep();
        if (*followed)
            .as_ref()
            .is_some_and(|it| Arc::ptr_eq(it, &registry))
        {
            return Ok(registry);
        }
        let is_near = |it: &Arc<Registry>| registry.applied().abs_diff(it.applied()) <= FEW_ENTRIES;
        if let Some(earlier) = followed.take_if(|it| is_near(it)) {
            follow(&self.shelf, &earlier, &registry);
            *followed = Some(Arc::clone(&registry));
            return Ok(registry);
        }
        let user = self.as_user().ok_or_else(StoreError::not_leader)?;
        let refreshed = self.shelf.on_disk(move |shelf| {
            let earlier = if let Some(earlier) = Option::clone(&followed) {
                earlier
            } else {
                // No file is written or deleted before this.
                let claimed = directory::claim(shelf.files.root(), &user);
                let text = |error| format!("a master cannot use its store directory: {error}");
                claimed.map_err(|error| StoreError::Unavailable(text(error)))?;
                shelf.adopt()?;
                Arc::new(Registry::new(Limits::default()))
            };
            follow(shelf, &earlier, &registry);
            *followed = Some(Arc::clone(&registry));
            Ok(registry)
        });
        refreshed.await
    }
}

/// Passes the changes between two registries on to the shelf.
fn follow(shelf: &Shelf, earlier: &Registry, now: &Registry) {
    (shelf.files).set_writes_packs(Feature::StorePacks.is_in(now.revision()));
    for (tree, is_recorded) in changes(earlier, now) {
        shelf.ledger().set_recorded(&tree, is_recorded);
    }
}
