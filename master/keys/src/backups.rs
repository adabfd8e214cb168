//! Scheduled snapshots: writes the file that `caprock snapshot save` writes to `--snapshot-dir`.
//!
//! Every master with that flag writes its own files, so a backup does not depend on which member
//! leads. The names of the files are the only state: a restart does not reset the schedule.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_master_state::config::{BackupFlags, MasterConfig};
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::member::MemberInfo;
use caprock_master_state::published::Published;
use caprock_pki::IdentityError;
use caprock_process::metrics::Values;
use caprock_process::version::CAPROCK_VERSION;
use caprock_raft_store::{FileError, ProposeError, SnapshotFile};
use futures::TryStreamExt;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

use crate::pki::Pki;
use crate::pki::restore::{key_file_of, save_key};
use crate::secrets::SecretStore;

/// The longest time between two checks of the schedule, and before a retry.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long the first snapshot waits for the CA and its key. A cluster need not have a CA.
const KEY_TIMEOUT: Duration = Duration::from_secs(10);
const READY_POLL: Duration = Duration::from_millis(500);
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const EXTENSION: &str = ".snapshot";

#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error("cannot take a snapshot: {0}")]
    Take(#[from] ProposeError),
    #[error("cannot read the snapshot from the data directory: {0:#}")]
    Read(anyhow::Error),
    #[error("{0}; check the permissions and the free space of --snapshot-dir")]
    Io(#[from] io::Error),
    #[error("the written file failed verification: {0}")]
    Verify(#[from] FileError),
    #[error("the snapshot was written without its keys: {0}")]
    Key(#[from] IdentityError),
    #[error("the write was interrupted: {0}")]
    Interrupted(#[from] tokio::task::JoinError),
}

/// The results of scheduled snapshots, for metrics.
#[derive(Debug, Default)]
pub struct Backups {
    last_success_secs: AtomicI64,
    failures: AtomicU64,
}

impl Backups {
    pub fn counters(&self, values: &mut Values) {
        let failures = self.failures.load(Ordering::Relaxed);
        values.set("caprock/snapshots/failures", failures as f64);
    }

    pub fn gauges(&self, flags: &BackupFlags, values: &mut Values) {
        let last_success = self.last_success_secs.load(Ordering::Relaxed);
        values.set("caprock/snapshots/last_success_secs", last_success as f64);
        let interval_secs = flags.interval_ms() as f64 / 1e3;
        values.set("caprock/snapshots/interval_secs", interval_secs);
    }

    /// Returns the time of the last scheduled snapshot, or 0.
    pub fn last_success_ms(&self) -> i64 {
        self.last_success_secs.load(Ordering::Relaxed) * 1000
    }
}

/// The snapshot files of one member of one cluster. Other files in the directory are never touched.
#[derive(Debug, Clone)]
struct Series {
    dir: PathBuf,
    prefix: String,
}

impl Series {
    fn new(dir: &Path, cluster_id: &str, member: u64) -> Self {
        let cluster: String = cluster_id.chars().take(8).collect();
        Self {
            dir: dir.to_owned(),
            prefix: format!("caprock-{cluster}-m{member}-"),
        }
    }

    /// Returns the files with their times in seconds, oldest first.
    fn list(&self) -> io::Result<Vec<(i64, PathBuf)>> {
        let time_of = |name: &str| {
            let time = name.strip_prefix(&self.prefix)?.strip_suffix(EXTENSION)?;
            let time = DateTime::strptime(TIME_FORMAT, time).ok()?;
            Some(Offset::UTC.to_timestamp(time).ok()?.as_second())
        };
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut files = Vec::new();
        for entry in entries {
            let entry = entry?;
            if let Some(time) = entry.file_name().to_str().and_then(time_of) {
                files.push((time, entry.path()));
            }
        }
        files.sort();
        Ok(files)
    }

    /// Returns the time of the newest file. A file from the future, written before the clock was
    /// corrected, must not postpone the next snapshot.
    fn newest(&self, now_secs: i64) -> io::Result<Option<i64>> {
        let mut times = self.list()?.into_iter().map(|(time, _)| time);
        Ok(times.rfind(|time| *time <= now_secs))
    }

    /// Writes and verifies a file before it gets its final name.
    fn write(&self, at: Timestamp, pieces: &[Bytes]) -> Result<PathBuf, BackupError> {
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(&self.dir)?;
        let partial = self.dir.join(format!(".{}partial", self.prefix));
        let name = format!("{}{}{EXTENSION}", self.prefix, at.strftime(TIME_FORMAT));
        let path = self.dir.join(name);
        // A crash may have left a partial file behind.
        remove_if_present(&partial)?;
        let written = write_verified(&partial, pieces);
        if written.is_err() {
            remove_if_present(&partial)?;
        }
        written?;
        fs::rename(&partial, &path)?;
        File::open(&self.dir)?.sync_all()?;
        Ok(path)
    }

    /// Deletes the oldest files so that `retain` remain, but never the one that was just written.
    /// Files dated after that one are from before a correction of the clock, and go first.
    fn prune(&self, retain: u32, written: &Path) -> io::Result<()> {
        let mut files = self.list()?;
        let place = files.iter().position(|(_, path)| path == written);
        files.rotate_left(place.map_or(0, |place| place + 1));
        let excess = files.len().saturating_sub(retain as usize);
        let older = files.iter().filter(|(_, path)| path != written);
        older.take(excess).try_for_each(|(_, path)| {
            remove_if_present(path)?;
            remove_if_present(&key_file_of(path))
        })
    }
}

fn write_verified(path: &Path, pieces: &[Bytes]) -> Result<(), BackupError> {
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    for piece in pieces {
        file.write_all(piece)?;
    }
    file.sync_all()?;
    SnapshotFile::read(path)?;
    Ok(())
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// What scheduled snapshots use.
#[derive(Debug)]
pub struct BackupTask {
    pub config: Arc<MasterConfig>,
    pub member: MemberInfo,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub pki: Arc<Pki>,
    pub secrets: Arc<SecretStore>,
    pub backups: Arc<Backups>,
}

/// Writes snapshots on schedule until the task is aborted.
pub(crate) async fn run(task: Arc<BackupTask>) {
    let flags = &task.config.backups;
    let Some(dir) = &flags.snapshot_dir else {
        return;
    };
    let interval = Duration::from_millis(flags.snapshot_interval_ms);
    let mut key_deadline = None;
    loop {
        let pause = match save_if_due(&task, dir, interval, &mut key_deadline).await {
            Ok(pause) => pause,
            Err(error) => {
                task.backups.failures.fetch_add(1, Ordering::Relaxed);
                tracing::error!(dir = %dir.display(), %error, "scheduled snapshot failed");
                interval
            }
        };
        tokio::time::sleep(pause.min(CHECK_INTERVAL)).await;
    }
}

fn lacks_ca_key(task: &BackupTask) -> bool {
    let registry = task.published.registry_to_keep();
    let ca = registry.pki().authorities().last();
    ca.is_none_or(|ca| task.pki.keystore.key_for_backup(&ca.sealed_key).is_err())
}

/// Returns how long to wait before the next call.
async fn save_if_due(
    task: &BackupTask,
    dir: &Path,
    interval: Duration,
    key_deadline: &mut Option<Instant>,
) -> Result<Duration, BackupError> {
    let Some(cluster_id) = task.store.cluster_id() else {
        return Ok(READY_POLL);
    };
    let series = Series::new(dir, &cluster_id, task.member.id);
    let now = Timestamp::now();
    let last_success = &task.backups.last_success_secs;
    let listed = series.clone();
    let newest = tokio::task::spawn_blocking(move || listed.newest(now.as_second())).await??;
    // The file may be gone, because another program may have moved it.
    let written = Some(last_success.load(Ordering::Relaxed)).filter(|at| *at <= now.as_second());
    let newest = newest.max(written).unwrap_or(0);
    last_success.store(newest, Ordering::Relaxed);
    let age = Duration::from_secs((now.as_second() - newest).unsigned_abs());
    if age < interval {
        return Ok(interval - age);
    }
    // A partitioned member must not replace its older snapshots with copies of an outdated state.
    if task.store.readiness().is_err() {
        return Ok(READY_POLL);
    }
    // A new cluster creates its CA a moment after it is ready.
    let deadline = *key_deadline.get_or_insert(Instant::now() + interval.min(KEY_TIMEOUT));
    if Instant::now() < deadline && lacks_ca_key(task) {
        return Ok(READY_POLL);
    }
    let version = CAPROCK_VERSION.to_owned();
    let saved_at_ms = now.as_millisecond();
    // The secrets may be re-encrypted before or after the snapshot is taken.
    let key_ids = task.published.registry().secret_key_ids();
    let mut secret_keys = crate::secrets::keys_for_backup(&task.secrets, &key_ids).await;
    let pieces = task.store.save_snapshot(true, saved_at_ms, version);
    let pieces = pieces.await?.try_collect::<Vec<Bytes>>().await;
    let pieces = pieces.map_err(BackupError::Read)?;
    let writer = series.clone();
    let path = tokio::task::spawn_blocking(move || writer.write(now, &pieces)).await??;
    last_success.store(now.as_second(), Ordering::Relaxed);
    tracing::info!(path = %path.display(), "scheduled snapshot written");
    let retain = task.config.backups.snapshot_retain;
    let registry = task.published.registry_to_keep();
    let new_ids = &registry.secret_key_ids() - &key_ids;
    let ca = registry.pki().authorities().last();
    let key = ca.map(|ca| task.pki.keystore.key_for_backup(&ca.sealed_key));
    secret_keys.extend(crate::secrets::keys_for_backup(&task.secrets, &new_ids).await);
    let finish = move || -> Result<(), BackupError> {
        series.prune(retain, &path)?;
        for key in secret_keys {
            save_key(key, &key_file_of(&path))?;
        }
        if let Some(key) = key.transpose()?.flatten() {
            save_key(key, &key_file_of(&path))?;
        }
        Ok(())
    };
    tokio::task::spawn_blocking(finish).await??;
    Ok(Duration::ZERO)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
        let mut names: Vec<_> = entries
            .map(|entry| entry.file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn retention_deletes_only_the_oldest_files_of_this_member() {
        let dir = tempfile::tempdir().unwrap();
        let kept = [
            "caprock-abcdefgh-m1-19700101T000300Z.snapshot",
            "caprock-abcdefgh-m1-19700101T000400Z.snapshot",
            "caprock-abcdefgh-m1-before-upgrade.snapshot",
            "caprock-abcdefgh-m11-19700101T000100Z.snapshot",
            "caprock-other000-m1-19700101T000100Z.snapshot",
        ];
        let oldest = "caprock-abcdefgh-m1-19700101T000200Z.snapshot";
        for name in kept.into_iter().chain([oldest]) {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let series = Series::new(dir.path(), "abcdefgh-1234", 1);
        series.prune(2, &dir.path().join(kept[1])).unwrap();
        assert_eq!(names(dir.path()), kept);

        // After the clock was set back, the new file does not sort last.
        assert_eq!(series.newest(200).unwrap(), Some(180));
        series.prune(1, &dir.path().join(kept[0])).unwrap();
        assert_eq!(series.list().unwrap(), [(180, dir.path().join(kept[0]))]);
    }

    #[test]
    fn file_from_the_future_does_not_displace_current_ones() {
        let dir = tempfile::tempdir().unwrap();
        let name = |day| format!("caprock-c-m1-1970010{day}T000000Z.snapshot");
        for day in [1, 2, 3, 8, 9] {
            fs::write(dir.path().join(name(day)), "").unwrap();
        }
        let series = Series::new(dir.path(), "c", 1);
        series.prune(4, &dir.path().join(name(3))).unwrap();
        assert_eq!(names(dir.path()), [1, 2, 3, 9].map(name));
        series.prune(2, &dir.path().join(name(3))).unwrap();
        assert_eq!(names(dir.path()), [2, 3].map(name));
    }

    #[test]
    fn file_that_fails_verification_is_not_left_behind() {
        let dir = tempfile::tempdir().unwrap();
        let series = Series::new(dir.path(), "c", 1);
        fs::write(dir.path().join(".caprock-c-m1-partial"), "from a crash").unwrap();
        let written = series.write(Timestamp::UNIX_EPOCH, &[Bytes::from_static(b"garbage")]);
        assert!(
            matches!(written, Err(BackupError::Verify(_))),
            "{written:?}"
        );
        assert!(names(dir.path()).is_empty());
    }
}
