//! Finds the output that the agent keeps in a sandbox, in order to delete it when the disk is full.
//! The directory belongs to the task, so no link is followed.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FileType, Mode, OFlags, openat, statat};

use super::{DEFAULT_MAX_BYTES, INDEX_MAX_BYTES, Rotation, file_name, index_name};

/// A file that rotation has closed. The oldest sorts first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rotated {
    modified: i64,
    /// The offset of its first byte in the stream.
    start: u64,
    pub bytes: u64,
    /// Its path, relative to the base of [`Kept::find`].
    pub path: PathBuf,
}

/// The logs of a container.
#[derive(Debug, Default)]
pub struct Kept {
    pub rotated: Vec<Rotated>,
    /// The size of the current files, as far as rotation bounds it.
    current_bytes: u64,
}

impl Kept {
    /// Lists the logs in the directory `inner` below `base`.
    pub fn find(base: &Path, inner: &Path, rotation: Option<Rotation>) -> io::Result<Self> {
        let directory = inner.iter().try_fold(File::open(base)?, |dir, name| {
            open(&dir, Path::new(name), OFlags::DIRECTORY)
        })?;
        let stat = |name: &str| {
            let found = statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
            let is_file = FileType::from_raw_mode(found.st_mode) == FileType::RegularFile;
            let bytes = u64::try_from(found.st_blocks).ok()? * 512;
            // Deleting a file that has another name frees nothing.
            (is_file && found.st_nlink == 1).then_some((found, bytes))
        };
        let bound = rotation.map_or(0, |it| it.max_bytes.min(DEFAULT_MAX_BYTES));
        let mut kept = Self::default();
        for stream in ["stdout", "stderr"] {
            kept.current_bytes += stat(stream).map_or(0, |(_, bytes)| bytes.min(bound));
            // A file that the index does not list is the task's own, whatever its name is.
            let index = read_index(&directory, stream).unwrap_or_default();
            let names = (1..).take(index.len()).map(|it| file_name(stream, it));
            kept.rotated.extend(names.filter_map(|name| {
                let (found, bytes) = stat(&name)?;
                let (_, start) = *index.iter().find(|(inode, _)| *inode == found.st_ino)?;
                Some(Rotated {
                    modified: found.st_mtime,
                    start,
                    bytes,
                    path: inner.join(name),
                })
            }));
        }
        Ok(kept)
    }

    pub fn bytes(&self) -> u64 {
        self.current_bytes + self.rotated.iter().map(|it| it.bytes).sum::<u64>()
    }
}

fn open(directory: &File, name: &Path, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(openat(directory, name, flags, Mode::empty())?.into())
}

fn read_index(directory: &File, stream: &str) -> io::Result<Vec<(u64, u64)>> {
    let file = open(directory, Path::new(&index_name(stream)), OFlags::RDONLY)?;
    let text = io::read_to_string(file.take(INDEX_MAX_BYTES))?;
    let entries = text.lines().filter_map(|line| {
        let (inode, start) = line.split_once(' ')?;
        Some((inode.parse().ok()?, start.parse().ok()?))
    });
    Ok(entries.collect())
}
