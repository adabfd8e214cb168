//! The files of chunks: `owner-HEX/DIGEST` in the store's directory. All functions block.
//!
//! A file appears only when it is complete and synced. Whatever does not have such a name is left
//! alone, because the directory may have other uses.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use caprock_model::tree::{Digest, MAX_MANIFEST_BYTES};
use caprock_process::atomic_file::{self, Survives};
use caprock_store_core::Key;
use caprock_store_core::disk::Disk;
use rustix::io::Errno;

const OWNER_PREFIX: &str = "owner-";

/// The result of reading a chunk.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Found {
    Intact(Bytes),
    Damaged,
    Absent,
}

/// The directory of a master's chunks.
#[derive(Debug)]
pub(crate) struct ChunkFiles {
    root: PathBuf,
}

impl ChunkFiles {
    pub fn open(root: PathBuf) -> io::Result<Self> {
        create_directory(&root)?;
        Ok(Self { root })
    }

    /// Lists all chunks with their sizes, and removes what interrupted writes have left. No write
    /// may be in progress.
    pub fn scan(&self) -> io::Result<Vec<(Key, u32)>> {
        let mut chunks = Vec::new();
        for directory in fs::read_dir(&self.root)? {
            let directory = directory?;
            let Some(owner) = directory.file_name().to_str().and_then(owner_of) else {
                continue;
            };
            let (first, found_before) = (Key::new(&owner, Digest([0; 32])), chunks.len());
            for file in fs::read_dir(directory.path())? {
                let file = file?;
                let name = file.file_name().to_string_lossy().into_owned();
                if let Ok(digest) = name.parse() {
                    let size = u32::try_from(file.metadata()?.len()).unwrap_or(u32::MAX);
                    chunks.push((first.sibling(digest), size));
                } else if name.starts_with('.') {
                    fs::remove_file(file.path())?;
                }
            }
            if chunks.len() > found_before {
                // The previous process may have ended between a rename and its sync.
                File::open(directory.path())?.sync_all()?;
            } else if let Err(error) = fs::remove_dir(directory.path()) {
                tracing::debug!(%error, "cannot remove the directory of an owner without chunks");
            }
        }
        Ok(chunks)
    }

    /// Writes a chunk durably. The caller has verified it, and is its only writer.
    pub fn write(&self, key: &Key, data: &[u8]) -> io::Result<()> {
        create_directory(&self.directory(key))?;
        atomic_file::replace_concurrently(&self.path(key), data, Survives::PowerFailure)
    }

    /// Reads a chunk into an empty buffer, and verifies it.
    pub fn read(&self, key: &Key, mut buffer: Vec<u8>) -> io::Result<Found> {
        if self.size(key)? > Some(MAX_MANIFEST_BYTES as u64) {
            return Ok(Found::Damaged);
        }
        let read = File::open(self.path(key)).and_then(|mut it| it.read_to_end(&mut buffer));
        match read.map(|_| buffer) {
            Ok(data) if caprock_trees::digest(&data) == key.digest => {
                Ok(Found::Intact(data.into()))
            }
            Ok(_) => Ok(Found::Damaged),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Found::Absent),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => Ok(Found::Damaged),
            // A lack of memory or of file descriptors says nothing about the file.
            Err(error) => Err(error),
        }
    }

    /// Returns the size of a chunk's file, if it exists.
    pub fn size(&self, key: &Key) -> io::Result<Option<u64>> {
        match fs::metadata(self.path(key)) {
            Ok(metadata) => Ok(Some(metadata.len())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub fn remove(&self, key: &Key) -> io::Result<()> {
        match fs::remove_file(self.path(key)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Creates a private file without a name, which disappears when it is closed.
    pub fn scratch(&self) -> io::Result<File> {
        tempfile::tempfile_in(&self.root)
    }

    /// Measures the file system. It also restores the directory if that was deleted.
    pub fn disk(&self) -> io::Result<Disk> {
        create_directory(&self.root)?;
        let disk = rustix::fs::statvfs(&self.root)?;
        Ok(Disk {
            total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            total_files: disk.f_files,
            free_files: disk.f_favail,
        })
    }

    fn directory(&self, key: &Key) -> PathBuf {
        let owner = hex::encode(key.owner().as_bytes());
        self.root.join(format!("{OWNER_PREFIX}{owner}"))
    }

    fn path(&self, key: &Key) -> PathBuf {
        self.directory(key).join(key.digest.to_string())
    }
}

fn owner_of(directory: &str) -> Option<String> {
    String::from_utf8(hex::decode(directory.strip_prefix(OWNER_PREFIX)?).ok()?).ok()
}

/// Creates a private directory durably, unless it exists.
fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    File::open(path.join(".."))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn with_chunk(owner: &str) -> (tempfile::TempDir, ChunkFiles, Key) {
        let directory = tempfile::tempdir().unwrap();
        let files = ChunkFiles::open(directory.path().join("store")).unwrap();
        let key = Key::new(owner, Digest::of(b"data"));
        files.write(&key, b"data").unwrap();
        (directory, files, key)
    }

    #[test]
    fn chunk_is_private_to_its_owner_and_verified() {
        let (_directory, files, key) = with_chunk("ann");
        let mode = |path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let paths = [files.root.clone(), files.directory(&key), files.path(&key)];
        assert_eq!(paths.map(mode), [0o700, 0o700, 0o600]);
        assert_eq!(
            files.read(&key, vec![]).unwrap(),
            Found::Intact("data".into())
        );
        let of_another = Key::new("bob", key.digest);
        assert_eq!(files.read(&of_another, vec![]).unwrap(), Found::Absent);
        fs::write(files.path(&key), "date").unwrap();
        assert_eq!(files.read(&key, vec![]).unwrap(), Found::Damaged);
    }

    #[test]
    fn scan_finds_any_owner_and_removes_only_its_own_leftovers() {
        for owner in ["../team:x/y", &"long".repeat(200)] {
            let (_directory, files, key) = with_chunk(owner);
            let leftover = atomic_file::unique_sibling(&files.path(&key));
            let foreign = files.root.join(".notes");
            for path in [&leftover, &foreign] {
                fs::write(path, "text").unwrap();
            }
            assert_eq!(files.scan().unwrap(), [(key, 4)]);
            assert_eq!((leftover.exists(), foreign.exists()), (false, true));
        }
    }
}
