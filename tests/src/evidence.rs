//! Keeps the logs and the directories of a test that fails.
//!
//! A test that returns an error drops its cluster just as one that passes, so only the test's
//! caller knows the result. A test therefore never deletes its directories, but lists them for
//! `script/lib/run-test`, which deletes them after a success. Cargo and nextest start tests through
//! that script.

use std::cell::RefCell;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tempfile::TempDir;

/// The variable that names the file in which a test lists its directories.
const LIST: &str = "CAPROCK_TEST_DIRECTORIES";
const LARGE_FILE_BYTES: u64 = 1 << 20;

thread_local! {
    static OF_THIS_TEST: RefCell<Vec<ShrinkOnDrop>> = const { RefCell::new(Vec::new()) };
}

/// A directory that loses its large files when its test ends. `cargo test` runs hundreds of tests
/// in one process, and until that exits, each cluster would occupy about 60 MB.
struct ShrinkOnDrop(PathBuf);

impl Drop for ShrinkOnDrop {
    fn drop(&mut self) {
        // This only saves space, so a file that cannot be changed does not fail the test.
        drop(fs::metadata(&self.0).and_then(|root| shrink(&self.0, root.dev())));
    }
}

/// Deletes large files other than logs, and frees the space that RocksDB has preallocated.
fn shrink(path: &Path, device: u64) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.dev() != device {
        return Ok(());
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            drop(shrink(&entry?.path(), device));
        }
    } else if metadata.is_file() && metadata.blocks() * 512 > LARGE_FILE_BYTES {
        let is_log = path.extension().is_some_and(|it| it == "log");
        if is_log || metadata.len() <= LARGE_FILE_BYTES {
            let file = OpenOptions::new().write(true).open(path)?;
            file.set_len(metadata.len())?;
        } else {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Returns whether this is the thread of a test, which is named after the test. Programs such as
/// `caprock-make-fixtures` also use the harness.
fn is_test() -> bool {
    let thread = std::thread::current();
    let name = thread.name();
    name.is_some_and(|name| name != "main" && !name.starts_with("tokio-"))
}

/// Makes the processes of a test print the end of their logs, which a failed test then shows.
pub(crate) fn print_logs() {
    if is_test() {
        caprock_local_cluster::print_logs_on_drop();
    }
}

/// Creates an empty directory for one cluster. It is kept unless the test passes.
pub fn test_dir() -> Result<TempDir> {
    print_logs();
    let always_keep = std::env::var_os("CAPROCK_TEST_KEEP").is_some();
    let dir = tempfile::Builder::new()
        .prefix("caprock-test-")
        .disable_cleanup(always_keep || is_test())
        .tempdir()?;
    // With nextest, each test has a process of its own.
    if is_test() && !always_keep && std::env::var_os("NEXTEST").is_none() {
        OF_THIS_TEST.with_borrow_mut(|dirs| dirs.push(ShrinkOnDrop(dir.path().to_owned())));
    }
    let path = dir.path().display();
    eprintln!("the cluster's directory is {path}");
    if let Some(list) = std::env::var_os(LIST).filter(|_| !always_keep) {
        // A single write keeps the lines of concurrent tests apart.
        OpenOptions::new()
            .append(true)
            .open(&list)
            .and_then(|mut file| file.write_all(format!("{path}\n").as_bytes()))
            .with_context(|| format!("cannot append to {}", list.display()))?;
    }
    Ok(dir)
}
