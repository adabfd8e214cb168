//! Detects a damaged log.
//!
//! RocksDB reads its write-ahead log up to the first unreadable record, and drops the rest without
//! an error. That is correct after a power failure, when the last writes were not synced and may be
//! torn. But if the record was synced, this member loses entries and votes that it has
//! acknowledged.
//!
//! Every synced write therefore has a sequence number, and starts only after the previous one is on
//! disk. The database keeps the last 1024 numbers. The file `SYNCED` next to it holds the latest
//! number, and is written after the sync. The log is damaged
//!
//! * if the numbers in the database have a gap, because a write starts only when the previous one
//!   is on disk;
//! * if `SYNCED` has a higher number than the database;
//! * if the part of RocksDB's `MANIFEST` that `SYNCED` has a checksum of has changed.
//!
//! `SYNCED` itself is never synced, so it adds no latency. After a power failure it may hold any
//! earlier value, or be torn or missing, which counts as 0. None of these exceeds what is on disk,
//! so a healthy log is never rejected. However, damage to the very last writes before a power
//! failure may go undetected.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rocksdb::{ColumnFamily, DB, Direction, IteratorMode, WriteBatch};

use crate::disk::checksum::Digest;

/// The name of the file in the database directory.
pub(crate) const FILE: &str = "SYNCED";
/// The key prefix of the sequence numbers in the database.
pub(crate) const KEY: &[u8] = b"synced/";
/// How many sequence numbers are kept. This exceeds the number of writes in one unreadable block of
/// the write-ahead log (32 KiB).
const KEPT: u64 = 1024;

/// The numbers of synced writes.
#[derive(Debug)]
pub(crate) struct Synced {
    last: u64,
    record: Record,
}

impl Synced {
    /// Reads `SYNCED` and checks the list of files. It must be called before the database is
    /// opened, since RocksDB changes its files then.
    pub(crate) fn open(directory: &Path) -> Self {
        let mut record = Record::open(directory);
        if record.noted.manifest.is_damaged(directory) {
            // Record a sequence number that the database does not have, so that `load` detects the
            // damage from now on. If the file cannot be written, the in-memory copy still has this
            // effect until the process exits.
            let missing = record.noted.number + 1;
            record.note(missing);
            record.noted.number = missing;
        }
        Self { last: 0, record }
    }

    /// Reads the sequence numbers from the open database, and describes any missing write.
    pub(crate) fn load(
        &mut self,
        rocks: &DB,
        meta: &ColumnFamily,
    ) -> Result<Option<String>, rocksdb::Error> {
        let mut numbers = BTreeSet::new();
        for item in rocks.iterator_cf(meta, IteratorMode::From(KEY, Direction::Forward)) {
            let (key, value) = item?;
            if !key.starts_with(KEY) {
                break;
            }
            numbers.extend(<[u8; 8]>::try_from(&*value).map(u64::from_be_bytes));
        }
        let last = numbers.last().copied().unwrap_or(0);
        self.last = last;
        let first = last.saturating_sub(KEPT - 1).max(1);
        let gap = (first..=last).find(|number| !numbers.contains(number));
        let noted = self.record.noted.number;
        Ok(match gap {
            Some(gap) => Some(format!("synced write {gap} of {last} is missing")),
            None if noted > last => Some(format!("it ends before synced write {noted}")),
            None => None,
        })
    }

    /// Adds the next sequence number to a write that will be synced.
    pub(crate) fn add_number(&self, meta: &ColumnFamily, batch: &mut WriteBatch) {
        put(meta, batch, self.last + 1);
    }

    /// Records that the write with the latest sequence number is synced.
    pub(crate) fn confirm(&mut self) {
        self.last += 1;
        if self.last > self.record.noted.number {
            self.record.note(self.last);
        }
    }

    /// Adds new numbers without a gap to the batch, so that the database counts as undamaged again.
    pub(crate) fn accept_loss(&mut self, meta: &ColumnFamily, batch: &mut WriteBatch) {
        let first = self.last.max(self.record.noted.number) + 1;
        self.last = first + KEPT;
        for number in first..=self.last {
            put(meta, batch, number);
        }
    }
}

fn put(meta: &ColumnFamily, batch: &mut WriteBatch, number: u64) {
    let place = (number % KEPT).to_be_bytes();
    batch.put_cf(meta, [KEY, &place].concat(), number.to_be_bytes());
}

/// The contents of the `SYNCED` file.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct SyncedState {
    number: u64,
    manifest: Manifest,
}

impl SyncedState {
    /// Reads the file, which a new database does not have yet.
    fn read(directory: &Path) -> io::Result<Self> {
        match std::fs::read(directory.join(FILE)) {
            Ok(bytes) => Self::decode(&bytes).ok_or_else(|| {
                let text = "wrong length or checksum, which a power failure can cause";
                io::Error::new(io::ErrorKind::InvalidData, text)
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    fn encode(self) -> Vec<u8> {
        let Manifest { id, length, digest } = self.manifest;
        let fields = [self.number, id, length, digest];
        let mut bytes = fields.map(u64::to_be_bytes).concat();
        bytes.extend(digest_of(&bytes).to_be_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let field = |place: usize| {
            let bytes = bytes.get(place * 8..place * 8 + 8)?;
            Some(u64::from_be_bytes(bytes.try_into().ok()?))
        };
        let noted = Self {
            number: field(0)?,
            manifest: Manifest {
                id: field(1)?,
                length: field(2)?,
                digest: field(3)?,
            },
        };
        (noted.encode() == bytes).then_some(noted)
    }
}

fn digest_of(bytes: &[u8]) -> u64 {
    let mut digest = Digest::default();
    digest.add(bytes);
    digest.value()
}

/// A prefix of RocksDB's append-only `MANIFEST` that is known to have been on disk. RocksDB reads
/// the manifest up to the first record that appears truncated, and forgets the files listed after
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Manifest {
    id: u64,
    length: u64,
    digest: u64,
}

impl Manifest {
    fn path(directory: &Path, id: u64) -> PathBuf {
        directory.join(format!("MANIFEST-{id:06}"))
    }

    /// Updates the checksum if the manifest has grown or been replaced.
    fn update(&mut self, directory: &Path) -> io::Result<()> {
        let same = std::fs::metadata(Self::path(directory, self.id));
        if same.is_ok_and(|file| file.len() == self.length) {
            return Ok(());
        }
        let current = std::fs::read_to_string(directory.join("CURRENT"))?;
        let id = current.trim_end().trim_start_matches("MANIFEST-").parse();
        let id = id.map_err(io::Error::other)?;
        let path = Self::path(directory, id);
        let bytes = std::fs::read(&path)?;
        File::open(&path)?.sync_data()?;
        *self = Self {
            id,
            length: bytes.len() as u64,
            digest: digest_of(&bytes),
        };
        Ok(())
    }

    /// Returns whether the manifest no longer starts with the recorded prefix. A missing manifest
    /// has either been replaced, or is reported by RocksDB.
    fn is_damaged(&self, directory: &Path) -> bool {
        let length = usize::try_from(self.length).unwrap_or(usize::MAX);
        match std::fs::read(Self::path(directory, self.id)) {
            Ok(bytes) => bytes
                .get(..length)
                .is_none_or(|bytes| digest_of(bytes) != self.digest),
            Err(_) => false,
        }
    }
}

/// The `SYNCED` file and its latest contents. It is always overwritten in place.
#[derive(Debug)]
struct Record {
    directory: PathBuf,
    noted: SyncedState,
    file: Option<File>,
    has_failed: bool,
}

impl Record {
    fn open(directory: &Path) -> Self {
        let noted = SyncedState::read(directory).unwrap_or_else(|error| {
            tracing::warn!(
                directory = %directory.display(),
                %error,
                "cannot read the SYNCED file; damage at the end of the log may go undetected"
            );
            SyncedState::default()
        });
        Self {
            directory: directory.to_owned(),
            noted,
            file: None,
            has_failed: false,
        }
    }

    fn note(&mut self, number: u64) {
        match self.try_note(number) {
            Ok(()) => self.noted.number = number,
            // The file then lags behind the database, which is harmless.
            Err(error) if !self.has_failed => {
                self.has_failed = true;
                tracing::warn!(
                    directory = %self.directory.display(),
                    %error,
                    "cannot write the SYNCED file; damage at the end of the log may go undetected"
                );
            }
            Err(_) => {}
        }
    }

    fn try_note(&mut self, number: u64) -> io::Result<()> {
        self.noted.manifest.update(&self.directory)?;
        let manifest = self.noted.manifest;
        let file = match self.file.take() {
            Some(file) => file,
            None => OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(false)
                .open(self.directory.join(FILE))?,
        };
        let bytes = SyncedState { number, manifest }.encode();
        self.file.insert(file).write_all_at(&bytes, 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn torn_file_is_an_error_but_a_missing_one_is_not() {
        let temporary = tempfile::tempdir().unwrap();
        let (directory, empty) = (temporary.path(), SyncedState::default());
        assert_eq!(SyncedState::read(directory).unwrap(), empty);

        let state = SyncedState { number: 7, ..empty };
        let mut bytes = state.encode();
        std::fs::write(directory.join(FILE), &bytes).unwrap();
        assert_eq!(SyncedState::read(directory).unwrap(), state);

        bytes[0] ^= 1;
        for length in [0, 9, bytes.len()] {
            std::fs::write(directory.join(FILE), &bytes[..length]).unwrap();
            let error = SyncedState::read(directory).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
            assert_eq!(Record::open(directory).noted, empty);
        }
    }
}
