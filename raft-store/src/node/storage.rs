//! What a running member sees of its data directory. The engine owns the log itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::disk::db::Db;
use crate::log::{LogStore, LogView, Syncs};
use crate::snapshot::SnapshotStore;

pub(crate) struct Storage {
    pub(crate) log: LogView,
    /// The latencies of log syncs.
    pub(crate) syncs: Syncs,
    /// Whether this member stopped because its disk is full.
    disk_full: Arc<AtomicBool>,
    snapshots: Arc<Mutex<Option<Arc<SnapshotStore>>>>,
    closed: watch::Receiver<()>,
}

impl Storage {
    pub(crate) fn new(
        db: &Db,
        closed: watch::Receiver<()>,
        log: &LogStore,
        snapshots: Arc<SnapshotStore>,
    ) -> Self {
        Self {
            log: log.view(),
            syncs: log.syncs(),
            disk_full: db.disk_full(),
            snapshots: Arc::new(Mutex::new(Some(snapshots))),
            closed,
        }
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk_full.load(Ordering::Acquire)
    }

    pub(crate) fn note_disk_full(&self) {
        self.disk_full.store(true, Ordering::Release);
    }

    /// Returns the snapshot store, or `None` once the store is closed.
    pub(crate) fn snapshots(&self) -> Option<Arc<SnapshotStore>> {
        self.snapshots.lock().clone()
    }

    /// Returns the slot behind `snapshots`, for the member-to-member service.
    pub(crate) fn snapshot_slot(&self) -> Arc<Mutex<Option<Arc<SnapshotStore>>>> {
        self.snapshots.clone()
    }

    /// Drops the snapshot store, which would keep the database open.
    pub(crate) fn release_snapshots(&self) {
        self.snapshots.lock().take();
    }

    /// Waits until the database is closed.
    pub(crate) async fn closed(&self) {
        // This returns an error once the sender, which the database owns, is dropped.
        let _dropped = self.closed.clone().changed().await;
    }
}
