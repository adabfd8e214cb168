//! A member's RocksDB database: options, column families, synced writes and error messages.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::anyhow;
use parking_lot::Mutex;
use rocksdb::{
    ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, DBRecoveryMode, WriteBatch,
    WriteOptions,
};
use tokio::sync::watch;

use crate::OpenError;
use crate::disk::damage::{self, Synced};
use crate::error::REPLACE;
use crate::faults::{self, Fault};
use crate::simulation::determinism;

pub(crate) const LOG: &str = "log";
pub(crate) const META: &str = "meta";
pub(crate) const SM: &str = "sm";
const FAMILIES: [&str; 3] = [LOG, META, SM];
/// RocksDB creates this column family in every database. It stays empty.
const DEFAULT: &str = "default";

/// An open database. The channel that `open` returns closes with the database; only then can this
/// process open the directory again.
pub(crate) struct Db {
    rocks: DB,
    path: PathBuf,
    /// The sequence numbers of synced writes. The lock is held until a write is synced, so that
    /// writes are ordered.
    synced: Mutex<Synced>,
    /// Describes synced writes that are missing.
    damage: Option<String>,
    disk_full: Arc<AtomicBool>,
    // This field must come after `rocks`, because fields are dropped in order.
    _closed: watch::Sender<()>,
}

impl std::fmt::Debug for Db {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Db").field("path", &self.path).finish()
    }
}

impl Db {
    /// Opens or creates the database in `raft` under the data directory. Fails if a synced write is
    /// missing. The returned channel closes with the database.
    pub(crate) fn open(data_dir: &Path) -> Result<(Self, watch::Receiver<()>), OpenError> {
        let (db, on_close) = Self::open_with_damage(data_dir)?;
        match &db.damage {
            Some(reason) if !faults::is(Fault::DamageAccepted) => Err(OpenError::Damaged {
                path: db.path.clone(),
                reason: reason.clone(),
            }),
            _ => Ok((db, on_close)),
        }
    }

    /// Opens the database like `open`, but succeeds even if synced writes are missing. See
    /// `damage`.
    pub(crate) fn open_with_damage(
        data_dir: &Path,
    ) -> Result<(Self, watch::Receiver<()>), OpenError> {
        let path = path_in(data_dir);
        create_directory(&path).map_err(|error| unreadable(&path, &error))?;
        check_contents(&path)?;
        make_private(&path);
        let mut synced = Synced::open(&path);
        let families = FAMILIES.iter().chain([&DEFAULT]);
        let families =
            families.map(|name| ColumnFamilyDescriptor::new(*name, family_options(name)));
        let rocks = DB::open_cf_descriptors(&database_options(), &path, families)
            .map_err(|error| classify(&path, &error))?;
        let meta = rocks.cf_handle(META).expect("it was opened just now");
        let damage = synced.load(&rocks, meta);
        let damage = damage.map_err(|error| classify(&path, &error))?;
        let (closed, on_close) = watch::channel(());
        Ok((
            Self {
                rocks,
                path,
                synced: Mutex::new(synced),
                damage,
                disk_full: Arc::default(),
                _closed: closed,
            },
            on_close,
        ))
    }

    /// Describes the synced writes that are missing, if any.
    pub(crate) fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    /// Returns whether a write has failed because the disk is full.
    pub(crate) fn disk_full(&self) -> Arc<AtomicBool> {
        self.disk_full.clone()
    }

    pub(crate) fn rocks(&self) -> &DB {
        &self.rocks
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn family(&self, name: &'static str) -> &ColumnFamily {
        self.rocks
            .cf_handle(name)
            .expect("every family was opened with the database")
    }

    pub(crate) fn get(&self, family: &'static str, key: &[u8]) -> anyhow::Result<Option<Vec<u8>>> {
        let value = self.rocks.get_cf(self.family(family), key);
        value.map_err(|error| anyhow!(describe(&error)))
    }

    /// Creates a checkpoint of the database, which shares files with it. The target directory must
    /// not exist.
    pub(crate) fn copy_to(&self, path: &Path) -> anyhow::Result<()> {
        let copy = rocksdb::checkpoint::Checkpoint::new(&self.rocks);
        copy.and_then(|copy| copy.create_checkpoint(path))?;
        make_private(path);
        Ok(())
    }

    /// Frees the disk space of the log entries up to `purged`. RocksDB would keep it until several
    /// write buffers have filled up.
    pub(crate) fn reclaim_log(&self, purged: u64) -> anyhow::Result<()> {
        // A write-ahead log is deleted only when every family has been flushed.
        for name in FAMILIES {
            let flushed = self.rocks.flush_cf(self.family(name));
            flushed.map_err(|error| anyhow!(describe(&error)))?;
        }
        let end = Some(purged.to_be_bytes());
        self.rocks
            .compact_range_cf(self.family(LOG), None::<[u8; 8]>, end);
        Ok(())
    }

    /// Writes a batch. With `sync`, this and all earlier writes are on disk on return.
    pub(crate) fn write(&self, mut batch: WriteBatch, sync: bool) -> anyhow::Result<()> {
        let written = if !sync || faults::is(Fault::LogInMemory) {
            self.put(batch)
        } else {
            let mut synced = self.synced.lock();
            synced.add_number(self.family(META), &mut batch);
            let written = self.put(batch).and_then(|()| self.rocks.flush_wal(true));
            written.inspect(|()| synced.confirm())
        };
        written.map_err(|error| self.failure(&error))
    }

    /// Writes a chunk of a snapshot, which is durable only after `flush_chunks`. In the write-ahead
    /// log, it would be synced with the next entries and delay them.
    pub(crate) fn write_chunk(&self, key: &[u8], chunk: &[u8]) -> anyhow::Result<()> {
        let mut options = WriteOptions::default();
        options.disable_wal(!determinism::is_simulated());
        let written = self.rocks.put_cf_opt(self.family(SM), key, chunk, &options);
        written.map_err(|error| self.failure(&error))
    }

    /// Makes the written chunks durable.
    pub(crate) fn flush_chunks(&self) -> anyhow::Result<()> {
        // A flush deletes files in the background, while a simulated crash may be copying them.
        // Simulated members therefore keep their chunks in the write-ahead log.
        if determinism::is_simulated() {
            return Ok(());
        }
        let flushed = self.rocks.flush_cf(self.family(SM));
        flushed.map_err(|error| self.failure(&error))
    }

    fn failure(&self, error: &rocksdb::Error) -> anyhow::Error {
        if is_disk_full(error) {
            self.disk_full.store(true, Ordering::Release);
        }
        anyhow!(describe(error))
    }

    fn put(&self, batch: WriteBatch) -> Result<(), rocksdb::Error> {
        let mut options = WriteOptions::default();
        options.disable_wal(faults::is(Fault::LogInMemory));
        self.rocks.write_opt(batch, &options)
    }

    /// Adds writes to the batch that mark the database as intact despite the missing data. The
    /// batch must be synced.
    pub(crate) fn accept_damage(&self, batch: &mut WriteBatch) {
        if self.damage.is_some() {
            let mut synced = self.synced.lock();
            synced.accept_loss(self.family(META), batch);
        }
    }
}

/// Returns the database directory under a data directory.
pub(crate) fn path_in(data_dir: &Path) -> PathBuf {
    data_dir.join("raft")
}

/// Creates the directory and syncs the entry of every new directory in its path. Otherwise a synced
/// file could be lost together with its directory.
pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    let is_new = |directory: &&Path| !directory.as_os_str().is_empty() && !directory.exists();
    let new: Vec<&Path> = path.ancestors().take_while(is_new).collect();
    std::fs::create_dir_all(path)?;
    for directory in new {
        let above = directory
            .parent()
            .filter(|above| !above.as_os_str().is_empty());
        File::open(above.unwrap_or(Path::new(".")))?.sync_all()?;
    }
    Ok(())
}

/// Restricts a directory to its owner, because the log contains the environments of tasks. Earlier
/// versions created it world-readable.
fn make_private(path: &Path) {
    if let Err(error) = std::fs::set_permissions(path, Permissions::from_mode(0o700)) {
        let path = path.display();
        tracing::warn!(%path, %error, "cannot restrict the directory to its owner");
    }
}

fn database_options() -> rocksdb::Options {
    // Only the chunks of an unfinished snapshot are not durable, and the next start deletes them.
    let mut text = "avoid_flush_during_shutdown=true".to_owned();
    if determinism::is_simulated() {
        // A simulated disk is in memory, where preallocation is slow.
        text += ";allow_fallocate=false";
    }
    let options = rocksdb::Options::default().get_options_from_string(text);
    let mut options =
        options.expect("RocksDB has these options, for which the crate has no setters");
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // `meta` is written so rarely that it would keep every old write-ahead log alive.
    options.set_max_total_wal_size(64 * 1024 * 1024);
    // `damage` reads the whole file whenever it has grown.
    options.set_max_manifest_file_size(1024 * 1024);
    options.set_keep_log_file_num(4);
    options.set_max_log_file_size(4 * 1024 * 1024);
    options.set_max_background_jobs(2);
    // A sync of the log would otherwise wait while a whole table is written to the disk.
    options.set_bytes_per_sync(256 * 1024);
    if determinism::is_simulated() {
        // Writes that are not synced stay in memory, so that a simulated crash loses them.
        options.set_manual_wal_flush(true);
        if faults::is(Fault::TornRefused) {
            options.set_wal_recovery_mode(DBRecoveryMode::AbsoluteConsistency);
        }
    }
    options
}

fn family_options(name: &str) -> rocksdb::Options {
    let mut options = rocksdb::Options::default();
    options.set_compression_type(DBCompressionType::Lz4);
    // RocksDB preallocates its write-ahead log in the size of the largest buffer.
    let buffer_bytes = match name {
        LOG | SM => 16 * 1024 * 1024,
        _ => 1024 * 1024,
    };
    options.set_write_buffer_size(buffer_bytes);
    options.set_max_write_buffer_number(4);
    // Entries and snapshots are read in sequence and rarely twice, so the default cache of 32 MB
    // for each family would only hold memory.
    let mut tables = rocksdb::BlockBasedOptions::default();
    tables.set_block_cache(&rocksdb::Cache::new_lru_cache(4 * 1024 * 1024));
    options.set_block_based_table_factory(&tables);
    if name == SM {
        // Compactions then move only the keys of chunks, so that each snapshot is written once.
        options.set_enable_blob_files(true);
        options.set_min_blob_size(4 * 1024);
        options.set_blob_compression_type(DBCompressionType::Lz4);
    }
    // A simulated crash copies the directory, so its files must not change in the background.
    options.set_disable_auto_compactions(determinism::is_simulated());
    options
}

/// Rejects a directory with files that do not belong to a Caprock log.
fn check_contents(path: &Path) -> Result<(), OpenError> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(path).map_err(|error| unreadable(path, &error))? {
        let entry = entry.map_err(|error| unreadable(path, &error))?;
        names.push(entry.file_name().to_string_lossy().into_owned());
    }
    if names.is_empty() {
        return Ok(());
    }
    let foreign = |reason: String| {
        Err(OpenError::ForeignFormat {
            path: path.to_owned(),
            reason,
        })
    };
    if !names.iter().any(|name| name == "CURRENT") {
        // The SYNCED file is written only after CURRENT is on disk.
        if names.iter().any(|name| name == damage::FILE) {
            return Err(OpenError::Damaged {
                path: path.to_owned(),
                reason: "its file CURRENT is missing".to_owned(),
            });
        }
        // A process that died while creating the database leaves only these files.
        let starts = ["LOCK", "LOG", "IDENTITY", "MANIFEST-", "OPTIONS-"];
        let ends = [".dbtmp", ".log"];
        let ours = |name: &String| {
            starts.iter().any(|start| name.starts_with(start))
                || ends.iter().any(|end| name.ends_with(end))
        };
        if names.iter().all(ours) {
            return Ok(());
        }
        names.retain(|name| !ours(name));
        names.sort();
        return foreign(format!("it has the file '{}'", names[0]));
    }
    let families =
        DB::list_cf(&rocksdb::Options::default(), path).map_err(|error| classify(path, &error))?;
    match families
        .iter()
        .find(|name| *name != DEFAULT && !FAMILIES.contains(&name.as_str()))
    {
        Some(unknown) => foreign(format!("it has the column family '{unknown}'")),
        None => Ok(()),
    }
}

fn classify(path: &Path, error: &rocksdb::Error) -> OpenError {
    let reason = error.to_string();
    let path = path.to_owned();
    if reason.contains("lock") && (reason.contains("LOCK") || reason.contains("No locks available"))
    {
        return OpenError::Locked { path };
    }
    if is_disk_full(error) {
        return OpenError::DiskFull { path, reason };
    }
    // `check_contents` has found a database, so a file that it needs was lost.
    if reason.contains("No such file") {
        return OpenError::Damaged { path, reason };
    }
    match error.kind() {
        rocksdb::ErrorKind::Corruption => OpenError::Damaged { path, reason },
        rocksdb::ErrorKind::InvalidArgument | rocksdb::ErrorKind::NotSupported => {
            OpenError::ForeignFormat { path, reason }
        }
        _ => OpenError::Unreadable { path, reason },
    }
}

fn is_disk_full(error: &rocksdb::Error) -> bool {
    let text = error.to_string();
    text.contains("No space left") || text.contains("quota exceeded")
}

/// Formats an error, and adds recovery advice if the database is damaged.
pub(crate) fn describe(error: &rocksdb::Error) -> String {
    match error.kind() {
        rocksdb::ErrorKind::Corruption => format!("{error}; the disk has lost data. {REPLACE}"),
        _ if is_disk_full(error) => format!("the disk is full: {error}"),
        _ => error.to_string(),
    }
}

fn unreadable(path: &Path, error: &std::io::Error) -> OpenError {
    OpenError::Unreadable {
        path: path.to_owned(),
        reason: error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_with_other_files_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("raft")).unwrap();
        std::fs::write(dir.path().join("raft").join("holiday.jpg"), b"x").unwrap();
        let error = Db::open(dir.path()).unwrap_err();
        assert!(matches!(error, OpenError::ForeignFormat { .. }), "{error}");
        assert!(error.to_string().contains("holiday.jpg"));
    }

    #[test]
    fn a_foreign_database_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("raft");
        let mut options = rocksdb::Options::default();
        options.create_if_missing(true);
        let mut other = DB::open(&options, &path).unwrap();
        other.create_cf("photos", &options).unwrap();
        drop(other);
        let error = Db::open(dir.path()).unwrap_err();
        assert!(error.to_string().contains("photos"), "{error}");
    }

    #[test]
    fn new_existing_and_copied_directories_are_private() {
        let dir = tempfile::tempdir().unwrap();
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        let (path, copy) = (path_in(dir.path()), dir.path().join("copy"));
        drop(Db::open(dir.path()).unwrap());
        assert_eq!(mode(&path), 0o700);
        std::fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
        let (db, _closed) = Db::open(dir.path()).unwrap();
        db.copy_to(&copy).unwrap();
        assert_eq!((mode(&path), mode(&copy)), (0o700, 0o700));
    }

    #[test]
    fn a_directory_in_use_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (open, _closed) = Db::open(dir.path()).unwrap();
        let error = Db::open(dir.path()).unwrap_err();
        assert!(matches!(error, OpenError::Locked { .. }), "{error}");
        drop(open);
        Db::open(dir.path()).unwrap();
    }

    #[test]
    fn a_path_that_is_a_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        std::fs::write(&file, b"x").unwrap();
        let error = Db::open(&file).unwrap_err();
        assert!(matches!(error, OpenError::Unreadable { .. }), "{error}");
    }
}
