//! The cache for URIs with `cache: true` or a checksum. Each user has a directory in it, as in
//! Mesos, and one more for each team. Fetcher processes fill it, using a file lock so that
//! concurrent tasks share one download, and the agent evicts the least recently used entries.
//!
//! The agent keeps the chunks of each owner's trees here too, where no task can read them.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use caprock_model::tree;
use rustix::fs::{Mode, OFlags};
use sha2::{Digest, Sha256};

use super::error::{DownloadError, Error};

use crate::container::account::Account;
use crate::container::sandbox::{create_directories, own};

/// Extension of a download in progress, which is also the lock of its entry.
const PARTIAL: &str = "part";
/// Stands for the user in the name of a directory of chunks.
const CHUNKS: &str = "chunks";

/// The cache as the agent manages it.
#[derive(Debug, Clone)]
pub struct Cache {
    root: PathBuf,
    max_bytes: u64,
}

impl Cache {
    /// Empties the cache, as Mesos does when the agent starts. Returns `None` if `max_bytes` is 0.
    pub fn open(root: PathBuf, max_bytes: u64) -> io::Result<Option<Self>> {
        if max_bytes > 0 {
            create_directories(&root)?;
        }
        let cache = Self { root, max_bytes };
        cache.shrink_to(0)?;
        Ok((max_bytes > 0).then_some(cache))
    }

    pub fn dir(&self) -> &Path {
        &self.root
    }

    /// Creates the directory of a user in a team, because two teams can share a user. `None` is the
    /// default team.
    pub fn directory_of(
        &self,
        account: Option<&Account>,
        team: Option<&str>,
    ) -> io::Result<PathBuf> {
        let user = account.map_or("agent".into(), |account| account.uid.to_string());
        let directory = self.path_of(&user, team);
        create_private(&directory)?;
        own(&directory, account)?;
        Ok(directory)
    }

    /// Returns the path of an owner's chunk, which need not exist.
    pub fn chunk_path(&self, owner: &str, digest: tree::Digest) -> PathBuf {
        self.path_of(CHUNKS, Some(owner)).join(digest.to_string())
    }

    fn path_of(&self, user: &str, owner: Option<&str>) -> PathBuf {
        self.root.join(match owner {
            Some(owner) => format!("{user}-{}", hex::encode(Sha256::digest(owner))),
            None => user.to_owned(),
        })
    }

    /// Enforces the size limit. Eviction does not disturb a fetcher that is copying an entry,
    /// because the fetcher has the file open.
    pub fn evict(&self) -> io::Result<()> {
        self.shrink_to(self.max_bytes)
    }

    /// Evicts all entries.
    pub fn clear(&self) -> io::Result<()> {
        self.shrink_to(0)
    }

    /// Evicts entries. It touches only the cache's own files, because `--fetcher-cache-dir` may
    /// name a directory that also has others.
    fn shrink_to(&self, max_bytes: u64) -> io::Result<()> {
        let users = match fs::read_dir(&self.root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            other => other?,
        };
        let mut entries = Vec::new();
        for user in users {
            let user = user?;
            if !user.file_type()?.is_dir() || !is_user_name(&user.file_name().to_string_lossy()) {
                continue;
            }
            for entry in fs::read_dir(user.path())? {
                let entry = entry?;
                let path = entry.path();
                if !is_entry(&path) {
                    continue;
                }
                // It may have been renamed or evicted meanwhile.
                let Some(metadata) = entry.metadata().ok().filter(fs::Metadata::is_file) else {
                    continue;
                };
                if path.extension().is_some_and(|end| end == PARTIAL) {
                    remove_abandoned(&path)?;
                } else {
                    entries.push((metadata.modified()?, metadata.len(), path));
                }
            }
        }
        entries.sort();
        let (mut total, mut is_full) = (0, max_bytes == 0);
        for (_, size, path) in entries.into_iter().rev() {
            // A file that is larger than the whole cache must not evict the others.
            is_full |= size <= max_bytes && total + size > max_bytes;
            if is_full || size > max_bytes {
                remove(&path)?;
            } else {
                total += size;
            }
        }
        Ok(())
    }
}

fn create_private(directory: &Path) -> io::Result<()> {
    create_directories(directory)?;
    fs::set_permissions(directory, Permissions::from_mode(0o700))
}

/// Writes a chunk without syncing it, because the cache is emptied when the agent starts. No other
/// caller may write the same chunk meanwhile.
pub fn write_chunk(path: &Path, data: &[u8]) -> io::Result<()> {
    path.parent().map_or(Ok(()), create_private)?;
    let partial = path.with_extension(PARTIAL);
    let mut file = File::create(&partial)?;
    // Eviction removes a partial file that is not locked, so also that of a failed write.
    file.lock()?;
    file.write_all(data)?;
    fs::rename(&partial, path)
}

/// Opens a chunk, and marks it as recently used.
pub fn open_chunk(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    file.set_modified(SystemTime::now())?;
    Ok(file)
}

fn is_user_name(name: &str) -> bool {
    let user = match name.split_once('-') {
        Some((user, owner)) if is_digest(owner.as_bytes()) => user,
        _ if name == CHUNKS => return false,
        _ => name,
    };
    user == "agent" || user == CHUNKS || user.parse::<u32>().is_ok()
}

fn is_digest(text: &[u8]) -> bool {
    text.len() == 64 && text.iter().all(u8::is_ascii_hexdigit)
}

/// Returns whether a file is a cache entry. Entries are named by the SHA-256 digest of their URI.
fn is_entry(path: &Path) -> bool {
    let stem = path.file_stem().unwrap_or_default().as_encoded_bytes();
    is_digest(stem) && path.extension().is_none_or(|end| end == PARTIAL)
}

/// Removes the partial download of a fetcher that was killed.
fn remove_abandoned(path: &Path) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    match rustix::fs::open(path, flags, Mode::empty()).map(File::from) {
        Ok(file) if file.try_lock().is_ok() && is_at(&file, path) => remove(path),
        _ => Ok(()),
    }
}

fn is_at(file: &File, path: &Path) -> bool {
    let found = file.metadata().ok().zip(fs::symlink_metadata(path).ok());
    found.is_some_and(|(open, named)| open.ino() == named.ino())
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Copies a URI from a user's cache directory to `target`. If it is not cached, calls `download`
/// with the path to write to, or waits for the fetcher that is already downloading it. As in Mesos,
/// a cache that is full or unusable is bypassed.
pub fn fetch(
    directory: &Path,
    uri: &str,
    target: &Path,
    download: impl Fn(&Path) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut cached = match open_or_download(directory, uri, &download) {
        Err(error @ (Error::File { .. } | Error::Download(DownloadError::Write(_)))) => {
            // This message goes to the task's log. If that disk is full too, the download reports
            // the error.
            let _ = writeln!(io::stderr(), "Bypassing the fetcher cache: {error}");
            return download(target);
        }
        other => other?,
    };
    let copied = File::create(target).and_then(|mut file| io::copy(&mut cached, &mut file));
    copied
        .map(drop)
        .map_err(|error| Error::file("write", target, error))
}

/// Removes a URI, so that the next task downloads it again.
pub fn forget(directory: &Path, uri: &str) -> Result<(), Error> {
    let entry = entry_of(directory, uri);
    remove(&entry).map_err(|error| Error::file("remove", &entry, error))
}

fn entry_of(directory: &Path, uri: &str) -> PathBuf {
    directory.join(hex::encode(Sha256::digest(uri)))
}

fn open_or_download(
    directory: &Path,
    uri: &str,
    download: impl FnOnce(&Path) -> Result<(), Error>,
) -> Result<File, Error> {
    let failed = |error| Error::file("use", directory, error);
    let entry = entry_of(directory, uri);
    let partial = entry.with_extension(PARTIAL);
    let cached = loop {
        match File::open(&entry) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => break other.map_err(failed)?,
        }
        let mut options = File::options();
        let lock = options.read(true).append(true).create(true).open(&partial);
        let lock = lock.map_err(failed)?;
        lock.lock().map_err(failed)?;
        // The previous holder of the lock may have renamed or removed the file.
        if is_at(&lock, &partial) && !entry.exists() {
            if let Err(error) = download(&partial) {
                // The space may be needed for a download that bypasses the cache.
                remove(&partial).map_err(failed)?;
                return Err(error);
            }
            fs::rename(&partial, &entry).map_err(failed)?;
            lock.unlock().map_err(failed)?;
            break lock;
        }
    };
    cached.set_modified(SystemTime::now()).map_err(failed)?;
    Ok(cached)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::*;

    #[test]
    fn concurrent_fetchers_share_one_download_after_a_failed_one() {
        let work = tempfile::tempdir().unwrap();
        let cache = Cache::open(work.path().join("fetcher-cache"), 100)
            .unwrap()
            .unwrap();
        let directory = cache.directory_of(None, None).unwrap();
        let broken = |path: &Path| {
            fs::write(path, "half of the file").unwrap();
            Err(Error::Empty)
        };
        fetch(&directory, "u", &work.path().join("failed"), broken).unwrap_err();
        let downloads = AtomicUsize::new(0);
        let download = |path: &Path| {
            downloads.fetch_add(1, Ordering::SeqCst);
            // Eviction must leave a download in progress alone.
            cache.evict().unwrap();
            fs::write(path, "data").map_err(|error| Error::file("write", path, error))
        };
        std::thread::scope(|scope| {
            for number in 0..8 {
                let (directory, target) = (&directory, work.path().join(number.to_string()));
                scope.spawn(move || {
                    fetch(directory, "u", &target, download).unwrap();
                    assert_eq!(fs::read_to_string(target).unwrap(), "data");
                });
            }
        });
        assert_eq!(downloads.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn chunks_are_private_kept_apart_by_owner_and_evicted() {
        let work = tempfile::tempdir().unwrap();
        let cache = Cache::open(work.path().to_owned(), 3).unwrap().unwrap();
        let digest = tree::Digest::of(b"data");
        let (own, other) = (cache.chunk_path("a", digest), cache.chunk_path("b", digest));
        write_chunk(&own, b"data").unwrap();
        assert!(open_chunk(&own).is_ok() && open_chunk(&other).is_err());
        let directory = own.parent().unwrap().metadata().unwrap();
        assert_eq!(directory.mode() & 0o777, 0o700);
        cache.evict().unwrap();
        assert!(!own.exists());
        let of_team = |team| cache.directory_of(None, team).unwrap();
        assert_ne!(of_team(Some("a")), of_team(Some("b")));
    }

    #[test]
    fn full_or_missing_cache_is_bypassed() {
        let (cache, sandbox) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let download = |path: &Path| {
            fs::write(path, "data").unwrap();
            match path.starts_with(cache.path()) {
                true => Err(DownloadError::Write(io::ErrorKind::StorageFull.into()).into()),
                false => Ok(()),
            }
        };
        for (directory, name) in [("", "first"), ("missing", "second")] {
            let target = sandbox.path().join(name);
            fetch(&cache.path().join(directory), "u", &target, download).unwrap();
            assert_eq!(fs::read_to_string(target).unwrap(), "data");
        }
        assert_eq!(fs::read_dir(cache.path()).unwrap().count(), 0);
    }

    #[test]
    fn least_recently_used_and_oversized_entries_are_evicted() {
        let work = tempfile::tempdir().unwrap();
        let cache = Cache::open(work.path().join("fetcher-cache"), 100)
            .unwrap()
            .unwrap();
        let directory = cache.directory_of(None, None).unwrap();
        let entry = |uri: &str| hex::encode(Sha256::digest(uri));
        let files = [
            (entry("old"), 10),
            (entry("middle"), 60),
            (entry("new"), 40),
            (entry("huge"), 101),
            (entry("abandoned") + ".part", 1),
            ("not-of-the-cache".into(), 500),
        ];
        for (age, (name, size)) in (0..).zip(files.clone()) {
            let file = File::create(directory.join(name)).unwrap();
            file.set_len(size).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(age))
                .unwrap();
        }
        cache.evict().unwrap();
        let kept = files.map(|(name, _)| directory.join(name).exists());
        assert_eq!(kept, [false, true, true, false, false, true]);
        Cache::open(work.path().join("fetcher-cache"), 100).unwrap();
        assert_eq!(fs::read_dir(directory).unwrap().count(), 1);
    }
}
