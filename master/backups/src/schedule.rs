//! Scheduled snapshots: writes the file that `caprock snapshot save` writes to `--snapshot-dir`.
//!
//! Every master with a directory writes its own files, so a backup does not depend on which member
//! leads. The directory holds all state, so a restart does not reset the schedule. With
//! `--snapshot-command`, a snapshot counts as a backup only after `command` has copied it.

mod command;
mod status;
mod workspaces;

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_master_keys::keyring::{BackupKeys, KeyError};
use caprock_master_keys::pki::Pki;
use caprock_master_keys::pki::restore::{key_file_of, save_key};
use caprock_master_state::config::BackupFlags;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::member::MemberInfo;
use caprock_master_state::published::Published;
use caprock_master_store::Store;
use caprock_pki::{IdentityError, UnlockKey};
use caprock_process::atomic_file::{self, Survives};
use caprock_process::version::CAPROCK_VERSION;
use caprock_raft_store::{FileError, ProposeError, SnapshotFile};
use futures::TryStreamExt;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

use crate::offline::Contents;
pub use status::Backups;

/// The longest time between two checks of the schedule, and before a retry.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long the first snapshot waits for the CA and its key. A cluster need not have a CA.
const KEY_TIMEOUT: Duration = Duration::from_secs(10);
const READY_POLL: Duration = Duration::from_millis(500);
/// How often a master checks whether a held command has been released.
const RELEASE_POLL: Duration = Duration::from_secs(2);
/// `--snapshot-command` may take one interval for each file, or this time if that is longer.
const COMMAND_TIMEOUT_MIN: Duration = Duration::from_secs(60);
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
    #[error("the snapshot was written without the key of its CA: {0}")]
    Key(KeyError),
    #[error("cannot write the snapshot's key file: {0}")]
    KeyFile(#[from] IdentityError),
    #[error("the snapshot was written without some of its workspaces: {0:#}")]
    Workspaces(anyhow::Error),
    #[error("the write was interrupted: {0}")]
    Interrupted(#[from] tokio::task::JoinError),
    #[error("--snapshot-command failed for {}: {error}", file.display())]
    Command {
        file: PathBuf,
        error: command::CommandError,
    },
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

    /// Returns the time in seconds, if this is the name of one of the snapshots.
    fn time_of(&self, name: &str) -> Option<i64> {
        let time = name.strip_prefix(&self.prefix)?.strip_suffix(EXTENSION)?;
        let time = DateTime::strptime(TIME_FORMAT, time).ok()?;
        Some(Offset::UTC.to_timestamp(time).ok()?.as_second())
    }

    /// Returns the files with their times in seconds, oldest first.
    fn list(&self) -> io::Result<Vec<(i64, PathBuf)>> {
        let time_of = |name: &str| self.time_of(name);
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

    /// Returns the newest file with its time. A file from the future, written before the clock was
    /// corrected, must not postpone the next snapshot.
    fn newest(&self, now_secs: i64) -> io::Result<Option<(i64, PathBuf)>> {
        Ok(self.list()?.into_iter().rfind(|it| it.0 <= now_secs))
    }

    /// Returns the file that holds the time of the last snapshot that the command has copied.
    fn receipt(&self) -> PathBuf {
        self.dir.join(format!(".{}copied", self.prefix))
    }

    /// Returns the time in the receipt. Without a usable one, the newest snapshot is copied again.
    fn copied(&self, now_secs: i64) -> Option<i64> {
        let text = fs::read_to_string(self.receipt()).ok()?;
        text.parse().ok().filter(|time| *time <= now_secs)
    }

    /// Writes and verifies a file before it gets its final name. Its keys and workspaces are saved
    /// first, so that a crash never leaves a snapshot that cannot be restored. Returns its path,
    /// and what it lacks.
    async fn write(
        &self,
        at: Timestamp,
        pieces: Vec<Bytes>,
        keys: &BackupKeys<'_>,
        store: (&Arc<Store>, &BackupFlags),
    ) -> Result<(PathBuf, Option<BackupError>), BackupError> {
        let name = format!("{}{}{EXTENSION}", self.prefix, at.strftime(TIME_FORMAT));
        let (series, path) = (self.clone(), self.dir.join(name));
        let written = tokio::task::spawn_blocking(move || series.write_partial(&pieces));
        let mut contents = written.await??;
        let trees = std::mem::take(&mut contents.workspaces);
        let (keys, missing_key) = keys_of(contents, keys).await;
        // A snapshot without its workspaces is better than none.
        let unsaved = match self.write_workspaces(&path, trees, store).await {
            Ok(unsaved) => unsaved.into_iter().next().map(|(_, error)| error),
            Err(error) => Some(error.into()),
        };
        let series = self.clone();
        let path = tokio::task::spawn_blocking(move || series.complete(path, keys)).await??;
        let unsaved = unsaved.map(BackupError::Workspaces);
        Ok((path, missing_key.map(BackupError::Key).or(unsaved)))
    }

    fn partial(&self) -> PathBuf {
        self.dir.join(format!(".{}partial", self.prefix))
    }

    fn write_partial(&self, pieces: &[Bytes]) -> Result<Contents, BackupError> {
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(&self.dir)?;
        let partial = self.partial();
        // A crash may have left a partial file behind.
        remove_if_present(&partial)?;
        let written = write_verified(&partial, pieces);
        if written.is_err() {
            remove_if_present(&partial)?;
        }
        written
    }

    fn complete(&self, path: PathBuf, keys: Vec<UnlockKey>) -> Result<PathBuf, BackupError> {
        for key in keys {
            save_key(key, &key_file_of(&path))?;
        }
        fs::rename(self.partial(), &path)?;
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
        })?;
        self.prune_workspaces()
    }
}

fn write_verified(path: &Path, pieces: &[Bytes]) -> Result<Contents, BackupError> {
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
    Contents::of_records(&SnapshotFile::read(path)?).map_err(BackupError::Read)
}

/// Returns the keys that a snapshot needs, and why that of its CA is missing. The registry cannot
/// name them, because a rotation may have changed it since the snapshot.
async fn keys_of(contents: Contents, keys: &BackupKeys<'_>) -> (Vec<UnlockKey>, Option<KeyError>) {
    let mut found = Vec::new();
    for id in contents.secret_key_ids {
        match keys.of_secrets(id).await {
            Ok(key) => found.extend(key),
            // A key that every master has lost must not prevent backups.
            Err(error) => tracing::warn!(%error, "a backup lacks the key of a secret"),
        }
    }
    let Some(sealed) = contents.sealed_ca_key else {
        return (found, None);
    };
    match keys.of_ca(sealed).await {
        Ok(key) => ([found, Vec::from_iter(key)].concat(), None),
        Err(error) => (found, Some(error)),
    }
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
    pub member: MemberInfo,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub pki: Arc<Pki>,
    pub trees: Arc<Store>,
    pub backups: Arc<Backups>,
}

/// Writes snapshots on schedule until the task is aborted.
pub(crate) async fn run(task: Arc<BackupTask>) {
    let mut key_deadline = None;
    let mut changes = task.published.settings.watch();
    loop {
        let config = Arc::clone(&changes.borrow_and_update());
        task.backups.follow(&config);
        let pause = match (config.snapshot_dir(), task.store.cluster_id()) {
            (Some(dir), Some(cluster_id)) => {
                let series = Series::new(&dir, &cluster_id, task.member.id);
                back_up(&task, &config.backups, series, &mut key_deadline).await
            }
            (Some(_), None) => READY_POLL,
            (None, _) => CHECK_INTERVAL,
        };
        tokio::select! {
            Ok(()) = changes.changed() => {}
            () = tokio::time::sleep(pause.min(CHECK_INTERVAL)) => {}
        }
    }
}

/// Writes and copies a snapshot if one is due. Returns how long to wait before the next call.
async fn back_up(
    task: &BackupTask,
    flags: &BackupFlags,
    series: Series,
    key_deadline: &mut Option<Instant>,
) -> Duration {
    let interval = Duration::from_millis(flags.snapshot_interval_ms);
    let report = |error: BackupError| {
        task.backups.failures.fetch_add(1, Ordering::Relaxed);
        tracing::error!(dir = %series.dir.display(), %error, "scheduled snapshot failed");
        interval
    };
    let saved = save_if_due(task, flags, series.clone(), key_deadline).await;
    let mut pause = saved.unwrap_or_else(report);
    let began = Instant::now();
    let (counted, trees) = (series.clone(), Arc::clone(&task.trees));
    let counting = tokio::task::spawn_blocking(move || counted.count_workspaces(&trees));
    if let Ok(Err(error)) = counting.await {
        tracing::debug!(%error, "cannot measure the workspaces of the backups");
    }
    if let Some(command) = &flags.snapshot_command {
        if !may_run_command(task) {
            return pause.min(RELEASE_POLL);
        }
        let limit = interval.max(COMMAND_TIMEOUT_MIN);
        if let Err(error) = copy_newest(&task.backups, series.clone(), command, limit).await {
            // The next attempt is for this snapshot within a minute, or for the next one.
            pause = report(error);
        }
    }
    pause.saturating_sub(began.elapsed())
}

/// Returns whether this master knows that no restore holds the command. The restored cluster may
/// be a copy, which would overwrite the backups of the original.
fn may_run_command(task: &BackupTask) -> bool {
    let registry = task.published.registry();
    registry.cluster_id().is_some() && !registry.holds_backup_command()
}

/// Runs the command for the newest snapshot, unless it has succeeded for that one already.
async fn copy_newest(
    backups: &Backups,
    series: Series,
    command: &str,
    limit: Duration,
) -> Result<(), BackupError> {
    let (now, receipt) = (Timestamp::now().as_second(), series.receipt());
    let found = tokio::task::spawn_blocking(move || (series.copied(now), series.newest(now)));
    let (copied, newest) = found.await?;
    let last_copied = &backups.last_copied_secs;
    let known = Some(last_copied.load(Ordering::Relaxed)).filter(|at| *at <= now);
    let copied = copied.max(known).unwrap_or(0);
    last_copied.store(copied, Ordering::Relaxed);
    let Some((time, path)) = newest?.filter(|(time, _)| *time > copied) else {
        return Ok(());
    };
    // The snapshot goes last, so that the destination never has one that it cannot restore.
    let snapshot = path.clone();
    let needed = tokio::task::spawn_blocking(move || workspaces::needed_by(&snapshot)).await??;
    let sent = &backups.copied_workspaces;
    sent.lock().retain(|(_, file)| needed.contains(file));
    for file in needed {
        let copy = (command.to_owned(), file.clone());
        let is_copied = sent.lock().contains(&copy);
        if !is_copied {
            copy_file(command, file, limit).await?;
            sent.lock().insert(copy);
        }
    }
    let key = key_file_of(&path);
    if tokio::fs::try_exists(&key).await? {
        copy_file(command, key, limit).await?;
    }
    copy_file(command, path.clone(), limit).await?;
    last_copied.store(time, Ordering::Relaxed);
    tracing::info!(path = %path.display(), "scheduled snapshot copied");
    let store = move || {
        let text = time.to_string();
        atomic_file::replace_concurrently(&receipt, text.as_bytes(), Survives::PowerFailure)
    };
    Ok(tokio::task::spawn_blocking(store).await??)
}

async fn copy_file(command: &str, file: PathBuf, limit: Duration) -> Result<(), BackupError> {
    let ran = command::run(command, &file, limit).await;
    ran.map_err(|error| BackupError::Command { file, error })
}

fn lacks_ca_key(task: &BackupTask) -> bool {
    let registry = task.published.registry_to_keep();
    let ca = registry.pki().authorities().last();
    ca.is_none_or(|ca| task.pki.keystore.key_for_backup(&ca.sealed_key).is_err())
}

/// Returns how long to wait before the next call.
async fn save_if_due(
    task: &BackupTask,
    flags: &BackupFlags,
    series: Series,
    key_deadline: &mut Option<Instant>,
) -> Result<Duration, BackupError> {
    let now = Timestamp::now();
    let last_written = &task.backups.last_written_secs;
    let interval = Duration::from_millis(flags.snapshot_interval_ms);
    let listed = series.clone();
    let newest = tokio::task::spawn_blocking(move || {
        let newest = listed.newest(now.as_second())?.map(|(time, _)| time);
        io::Result::Ok(newest.max(listed.copied(now.as_second())))
    });
    let newest = newest.await??;
    // The file may be gone, because another program may have moved it.
    let written = Some(last_written.load(Ordering::Relaxed)).filter(|at| *at <= now.as_second());
    let newest = newest.max(written).unwrap_or(0);
    last_written.store(newest, Ordering::Relaxed);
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
    let keys = task.pki.keys.begin_backup();
    let pieces = task.store.save_snapshot(true, saved_at_ms, version);
    let pieces = pieces.await?.try_collect::<Vec<Bytes>>().await;
    let pieces = pieces.map_err(BackupError::Read)?;
    let (path, missing) = series
        .write(now, pieces, &keys, (&task.trees, flags))
        .await?;
    let lacks_workspaces = matches!(missing, Some(BackupError::Workspaces(_)));
    (task.backups.lacks_workspaces).store(lacks_workspaces, Ordering::Relaxed);
    last_written.store(now.as_second(), Ordering::Relaxed);
    tracing::info!(path = %path.display(), "scheduled snapshot written");
    let retain = flags.snapshot_retain;
    tokio::task::spawn_blocking(move || series.prune(retain, &path)).await??;
    missing.map_or(Ok(Duration::ZERO), Err)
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
        assert_eq!(series.newest(200).unwrap().unwrap().0, 180);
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

    #[tokio::test]
    async fn snapshot_is_copied_after_its_key_until_that_succeeds_once() {
        let dir = tempfile::tempdir().unwrap();
        let name = "caprock-c-m1-19700101T000300Z.snapshot";
        for name in [name.to_owned(), format!("{name}.key")] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let log = dir.path().join("log");
        let logs = format!("echo $SNAPSHOT_NAME >> {}", log.display());
        // Each round is a restart of the master.
        for (command, expected) in [("false", 0), (logs.as_str(), 180), ("false", 180)] {
            let (backups, series) = (Backups::default(), Series::new(dir.path(), "c", 1));
            let copied = copy_newest(&backups, series, command, COMMAND_TIMEOUT_MIN).await;
            assert_eq!(copied.is_ok(), expected > 0, "{copied:?}");
            assert_eq!(backups.last_copied_secs.load(Ordering::Relaxed), expected);
        }
        let logged = fs::read_to_string(log).unwrap();
        assert_eq!(logged, format!("{name}.key\n{name}\n"));
    }

    #[test]
    fn file_that_fails_verification_is_not_left_behind() {
        let dir = tempfile::tempdir().unwrap();
        let series = Series::new(dir.path(), "c", 1);
        fs::write(dir.path().join(".caprock-c-m1-partial"), "from a crash").unwrap();
        let written = series.write_partial(&[Bytes::from_static(b"garbage")]);
        assert!(
            matches!(written, Err(BackupError::Verify(_))),
            "{written:?}"
        );
        assert!(names(dir.path()).is_empty());
    }
}
