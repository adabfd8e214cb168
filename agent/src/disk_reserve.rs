//! Disk space that the agent reserves in its work directory. If tasks fill the disk, the agent
//! releases the reserve and continues.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::FallocateFlags;

/// Enough space for checkpoints until tasks terminate and their sandboxes are removed.
const BYTES: u64 = 16 << 20;
/// With less free space than this, a write can fail at any moment.
const FULL_BYTES: u64 = 1 << 20;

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

/// Returns how many bytes the disk lacks of what an agent may need, not counting a released reserve
/// as free.
pub fn lack(work_dir: &Path) -> u64 {
    let needed = BYTES * (1 + u64::from(was_needed(work_dir)));
    free_bytes(work_dir).map_or(0, |free| needed.saturating_sub(free))
}

/// Returns whether the disk is full, or has been so and has not recovered.
pub fn is_exhausted(work_dir: &Path) -> bool {
    was_needed(work_dir) || free_bytes(work_dir).is_ok_and(|free| free < FULL_BYTES)
}

/// Frees space on a full disk.
pub fn release(work_dir: &Path) {
    // Truncate the file instead of removing it, so that the next agent can tell what happened.
    match File::create(path_of(work_dir)) {
        Ok(_) => tracing::warn!("disk is full; released the space reserved for checkpoints"),
        Err(error) => tracing::warn!(%error, "cannot release the space reserved for checkpoints"),
    }
}

/// Returns the free bytes. A file system without a size, such as some tmpfs, is never full.
fn free_bytes(work_dir: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(work_dir)?;
    Ok(match disk.f_blocks {
        0 => u64::MAX,
        _ => disk.f_bavail.saturating_mul(disk.f_frsize),
    })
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
        release(work.path());
        assert_eq!((size(), was_needed(work.path())), (0, true));
        take(work.path()).unwrap();
        assert_eq!((size(), was_needed(work.path())), (BYTES, false));
    }
}
