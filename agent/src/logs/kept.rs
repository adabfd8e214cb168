//! Finds the output that the agent keeps in a sandbox, in order to delete it when the disk is full.
//! The directory belongs to the task, so no link is followed.

use std::cmp::Reverse;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FileType, Mode, OFlags, openat, statat};

use super::{INDEX_MAX_BYTES, file_name, index_name};

/// A smaller current file is kept, so that quiet tasks keep their output on a disk that stays full.
const CURRENT_MIN_BYTES: u64 = 1 << 20;
/// The first line of a current file that has been emptied.
const NOTICE: &str = "caprock: earlier output was deleted, because the agent's disk was full\n";

/// One file of a stream.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Log {
    turn: Turn,
    pub bytes: u64,
    base: PathBuf,
    inner: PathBuf,
    name: String,
}

/// The order in which files are freed.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    /// Rotation has closed it. `start` is the offset of its first byte in the stream.
    Rotated { modified: i64, start: u64 },
    /// The largest goes first, so that the fewest tasks lose recent output.
    Current(Reverse<u64>),
}

/// Lists the logs in the directory `inner` below `base`.
pub fn find(base: &Path, inner: &Path) -> io::Result<Vec<Log>> {
    let directory = open_directory(base, inner)?;
    let mut logs = Vec::new();
    for stream in ["stdout", "stderr"] {
        let index = read_index(&directory, stream).unwrap_or_default();
        logs.extend((0..).take(1 + index.len()).filter_map(|number| {
            let name = file_name(stream, number);
            let found = statat(&directory, &name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
            let is_file = FileType::from_raw_mode(found.st_mode) == FileType::RegularFile;
            let bytes = u64::try_from(found.st_blocks).ok()? * 512;
            let turn = match number {
                0 => Turn::Current(Reverse(bytes)),
                // A file that the index does not list is the task's own, whatever its name is.
                _ => Turn::Rotated {
                    modified: found.st_mtime,
                    start: index.iter().find(|(inode, _)| *inode == found.st_ino)?.1,
                },
            };
            // A file that has another name is not the agent's alone.
            (is_file && found.st_nlink == 1).then(|| Log {
                turn,
                bytes,
                base: base.to_owned(),
                inner: inner.to_owned(),
                name,
            })
        }));
    }
    Ok(logs)
}

/// Frees as many of these logs as it takes to gain `lack` bytes.
pub fn free(mut logs: Vec<Log>, lack: u64) {
    logs.sort();
    let mut freed_bytes = 0;
    for log in logs {
        let freed = match log.turn {
            _ if freed_bytes >= lack => break,
            Turn::Rotated { .. } => log.delete(),
            _ if !log.is_expendable() => break,
            Turn::Current(_) => log.empty(),
        };
        match freed {
            Ok(()) => freed_bytes += log.bytes,
            Err(error) => tracing::warn!(sandbox = ?log.base, %error, "cannot delete a log"),
        }
    }
    if freed_bytes > 0 {
        tracing::warn!(freed_bytes, "disk is low; deleted logs of running tasks");
    }
}

impl Log {
    /// Returns whether [`free`] may take this file.
    pub fn is_expendable(&self) -> bool {
        matches!(self.turn, Turn::Rotated { .. }) || self.bytes >= CURRENT_MIN_BYTES
    }

    fn delete(&self) -> io::Result<()> {
        let path = self.inner.join(&self.name);
        Ok(caprock_process::tree::remove_below(&self.base, &path)?)
    }

    /// Has the effect of a rotation whose old file is deleted, but needs no help from the launcher,
    /// which may be of an earlier release. Its writer notices, and keeps the offsets growing.
    fn empty(&self) -> io::Result<()> {
        let directory = open_directory(&self.base, &self.inner)?;
        let mut file = open(
            &directory,
            Path::new(&self.name),
            OFlags::WRONLY | OFlags::APPEND,
        )?;
        // The task may have replaced the file since it was listed.
        if file.metadata()?.nlink() != 1 {
            return Err(io::Error::other("the file has another name"));
        }
        file.set_len(0)?;
        file.write_all(NOTICE.as_bytes())
    }
}

fn open_directory(base: &Path, inner: &Path) -> io::Result<File> {
    inner.iter().try_fold(File::open(base)?, |dir, name| {
        open(&dir, Path::new(name), OFlags::DIRECTORY)
    })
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
