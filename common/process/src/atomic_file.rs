//! Replaces a file so that readers see either the old content or the new one. Only the owner can
//! read the new file.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// What the new content survives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Survives {
    /// Nothing is synced. After a power failure, the file may be old, empty or missing.
    ProcessCrash,
    /// The file and its directory are synced.
    PowerFailure,
}

/// Replaces a file that has one writer at a time. It also removes the temporary file of a writer
/// that has crashed.
pub fn replace(path: &Path, content: &[u8], survives: Survives) -> io::Result<()> {
    replace_through(&path.with_added_extension("new"), path, content, survives)
}

/// Replaces a file that other threads or processes may replace at the same time. A crash can leave
/// a hidden temporary file.
pub fn replace_concurrently(path: &Path, content: &[u8], survives: Survives) -> io::Result<()> {
    replace_through(&unique_sibling(path), path, content, survives)
}

/// Returns a hidden name in the same directory that no other thread or process uses.
pub fn unique_sibling(path: &Path) -> PathBuf {
    static LAST: AtomicU64 = AtomicU64::new(0);
    let number = LAST.fetch_add(1, Ordering::Relaxed);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.{}.{number}", std::process::id()))
}

fn replace_through(
    temporary: &Path,
    path: &Path,
    content: &[u8],
    survives: Survives,
) -> io::Result<()> {
    let is_synced = survives == Survives::PowerFailure;
    let mut file = create(temporary)?;
    let renamed = file.write_all(content).and_then(|()| {
        if is_synced {
            file.sync_all()?;
        }
        fs::rename(temporary, path)
    });
    // On a full disk, even an empty file takes space.
    if renamed.is_err()
        && let Err(error) = fs::remove_file(temporary)
    {
        tracing::debug!(?temporary, %error, "cannot remove a temporary file");
    }
    renamed?;
    if is_synced {
        sync_directory_of(path)?;
    }
    Ok(())
}

/// Does not reuse an existing file, which may be a link or have other permissions.
fn create(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    match options.write(true).create_new(true).mode(0o600).open(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            fs::remove_file(path)?;
            options.open(path)
        }
        opened => opened,
    }
}

fn sync_directory_of(path: &Path) -> io::Result<()> {
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty());
    match File::open(directory.unwrap_or(Path::new(".")))?.sync_all() {
        // Some network file systems, which may hold a home directory, cannot sync directories.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    fn leftover_is_removed_and_not_written_through() {
        let dir = tempfile::tempdir().unwrap();
        let [path, leftover, other] = ["key", "key.new", "other"].map(|it| dir.path().join(it));
        fs::write(&path, "old").unwrap();
        symlink(other, leftover).unwrap();
        replace(&path, b"new", Survives::PowerFailure).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn failure_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("directory");
        fs::create_dir(&path).unwrap();
        assert!(replace_concurrently(&path, b"new", Survives::ProcessCrash).is_err());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn concurrent_writers_never_expose_a_partial_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = &dir.path().join("file");
        std::thread::scope(|scope| {
            for writer in 0..4 {
                scope.spawn(move || {
                    for _ in 0..50 {
                        replace_concurrently(path, &[writer; 512], Survives::ProcessCrash).unwrap();
                        let read = fs::read(path).unwrap();
                        assert_eq!(read, [read[0]; 512]);
                    }
                });
            }
        });
    }
}
