//! The results of scheduled snapshots, for the metrics and the verdict.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use caprock_master_state::config::MasterConfig;
use caprock_process::clock;
use caprock_process::metrics::Values;
use caprock_proto::caprock::admin::BackupStatus;
use parking_lot::Mutex;

/// What this master's schedule is, and what it has achieved.
#[derive(Debug, Default)]
pub struct Backups {
    /// 0 if this master writes no snapshots.
    interval_ms: AtomicI64,
    has_command: AtomicBool,
    /// When one of these two has changed.
    since_ms: AtomicI64,
    pub(super) last_written_secs: AtomicI64,
    pub(super) last_copied_secs: AtomicI64,
    pub(super) failures: AtomicU64,
    pub(super) lacks_workspaces: AtomicBool,
    /// The files of workspaces that each command has copied. Several snapshots share one, and a new
    /// command may have a new destination.
    pub(super) copied_workspaces: Mutex<BTreeSet<(String, PathBuf)>>,
}

impl Backups {
    /// Records the schedule that is in effect.
    pub(super) fn follow(&self, config: &MasterConfig) {
        let interval_ms = i64::try_from(config.backups.snapshot_interval_ms).unwrap_or(i64::MAX);
        let interval_ms = config.snapshot_dir().map_or(0, |_| interval_ms);
        let has_command = config.backups.snapshot_command.is_some();
        let before = self.status();
        if (before.interval_ms, before.has_command) != (interval_ms, has_command) {
            self.since_ms.store(before.now_ms, Ordering::Relaxed);
            self.has_command.store(has_command, Ordering::Relaxed);
            self.interval_ms.store(interval_ms, Ordering::Relaxed);
        }
    }

    pub fn counters(&self, values: &mut Values) {
        let failures = self.failures.load(Ordering::Relaxed);
        values.set("caprock/snapshots/failures", failures as f64);
    }

    pub fn gauges(&self, values: &mut Values) {
        let status = self.status();
        let [last, interval] = [status.last_ms, status.interval_ms].map(|ms| ms as f64 / 1e3);
        values.set("caprock/snapshots/last_success_secs", last);
        values.set("caprock/snapshots/interval_secs", interval);
    }

    /// Returns what this master reports to the leader.
    pub fn status(&self) -> BackupStatus {
        let has_command = self.has_command.load(Ordering::Relaxed);
        let last_secs = if has_command {
            &self.last_copied_secs
        } else {
            &self.last_written_secs
        };
        BackupStatus {
            interval_ms: self.interval_ms.load(Ordering::Relaxed),
            has_command,
            last_ms: last_secs.load(Ordering::Relaxed) * 1_000,
            since_ms: self.since_ms.load(Ordering::Relaxed),
            now_ms: clock::wall().0,
            lacks_workspaces: self.lacks_workspaces.load(Ordering::Relaxed),
        }
    }
}
