//! After data loss or corruption, a member either has everything that it acknowledged, or refuses
//! to start and explains how to replace it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::damage;
use crate::disk::db::{Db, META, path_in};
use crate::engine::types::{Entry, Vote};
use crate::log::LogStore;
use crate::snapshot::SnapshotStore;
use crate::testing::{Lines, Member, free_address, options, single};
use crate::{OpenError, Options, offline, simulation};

/// Runs a test that opens many directories on a simulated thread, which skips preallocation.
fn opening_many(test: impl FnOnce() + Send + 'static) {
    let thread = std::thread::spawn(|| {
        simulation::enter(1);
        test();
    });
    thread.join().unwrap();
}

/// Returns a directory for repeated opening, in memory if the system supports that.
fn place() -> tempfile::TempDir {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() {
        tempfile::tempdir_in(memory).unwrap()
    } else {
        tempfile::tempdir().unwrap()
    }
}

/// The state that a member must not lose.
#[derive(Debug, PartialEq)]
pub(super) struct Memory {
    vote: Option<Vote>,
    entries: Vec<Entry>,
    chunks: Vec<Bytes>,
}

/// Reads the durable state from a data directory, or returns the error from opening it.
pub(super) fn remember(data_dir: &Path) -> anyhow::Result<Memory> {
    let db = Arc::new(Db::open(data_dir)?.0);
    let log = LogStore::open(db.clone(), None)?;
    let snapshots = SnapshotStore::open(db)?;
    let entries = log.read(0, u64::MAX, usize::MAX);
    let chunks = snapshots
        .current()
        .map_or_else(|| Ok(Vec::new()), |current| current.chunks().collect());
    Ok(Memory {
        vote: log.state().vote,
        entries: entries?,
        chunks: chunks?,
    })
}

/// The files of a database, which can be written out again with changes.
struct Files(Vec<(String, Vec<u8>)>);

impl Files {
    fn read(data_dir: &Path) -> Self {
        let entries = std::fs::read_dir(path_in(data_dir)).unwrap();
        let mut files = Vec::new();
        for entry in entries {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap().to_owned();
            // The info log and the lock file hold no data.
            if !name.starts_with("LOG") && name != "LOCK" {
                files.push((name, std::fs::read(path).unwrap()));
            }
        }
        files.sort();
        Self(files)
    }

    fn get(&self, name: &str) -> &[u8] {
        &self.0.iter().find(|(other, _)| other == name).unwrap().1
    }

    /// Returns the write-ahead log that was written to last.
    fn newest_log(&self) -> &str {
        let logs = self.0.iter().filter(|(name, _)| name.ends_with(".log"));
        &logs.max().unwrap().0
    }

    /// Writes the files into a new directory. A change of `None` omits the file.
    fn write(&self, place: &Path, changes: &[(&str, Option<&[u8]>)]) -> PathBuf {
        let data_dir = place.join("member");
        if data_dir.exists() {
            std::fs::remove_dir_all(&data_dir).unwrap();
        }
        let directory = path_in(&data_dir);
        std::fs::create_dir_all(&directory).unwrap();
        for (name, bytes) in &self.0 {
            let change = changes.iter().find(|(changed, _)| changed == name);
            if let Some(bytes) = change.map_or(Some(bytes.as_slice()), |(_, bytes)| *bytes) {
                std::fs::write(directory.join(name), bytes).unwrap();
            }
        }
        data_dir
    }
}

async fn propose(member: &Member, lines: std::ops::Range<u32>) {
    for line in lines {
        let line = Bytes::from(format!("line {line}"));
        member.store.propose(line).await.unwrap();
    }
}

/// Creates a killed member with data in every type of file.
async fn killed(place: &Path) -> Options {
    let options = options(1, &free_address().await, &place.join("original"));
    let member = single(options.clone()).await;
    propose(&member, 0..3).await;
    member.store.take_snapshot().await;
    member
        .wait("a snapshot", |status| status.snapshot_index.0 > 0)
        .await;
    member.stop().await;
    // Reopening the log rewrites it into sorted files.
    let member = single(options.clone()).await;
    propose(&member, 3..5).await;
    member.stop().await;
    options
}

fn refuses_with_a_cure(error: &str) -> bool {
    error.contains("token create --replace") && error.contains("quorum recover")
}

/// Damages each file in every way: at this many offsets of the write-ahead log, and at that many of
/// the others, which have checksums over larger blocks.
async fn damage_every_file(log_offsets: usize, other_offsets: usize) {
    let place = place();
    let files = Files::read(&killed(place.path()).await.data_dir);
    opening_many(move || {
        let whole = remember(&files.write(place.path(), &[])).unwrap();
        assert!(whole.vote.is_some() && whole.entries.len() > 5 && !whole.chunks.is_empty());
        let mut refused = 0;
        let mut check = |what: &str, name: &str, bytes: Option<&[u8]>| {
            let changed = files.write(place.path(), &[(name, bytes)]);
            match remember(&changed) {
                Ok(memory) => assert!(memory == whole, "{what} of {name}: {memory:#?}"),
                Err(error) => {
                    let error = format!("{error:#}");
                    assert!(refuses_with_a_cure(&error), "{what} of {name}: {error}");
                    refused += 1;
                }
            }
        };
        for (name, bytes) in &files.0 {
            let is_log = name.ends_with(".log");
            let step = 1 + bytes.len() / if is_log { log_offsets } else { other_offsets };
            // The last byte belongs to the newest write, so it is always among them.
            for at in (0..bytes.len()).rev().step_by(step) {
                let mut flipped = bytes.clone();
                flipped[at] ^= 0x10;
                check(&format!("a flip at {at}"), name, Some(&flipped));
                check(&format!("a cut at {at}"), name, Some(&bytes[..at]));
                if step > 1 || at % 8 == 0 {
                    let mut zeroed = bytes.clone();
                    let end = bytes.len().min(at + 64);
                    zeroed[at..end].fill(0);
                    check(&format!("zeros at {at}"), name, Some(&zeroed));
                }
            }
            check("the loss", name, None);
        }
        assert!(refused > 3 * other_offsets, "only {refused} were refused");
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_never_causes_silent_data_loss() {
    damage_every_file(usize::MAX, 40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_damage_to_each_file_is_harmless_or_refused() {
    damage_every_file(16, 4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn power_failure_is_not_reported_as_damage() {
    let place = place();
    let options = options(1, &free_address().await, &place.path().join("original"));
    let member = single(options.clone()).await;
    propose(&member, 0..5).await;
    let before = Files::read(&options.data_dir);
    propose(&member, 5..6).await;
    member.stop().await;
    let after = Files::read(&options.data_dir);
    opening_many(move || {
        let acknowledged = remember(&before.write(place.path(), &[])).unwrap();
        let log = before.newest_log();
        let (synced, bytes) = (before.get(log).len(), after.get(log));
        assert!(bytes.len() > synced);
        // The `SYNCED` file may be stale, torn or missing.
        let number = before.get(damage::FILE);
        let numbers = [Some(number), Some(&number[..9]), Some(&[0; 40]), None];
        // Any part of the last write may be on disk.
        for end in synced..=bytes.len() {
            let mut hole = bytes.to_vec();
            hole[synced..end].fill(0);
            for (written, number) in [(&bytes[..end], end), (&hole, end + 1)] {
                let number = numbers[number % numbers.len()];
                let changes = [(log, Some(written)), (damage::FILE, number)];
                let memory = remember(&after.write(place.path(), &changes));
                let memory = memory.unwrap_or_else(|error| panic!("up to {end}: {error}"));
                let first = acknowledged.entries.len();
                assert_eq!(memory.entries[..first], acknowledged.entries);
                assert_eq!(memory.vote, acknowledged.vote);
            }
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_member_refuses_to_start_until_it_is_recovered() {
    let place = place();
    let options = killed(place.path()).await;
    let log = {
        let files = Files::read(&options.data_dir);
        let name = files.newest_log().to_owned();
        let mut bytes = files.get(&name).to_vec();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        (path_in(&options.data_dir).join(name), bytes)
    };
    std::fs::write(&log.0, &log.1).unwrap();
    // The second start must fail too, although the damaged file is gone.
    for _ in 0..2 {
        let Err(error) = Member::start(options.clone()).await else {
            panic!("it takes part");
        };
        assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
    }
    let survey = offline::survey(&options.data_dir).unwrap();
    assert!(
        survey
            .damage
            .is_some_and(|damage| damage.contains("synced write"))
    );
    let epoch = offline::next_epoch(survey.epoch, 1_700_000_000);
    let new_epoch = offline::NewEpoch::numbered(epoch);
    offline::recover(&options.data_dir, new_epoch, Lines::default()).unwrap();
    for round in 0..2 {
        let member = single(options.clone()).await;
        assert_eq!(member.lines()[..3], ["line 0", "line 1", "line 2"]);
        propose(&member, 10..12).await;
        assert_eq!(member.store.status().epoch, epoch, "round {round}");
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_from_an_older_version_opens_and_gains_damage_detection() {
    let place = place();
    let options = killed(place.path()).await;
    let file = path_in(&options.data_dir).join(damage::FILE);
    // Older versions wrote neither the numbers nor the file.
    let (db, _) = Db::open(&options.data_dir).unwrap();
    let mut batch = rocksdb::WriteBatch::default();
    batch.delete_range_cf(db.family(META), damage::KEY, b"synced0");
    db.write(batch, false).unwrap();
    drop(db);
    std::fs::remove_file(&file).unwrap();

    let member = single(options.clone()).await;
    assert_eq!(member.lines().len(), 5);
    propose(&member, 5..6).await;
    member.stop().await;
    assert!(file.exists());
    let log = path_in(&options.data_dir).join(Files::read(&options.data_dir).newest_log());
    std::fs::write(log, b"").unwrap();
    let error = Db::open(&options.data_dir).unwrap_err();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
}
