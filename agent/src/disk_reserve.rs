//! Space that the agent keeps for itself on the disk of its work dir. When tasks have filled that
//! disk, the agent gives the reserve up, removes the sandboxes of containers that are over, and
//! goes on.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::FallocateFlags;

use crate::containerizer::collector;

/// For the checkpoints until tasks have ended and their sandboxes are removed.
const BYTES: u64 = 16 << 20;

fn path_of(work_dir: &Path) -> PathBuf {
    work_dir.join("disk-reserve")
}

/// Takes the space, unless it is taken or there is not much more.
///
/// # Errors
/// The file system cannot do this.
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

/// Whether an agent has needed the space, and it was not taken again.
pub fn was_needed(work_dir: &Path) -> bool {
    fs::metadata(path_of(work_dir)).is_ok_and(|found| found.len() == 0)
}

/// Whether there is less space than an agent may need.
pub fn is_nearly_full(work_dir: &Path) -> bool {
    free_bytes(work_dir).is_ok_and(|free| free < BYTES)
}

/// Makes room on a disk that is full.
pub fn make_room(work_dir: &Path) {
    // Emptied, not removed: the next agent can tell by it what has happened.
    if let Err(error) = File::create(path_of(work_dir)) {
        tracing::warn!(%error, "cannot release the disk space reserved for checkpoints");
    }
    let removed = collector::remove_all(work_dir);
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
    fn the_reserve_is_taken_given_up_and_taken_again() {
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
