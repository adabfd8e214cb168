//! Stores the agent's checkpoints in a dedicated RocksDB at `<work_dir>/meta`. Its buffers are
//! small, so that the agent uses little memory compared with its tasks.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use caprock_agent_core::checkpoint::Write;
use rocksdb::{BlockBasedOptions, Cache, DB, IteratorMode, Options, WriteBatch, WriteOptions};

use crate::container::removal;
use crate::disk_reserve;

/// The name of the store in a work directory of Mesos, which leaves `meta` free for the way back.
pub const BESIDE_MESOS: &str = "meta.caprock";

/// The version of the store's layout. Each record also has its own version.
const FORMAT: &str = "1";

/// The prefix of this module's own keys. Typed keys never start with zero.
const OWN: u8 = 0;
const FORMAT_KEY: &[u8] = b"\0caprock-agent-format";
const BOOT_KEY: &[u8] = b"\0boot-id";
const IP_KEY: &[u8] = b"\0advertised-ip";
const SIGNING_KEY: &[u8] = b"\0signing-key";

const MIB: usize = 1024 * 1024;

/// The reason why the store cannot be used. Each message is one line for an operator.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process has the store open.
    #[error("the work dir {} is in use by another agent", .0.display())]
    InUse(PathBuf),
    /// The directory was created by another program.
    #[error(
        "{} was not written by a Caprock agent; if it belongs to a stopped Mesos agent, \
         --replace-mesos-agent takes over its reservations and volumes",
        .0.display()
    )]
    Foreign(PathBuf),
    /// A later version of Caprock wrote the store.
    #[error("{} has format {found}; this version reads format {FORMAT}", .path.display())]
    Newer { path: PathBuf, found: String },
    /// The directory cannot be read or written.
    #[error("cannot use {}: {error}", .path.display())]
    Io { path: PathBuf, error: io::Error },
    /// Tasks have filled the disk.
    #[error(
        "the disk of the work dir {} is full: free some space, then start the agent",
        .0.display()
    )]
    Full(PathBuf),
    #[error("the checkpoint store is closed")]
    Closed,
    /// The database failed.
    #[error("the checkpoint store failed: {0}")]
    Database(#[from] rocksdb::Error),
}

/// The open store. While it is open no other process can open it.
#[derive(Debug)]
pub struct CheckpointStore {
    work_dir: PathBuf,
    path: PathBuf,
    /// The database, which is `None` after an attempt to reopen it has failed.
    db: Option<DB>,
}

impl CheckpointStore {
    /// Opens or creates the store in a work directory. If the disk is full, frees space first.
    pub fn open(work_dir: &Path) -> Result<Self, StoreError> {
        let (usual, beside) = (work_dir.join("meta"), work_dir.join(BESIDE_MESOS));
        let path = match beside.exists() && !usual.exists() {
            true => beside,
            false => usual,
        };
        let mut opened = Self::open_once(work_dir, path.clone());
        if let Err(StoreError::Full(_)) = opened {
            disk_reserve::release(work_dir);
            opened = Self::open_once(work_dir, path.clone());
        }
        // The collector cannot start without the store.
        if let Err(StoreError::Full(_)) = opened {
            let removed = removal::remove_all(work_dir);
            tracing::warn!(removed, "disk is full; removed completed sandboxes");
            opened = Self::open_once(work_dir, path);
        }
        opened
    }

    fn open_once(work_dir: &Path, path: PathBuf) -> Result<Self, StoreError> {
        refuse_foreign_dir(&path)?;
        let store = Self {
            work_dir: work_dir.to_path_buf(),
            db: Some(open_database(work_dir, &path)?),
            path,
        };
        let path = &store.path;
        store.check_format(path)?;
        // Checkpoints contain the environments of tasks. Earlier versions left them world-readable.
        if let Err(error) = fs::set_permissions(path, fs::Permissions::from_mode(0o700)) {
            let path = path.display();
            tracing::warn!(%path, %error, "cannot restrict the directory to its owner");
        }
        Ok(store)
    }

    fn db(&self) -> Result<&DB, StoreError> {
        self.db.as_ref().ok_or(StoreError::Closed)
    }

    /// Closes the database and opens it again. After a failed write, it rejects all others.
    pub fn reopen(&mut self) -> Result<(), StoreError> {
        // The lock is kept while the disk fails, and an empty store never replaces a missing one.
        let found = fs::metadata(self.path.join("CURRENT"));
        let writable = found.and_then(|_| crate::monitor::try_writing(&self.path));
        writable.map_err(|error| StoreError::Io {
            path: self.path.clone(),
            error,
        })?;
        self.db = None;
        self.db = Some(open_database(&self.work_dir, &self.path)?);
        Ok(())
    }

    fn check_format(&self, path: &Path) -> Result<(), StoreError> {
        match self.db()?.get(FORMAT_KEY)? {
            Some(found) if found == FORMAT.as_bytes() => Ok(()),
            Some(found) => {
                let found = String::from_utf8_lossy(&found).into_owned();
                Err(StoreError::Newer {
                    path: path.to_path_buf(),
                    found,
                })
            }
            None if self.db()?.iterator(IteratorMode::Start).next().is_some() => {
                Err(StoreError::Foreign(path.to_path_buf()))
            }
            None => self.put(FORMAT_KEY, FORMAT),
        }
    }

    /// Returns all records in order of their keys.
    pub fn records(&self) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let start = IteratorMode::From(&[OWN + 1], rocksdb::Direction::Forward);
        let mut records = Vec::new();
        for entry in self.db()?.iterator(start) {
            let (key, value) = entry?;
            records.push((Bytes::from(key), Bytes::from(value)));
        }
        Ok(records)
    }

    /// Writes the changes atomically and in order, syncing if any of them must survive a power
    /// loss. `written` is called before the sync. A full disk gets the reserve.
    pub fn write(
        &mut self,
        changes: &[Write],
        mut written: impl FnMut(),
    ) -> Result<(), StoreError> {
        match self.write_once(changes, &mut written) {
            Err(StoreError::Full(_)) => {
                disk_reserve::release(&self.work_dir);
                self.reopen()?;
                self.write_once(changes, written)
            }
            other => other,
        }
    }

    fn write_once(&self, changes: &[Write], written: impl FnOnce()) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        for change in changes {
            let key = change.key.encode();
            match &change.value {
                Some(value) => batch.put(&key, value),
                None => batch.delete(&key),
            }
        }
        let failed = |error| failure(&self.work_dir, error);
        self.db()?.write(batch).map_err(failed)?;
        written();
        if changes.iter().any(|change| change.outlasts_power) {
            self.db()?.flush_wal(true).map_err(failed)?;
        }
        Ok(())
    }

    /// Returns whether the boot ID differs from the recorded one.
    pub fn has_rebooted(&self, boot_id: &str) -> Result<bool, StoreError> {
        let known = self.db()?.get(BOOT_KEY)?;
        Ok(known.is_some_and(|known| known != boot_id.as_bytes()))
    }

    /// Records the boot ID. If this preceded the first checkpoint after a reboot, a crash in
    /// between would hide the reboot from the next start.
    pub fn note_boot(&self, boot_id: &str) -> Result<(), StoreError> {
        match self.db()?.get(BOOT_KEY)?.as_deref() == Some(boot_id.as_bytes()) {
            true => Ok(()),
            false => self.put(BOOT_KEY, boot_id),
        }
    }

    /// Returns the IP address that the agent last detected as its own.
    pub fn last_ip(&self) -> Result<Option<IpAddr>, StoreError> {
        let stored = self.db()?.get(IP_KEY)?;
        Ok(stored.and_then(|text| String::from_utf8_lossy(&text).parse().ok()))
    }

    /// Stores the IP address that the agent has detected as its own.
    pub fn note_ip(&self, ip: IpAddr) -> Result<(), StoreError> {
        if self.last_ip()? == Some(ip) {
            return Ok(());
        }
        self.put(IP_KEY, ip.to_string())
    }

    /// Returns the secret that signs the tokens of executors.
    pub fn signing_key(&self) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.db()?.get(SIGNING_KEY)?)
    }

    /// Stores the secret that signs the tokens of executors.
    pub fn note_signing_key(&self, secret: &[u8]) -> Result<(), StoreError> {
        self.put(SIGNING_KEY, secret)
    }

    fn put(&self, key: &[u8], value: impl AsRef<[u8]>) -> Result<(), StoreError> {
        let written = self.db()?.put_opt(key, value, &durably());
        written.map_err(|error| failure(&self.work_dir, error))
    }
}

fn durably() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.set_sync(true);
    options
}

fn open_database(work_dir: &Path, path: &Path) -> Result<DB, StoreError> {
    DB::open(&options(), path).map_err(|error| match failure(work_dir, error) {
        // RocksDB names the lock file in its message and has no code for this case.
        StoreError::Database(error) if error.as_ref().contains("lock") => {
            StoreError::InUse(work_dir.to_path_buf())
        }
        other => other,
    })
}

/// Classifies an error by its text, because RocksDB does not pass on the system's error code.
fn failure(work_dir: &Path, error: rocksdb::Error) -> StoreError {
    let texts = ["No space left on device", "Disk quota exceeded"];
    match texts.iter().any(|text| error.as_ref().contains(text)) {
        true => StoreError::Full(work_dir.to_path_buf()),
        false => StoreError::Database(error),
    }
}

/// Rejects a directory that belongs to another program, such as Mesos, which uses the same name.
fn refuse_foreign_dir(path: &Path) -> Result<(), StoreError> {
    let failed = |error| StoreError::Io {
        path: path.to_path_buf(),
        error,
    };
    let mut entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other.map_err(failed)?,
    };
    let is_empty = entries.next().is_none();
    if is_empty || path.join("CURRENT").exists() || path.join("LOCK").exists() {
        return Ok(());
    }
    Err(StoreError::Foreign(path.to_path_buf()))
}

fn options() -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&Cache::new_lru_cache(MIB));
    table.set_cache_index_and_filter_blocks(true);
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&table);
    options.set_write_buffer_size(MIB);
    options.set_max_write_buffer_number(2);
    options.set_max_total_wal_size(4 * MIB as u64);
    options.set_target_file_size_base(4 * MIB as u64);
    options.set_max_open_files(64);
    options.set_max_background_jobs(2);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(MIB);
    options.set_compression_type(rocksdb::DBCompressionType::None);
    options
}

#[cfg(test)]
mod tests {
    use caprock_agent_core::checkpoint::Key;
    use caprock_model::FrameworkId;

    use super::*;

    fn put(key: Key, value: &'static str) -> Write {
        Write {
            key,
            value: Some(Bytes::from(value)),
            outlasts_power: true,
        }
    }

    fn framework(id: &str) -> Key {
        Key::Framework(FrameworkId::from(id))
    }

    #[test]
    fn written_records_survive_a_restart() {
        let work = tempfile::tempdir().unwrap();
        {
            let mut store = CheckpointStore::open(work.path()).unwrap();
            assert_eq!(store.records().unwrap(), []);
            store
                .write(&[put(framework("b"), "2"), put(Key::Fence, "1")], || {})
                .unwrap();
            let delete = Write {
                key: framework("b"),
                value: None,
                outlasts_power: true,
            };
            store
                .write(
                    &[put(framework("c"), "3"), delete, put(framework("a"), "0")],
                    || {},
                )
                .unwrap();
        }
        let store = CheckpointStore::open(work.path()).unwrap();
        let expected: Vec<(Bytes, Bytes)> = [
            (Key::Fence.encode(), "1"),
            (framework("a").encode(), "0"),
            (framework("c").encode(), "3"),
        ]
        .map(|(key, value)| (key, Bytes::from(value)))
        .into();
        assert_eq!(store.records().unwrap(), expected);
    }

    #[test]
    fn two_agents_do_not_share_a_work_dir() {
        let work = tempfile::tempdir().unwrap();
        let _first = CheckpointStore::open(work.path()).unwrap();
        let second = CheckpointStore::open(work.path());
        assert!(matches!(second, Err(StoreError::InUse(_))), "{second:?}");
    }

    #[test]
    fn foreign_and_newer_stores_are_left_alone() {
        let work = tempfile::tempdir().unwrap();
        fs::create_dir_all(work.path().join("meta/slaves")).unwrap();
        let opened = CheckpointStore::open(work.path());
        assert!(matches!(opened, Err(StoreError::Foreign(_))), "{opened:?}");

        let work = tempfile::tempdir().unwrap();
        DB::open(&options(), work.path().join("meta"))
            .unwrap()
            .put(b"x", b"y")
            .unwrap();
        let opened = CheckpointStore::open(work.path());
        assert!(matches!(opened, Err(StoreError::Foreign(_))), "{opened:?}");

        let work = tempfile::tempdir().unwrap();
        DB::open(&options(), work.path().join("meta"))
            .unwrap()
            .put(FORMAT_KEY, "2")
            .unwrap();
        let opened = CheckpointStore::open(work.path());
        assert!(
            matches!(opened, Err(StoreError::Newer { .. })),
            "{opened:?}"
        );
    }

    #[test]
    fn a_reboot_is_noticed_until_it_is_recorded() {
        let work = tempfile::tempdir().unwrap();
        let store = CheckpointStore::open(work.path()).unwrap();
        assert!(!store.has_rebooted("one").unwrap(), "the first start");
        store.note_boot("one").unwrap();
        assert!(!store.has_rebooted("one").unwrap());
        assert!(store.has_rebooted("two").unwrap() && store.has_rebooted("two").unwrap());
        store.note_boot("two").unwrap();
        assert!(!store.has_rebooted("two").unwrap());
        assert_eq!(store.records().unwrap(), []);
    }
}
