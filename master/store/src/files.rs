//! The files of chunks, in one directory `owner-HEX` for each owner. A large chunk is the file
//! `DIGEST`, and a small one is part of a pack. All functions block.
//!
//! A chunk appears only when it is complete and synced. Whatever does not have such a name is left
//! alone, because the directory may have other uses.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use caprock_model::tree::{Digest, MAX_MANIFEST_BYTES};
use caprock_process::atomic_file::{self, Survives};
use caprock_store_core::Key;
use caprock_store_core::disk::Disk;
use parking_lot::Mutex;
use rustix::io::Errno;

use crate::directory;
use crate::packs::{self, PACKED_BYTES_MAX, Packs};

pub(crate) const OWNER_PREFIX: &str = "owner-";
/// Two changes of a directory within this time may have the same timestamp.
const TIMESTAMP_STEP: Duration = Duration::from_secs(2);

/// The directory of a master's chunks.
#[derive(Debug)]
pub(crate) struct ChunkFiles {
    root: PathBuf,
    owners: Mutex<BTreeMap<Arc<str>, Arc<Owner>>>,
    /// Version 0.9.0 cannot read packs, so there are none while the cluster can return to it.
    writes_packs: AtomicBool,
}

#[derive(Debug)]
struct Owner {
    directory: PathBuf,
    packs: Mutex<Packs>,
    /// The timestamp that the directory had when its files were last confirmed.
    confirmed: Mutex<Option<SystemTime>>,
}

impl Owner {
    fn path(&self, digest: Digest) -> PathBuf {
        self.directory.join(digest.to_string())
    }
}

impl ChunkFiles {
    pub fn open(root: PathBuf) -> io::Result<Self> {
        directory::create(&root)?;
        Ok(Self {
            root,
            owners: Mutex::default(),
            writes_packs: AtomicBool::default(),
        })
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn set_writes_packs(&self, writes_packs: bool) {
        self.writes_packs.store(writes_packs, Relaxed);
    }

    /// Lists all chunks with their sizes, and removes what interrupted writes have left. No write
    /// may be in progress.
    pub fn scan(&self) -> io::Result<Vec<(Key, u32)>> {
        let mut chunks = Vec::new();
        for directory in fs::read_dir(&self.root)? {
            if let Some(owner) = directory?.file_name().to_str().and_then(owner_of) {
                let first = Key::new(&owner, Digest([0; 32]));
                let found = scan_owner(&self.owner(&first))?.into_iter();
                chunks.extend(found.map(|(digest, size)| (first.sibling(digest), size)));
            }
        }
        Ok(chunks)
    }

    /// Writes chunks of one owner durably. The caller has verified them, and is their only writer.
    pub fn write(&self, chunks: &[(&Key, &[u8])]) -> io::Result<()> {
        let Some(owner) = chunks.first().map(|(key, _)| self.owner(key)) else {
            return Ok(());
        };
        let writes_packs = self.writes_packs.load(Relaxed);
        let chunks = chunks.iter().map(|(key, data)| (key.digest, *data));
        let (small, large): (Vec<_>, Vec<_>) =
            chunks.partition(|(_, data)| writes_packs && data.len() <= PACKED_BYTES_MAX);
        let write = || {
            for (digest, data) in &large {
                directory::create(&owner.directory)?;
                let path = owner.path(*digest);
                atomic_file::replace_concurrently(&path, data, Survives::PowerFailure)?;
                owner.packs.lock().remove(*digest);
            }
            if small.is_empty() {
                return Ok(());
            }
            owner.packs.lock().append(&small)
        };
        write().inspect_err(|_| {
            for (digest, _) in &large {
                if let Err(error) = remove_file(&owner.path(*digest)) {
                    tracing::debug!(%error, "cannot remove a chunk after a failed write");
                }
            }
        })
    }

    /// Reads a chunk into an empty buffer, and returns whether its file had that much.
    pub fn read(&self, key: &Key, buffer: &mut Vec<u8>) -> io::Result<bool> {
        let owner = self.owner(key);
        let packs = owner.packs.lock();
        let read = if packs.contains(key.digest) {
            packs.read(key.digest, buffer)
        } else {
            drop(packs);
            let file = File::open(owner.path(key.digest));
            let limited = file.map(|it| it.take(MAX_MANIFEST_BYTES as u64 + 1));
            limited.and_then(|mut it| it.read_to_end(buffer)).map(drop)
        };
        match read {
            Ok(()) => Ok(true),
            Err(error) if is_damage(&error) => Ok(false),
            // A lack of memory or of file descriptors says nothing about the file.
            Err(error) => Err(error),
        }
    }

    /// Returns the size that a chunk has on the disk, if it is there.
    pub fn size(&self, key: &Key) -> io::Result<Option<u64>> {
        let owner = self.owner(key);
        let packs = owner.packs.lock();
        if packs.contains(key.digest) {
            return packs.size(key.digest);
        }
        drop(packs);
        size_of(&owner.path(key.digest))
    }

    pub fn remove(&self, key: &Key) -> io::Result<()> {
        let owner = self.owner(key);
        owner.packs.lock().remove(key.digest);
        remove_file(&owner.path(key.digest))
    }

    /// Frees the space of the chunks that were removed from packs.
    pub fn tidy(&self) -> io::Result<()> {
        let owners = Vec::from_iter(self.owners.lock().values().cloned());
        let outcomes = Vec::from_iter(owners.iter().map(|it| it.packs.lock().tidy()));
        outcomes.into_iter().collect()
    }

    /// Calls `confirm` for each owner that may have lost a file since its last call, or for all.
    /// An idle store thus costs one system call for each directory and pack.
    pub fn confirm_owners(
        &self,
        only_changed: bool,
        confirm: impl Fn(&str) -> io::Result<()>,
    ) -> io::Result<()> {
        let owners = self.owners.lock().clone();
        for (name, owner) in owners {
            let stamp = owner.directory.metadata().and_then(|it| it.modified()).ok();
            let is_unchanged = stamp.is_some() && stamp == *owner.confirmed.lock();
            if only_changed && is_unchanged && !owner.packs.lock().have_shrunk()? {
                continue;
            }
            let is_settled = |it: &SystemTime| it.elapsed().is_ok_and(|it| it > TIMESTAMP_STEP);
            let stamp = stamp.filter(is_settled);
            confirm(&name)?;
            *owner.confirmed.lock() = stamp;
        }
        Ok(())
    }

    /// Creates a private file without a name, which disappears when it is closed.
    pub fn scratch(&self) -> io::Result<File> {
        tempfile::tempfile_in(&self.root)
    }

    /// Measures the file system. It also restores the directory if that was deleted.
    pub fn disk(&self) -> io::Result<Disk> {
        let disk = rustix::fs::statvfs(&self.root).or_else(|_| {
            directory::create(&self.root)?;
            io::Result::Ok(rustix::fs::statvfs(&self.root)?)
        })?;
        Ok(Disk {
            total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            total_files: disk.f_files,
            free_files: disk.f_favail,
        })
    }

    fn owner(&self, key: &Key) -> Arc<Owner> {
        let mut owners = self.owners.lock();
        let owner = owners.entry(Arc::clone(key.owner())).or_insert_with(|| {
            let name = hex::encode(key.owner().as_bytes());
            let directory = self.root.join(format!("{OWNER_PREFIX}{name}"));
            Arc::new(Owner {
                packs: Mutex::new(Packs::new(directory.clone())),
                directory,
                confirmed: Mutex::default(),
            })
        });
        Arc::clone(owner)
    }
}

fn scan_owner(owner: &Owner) -> io::Result<BTreeMap<Digest, u32>> {
    let (mut chunks, mut packs) = (BTreeMap::new(), owner.packs.lock());
    let mut is_empty = true;
    for file in fs::read_dir(&owner.directory)? {
        let file = file?;
        let name = file.file_name().to_string_lossy().into_owned();
        is_empty = false;
        if let Ok(digest) = name.parse() {
            let size = u32::try_from(file.metadata()?.len()).unwrap_or(u32::MAX);
            chunks.insert(digest, size);
        } else if let Some(number) = packs::number_of(&name) {
            match packs.scan(number) {
                Err(error) if is_damage(&error) => {
                    tracing::warn!(%error, file = ?file.path(), "cannot read a pack of chunks");
                }
                other => other?,
            }
        } else if name.starts_with('.') {
            fs::remove_file(file.path())?;
        }
    }
    for (digest, size) in packs.sizes() {
        if chunks.insert(digest, size).is_some() {
            remove_file(&owner.path(digest))?;
        }
    }
    if !is_empty {
        // The previous process may have ended between a rename and its sync.
        File::open(&owner.directory)?.sync_all()?;
    } else if let Err(error) = fs::remove_dir(&owner.directory) {
        tracing::debug!(%error, "cannot remove the directory of an owner without chunks");
    }
    Ok(chunks)
}

fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
        || Errno::from_io_error(error) == Some(Errno::IO)
}

/// Returns the size of a file, if it exists.
pub(crate) fn size_of(path: &Path) -> io::Result<Option<u64>> {
    match fs::metadata(path) {
        Ok(metadata) => Ok(Some(metadata.len())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn owner_of(directory: &str) -> Option<String> {
    String::from_utf8(hex::decode(directory.strip_prefix(OWNER_PREFIX)?).ok()?).ok()
}

#[cfg(test)]
impl ChunkFiles {
    /// Returns the file of a chunk that is not in a pack.
    pub fn path(&self, key: &Key) -> PathBuf {
        self.owner(key).path(key.digest)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn with_chunk(owner: &str, writes_packs: bool) -> (tempfile::TempDir, ChunkFiles, Key) {
        let directory = tempfile::tempdir().unwrap();
        let files = ChunkFiles::open(directory.path().join("store")).unwrap();
        files.set_writes_packs(writes_packs);
        let key = Key::new(owner, Digest::of(b"data"));
        files.write(&[(&key, b"data")]).unwrap();
        (directory, files, key)
    }

    #[test]
    fn chunk_is_private_to_its_owner_and_in_a_pack_only_if_that_is_allowed() {
        for writes_packs in [false, true] {
            let (_directory, files, key) = with_chunk("ann", writes_packs);
            assert_eq!(files.path(&key).exists(), !writes_packs);
            let directory = files.owner(&key).directory.clone();
            let file = fs::read_dir(&directory).unwrap().next().unwrap().unwrap();
            let mode = |path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
            let paths = [files.root.clone(), directory, file.path()];
            assert_eq!(paths.map(mode), [0o700, 0o700, 0o600]);
            let mut buffer = Vec::new();
            assert!(files.read(&key, &mut buffer).unwrap() && buffer == b"data");
            let of_another = Key::new("bob", key.digest);
            assert!(!files.read(&of_another, &mut Vec::new()).unwrap());
        }
    }

    #[test]
    fn scan_finds_any_owner_and_removes_only_its_own_leftovers() {
        for (owner, writes_packs) in [("../team:x/y", true), (&*"long".repeat(200), false)] {
            let (_directory, files, key) = with_chunk(owner, writes_packs);
            let leftover = atomic_file::unique_sibling(&files.path(&key));
            let foreign = files.root.join(".notes");
            for path in [&leftover, &foreign] {
                fs::write(path, "text").unwrap();
            }
            let restarted = ChunkFiles::open(files.root).unwrap();
            assert_eq!(restarted.scan().unwrap(), [(key, 4)]);
            assert_eq!((leftover.exists(), foreign.exists()), (false, true));
        }
    }
}
