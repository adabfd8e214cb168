//! Disk space that the agent reserves in its work directory. If tasks fill the disk, the agent
//! releases the reserve, removes the sandboxes of terminated containers, and continues.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::FallocateFlags;

use crate::container::removal;

/// Enough space for checkpoints until tasks terminate and their sandboxes are removed.
const BYTES: u64 = 16 << 20;

fn path_of(work_dir: &Path) -> PathBuf {
    work_dir.join("disk-reserve")
}

/// Reserves the space, unless it is already reserved or the disk is nearly full.
///
/// # Errors
/// Fails if the filesystem cannot allocate the space.
pub fn take(work_dir: &Path) -> io::Result<()> {
    let path = path_of(work_dir);
    let is_taken = fs::metadata(&path).is_ok_and(|found| found.len() == BYTES);
    if is_taken || free_bytes(work_dir)? < 4 * BYTES {
        return Ok(());
    }
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)?;
    Ok(rustix::fs::fallocate(
        file,
        FallocateFlags::empty(),
        0,
        BYTES,
    )?)
}

/// Returns whether the reserve was released and has not been restored.
pub fn was_needed(work_dir: &Path) -> bool {
    fs::metadata(path_of(work_dir)).is_ok_and(|found| found.len() == 0)
}

/// Returns whether there is less space than an agent may need.
pub fn is_nearly_full(work_dir: &Path) -> bool {
    free_bytes(work_dir).is_ok_and(|free| free < BYTES)
}

/// Frees space on a full disk.
pub fn make_room(work_dir: &Path) {
    // Truncate the file instead of removing it, so that the next agent can tell what happened.
    if let Err(error) = File::create(path_of(work_dir)) {
        tracing::warn!(%error, "cannot release the disk space reserved for checkpoints");
    }
    let removed = removal::remove_all(work_dir);
    let work_dir = work_dir.display();
    tracing::warn!(%work_dir, removed, "disk is full; removed completed sandboxes");
}

fn free_bytes(work_dir: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(work_dir)?;
    Ok(disk.f_bavail * disk.f_frsize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_is_taken_released_and_taken_again() {
        let work = tempfile::tempdir().unwrap();
        let size = || fs::metadata(path_of(work.path())).unwrap().len();
        take(work.path()).unwrap();
        take(work.path()).unwrap();
        assert_eq!((size(), was_needed(work.path())), (BYTES, false));
        make_room(work.path());
        assert_eq!((size(), was_needed(work.path())), (0, true));
        take(work.path()).unwrap();
        assert_eq!((size(), was_needed(work.path())), (BYTES, false));
    }
}
