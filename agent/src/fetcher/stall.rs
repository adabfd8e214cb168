//! Detects a stall in a transfer that reports no progress, such as a copy from a network file
//! system, by the size of what it has written.

use std::fs;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use caprock_model::DurationMs;

use super::error::{DownloadError, Error};

/// The number of measurements within the timeout. Counting them keeps a pause of the machine from
/// looking like a stall.
const MEASUREMENTS: u32 = 10;

/// Runs a transfer, and fails if `target` keeps its size for `limit`. The transfer is then left
/// behind, and ends with the fetcher's process.
pub fn watch<T: Send + 'static>(
    target: &Path,
    limit: Option<DurationMs>,
    transfer: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let Some(limit) = limit.map(|it| Duration::from_millis(it.0.unsigned_abs())) else {
        return Ok(transfer());
    };
    let (sender, result) = mpsc::channel();
    std::thread::Builder::new()
        .spawn(move || sender.send(transfer()).is_ok())
        .map_err(DownloadError::Io)?;
    let (mut size, mut unchanged) = (0, 0);
    while unchanged < MEASUREMENTS {
        match result.recv_timeout(limit / MEASUREMENTS) {
            Ok(done) => return Ok(done),
            Err(RecvTimeoutError::Disconnected) => panic!("the transfer has panicked"),
            Err(RecvTimeoutError::Timeout) => {}
        }
        let before = std::mem::replace(&mut size, size_of_tree(target));
        unchanged = if size == before { unchanged + 1 } else { 0 };
    }
    Err(DownloadError::Stalled(limit).into())
}

/// Adds up the sizes of a file or a directory. A file that the transfer renames meanwhile counts
/// as empty.
fn size_of_tree(path: &Path) -> u64 {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            entries.map(|it| 1 + size_of_tree(&it.path())).sum()
        }
        Ok(found) => found.len(),
        Err(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const LIMIT: Option<DurationMs> = Some(DurationMs(1_000));

    #[test]
    fn transfer_that_writes_nothing_fails() {
        let directory = tempfile::tempdir().unwrap();
        let (_sender, never) = mpsc::channel::<()>();
        let error = watch(directory.path(), LIMIT, move || never.recv()).unwrap_err();
        assert!(error.to_string().contains("no data received"), "{error}");
    }

    #[test]
    fn steady_transfer_outlasts_the_timeout() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = fs::File::create(directory.path().join("part")).unwrap();
        let slowly = move || {
            for _ in 0..100 {
                file.write_all(b"x").unwrap();
                std::thread::sleep(Duration::from_millis(20));
            }
        };
        watch(directory.path(), LIMIT, slowly).unwrap();
    }
}
