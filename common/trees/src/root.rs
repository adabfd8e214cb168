//! Access to the files below a directory that another process may be changing.
//!
//! Each component is opened relative to its parent with `O_NOFOLLOW`. `openat2` could do that in
//! one call, but the seccomp profiles of some container runtimes deny it.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, Dir, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::entry::{Entry, Kind, cannot};
use crate::times::time_of;

const SEARCH: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
const LIST: OFlags = OFlags::DIRECTORY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

#[derive(Debug)]
pub struct Root {
    root: OwnedFd,
    /// The last directory that was opened, because entries arrive in sorted order.
    recent: Option<(PathBuf, OwnedFd)>,
}

impl Root {
    /// Opens a directory. Its own path is trusted, and may contain links.
    pub fn open(path: &Path) -> io::Result<Self> {
        let root = fs::open(path, SEARCH, Mode::empty());
        let root = root.map_err(|error| cannot("open the directory", path, error))?;
        Ok(Self { root, recent: None })
    }

    /// Returns another handle of the same directory, even if that has been renamed.
    pub fn duplicate(&self) -> io::Result<Self> {
        let root = self.root.try_clone()?;
        Ok(Self { root, recent: None })
    }

    /// Opens a directory, and with `create` makes the missing ones. A link gives `ENOTDIR`.
    pub fn directory(&mut self, path: &Path, create: bool) -> Result<BorrowedFd<'_>, Errno> {
        let recent = self.recent.take();
        let recent = recent.filter(|(start, _)| path.starts_with(start));
        let known = recent.as_ref().map_or(0, |it| it.0.iter().count());
        let mut current = recent.map(|it| it.1);
        for name in path.iter().skip(known) {
            let parent = current.as_ref().unwrap_or(&self.root);
            let open = || fs::openat(parent, name, SEARCH | OFlags::NOFOLLOW, Mode::empty());
            let child = match open() {
                Err(Errno::NOENT) if create => {
                    make_directory(parent.as_fd(), name, Entry::DIRECTORY.mode)?;
                    open()?
                }
                other => other?,
            };
            current = Some(child);
        }
        Ok(match current {
            Some(directory) => self.recent.insert((path.to_owned(), directory)).1.as_fd(),
            None => self.root.as_fd(),
        })
    }

    /// Returns the directory that contains `path`, and the name in it.
    pub fn parent<'a>(
        &mut self,
        path: &'a Path,
        create: bool,
    ) -> Result<(BorrowedFd<'_>, &'a OsStr), Errno> {
        let parent = self.directory(path.parent().unwrap_or(path), create)?;
        Ok((parent, path.file_name().unwrap_or_else(|| OsStr::new("."))))
    }

    /// Returns the names in a directory, which has none if it has disappeared.
    pub fn list(
        &mut self,
        path: &Path,
    ) -> Result<impl Iterator<Item = Result<OsString, Errno>> + use<>, Errno> {
        let opened = self.directory(path, false);
        let opened = opened.and_then(|it| fs::openat(it, ".", LIST, Mode::empty()));
        let entries = if_present(opened.and_then(Dir::new))?.into_iter().flatten();
        let names = entries.map(|entry| {
            entry.map(|entry| OsString::from_vec(entry.file_name().to_bytes().to_vec()))
        });
        Ok(names.filter(|name| !name.as_ref().is_ok_and(|it| it == "." || it == "..")))
    }

    /// Describes a path, unless it is missing, a socket, a FIFO or a device.
    pub fn entry(&mut self, path: &Path) -> Result<Option<Entry>, Errno> {
        let entry = self.parent(path, false).and_then(|(parent, name)| {
            let status = fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
            let kind = match FileType::from_raw_mode(status.st_mode) {
                FileType::Directory => Kind::Directory,
                FileType::RegularFile => Kind::File {
                    size: status.st_size.unsigned_abs(),
                },
                FileType::Symlink => {
                    let target = fs::readlinkat(parent, name, Vec::new())?;
                    let target = OsString::from_vec(target.into_bytes()).into();
                    Kind::Link { target }
                }
                _ => return Ok(None),
            };
            let modified = time_of(status.st_mtime, status.st_mtime_nsec);
            Ok(Some(Entry::new(kind, status.st_mode, modified)))
        });
        Ok(if_present(entry)?.flatten())
    }

    /// Opens a path for reading, unless it is missing or a link. It may be any kind of file.
    pub fn file(&mut self, path: &Path) -> Result<Option<File>, Errno> {
        // Without `NONBLOCK`, a FIFO that has replaced the file would block forever.
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let parent = self.parent(path, false);
        let file = parent.and_then(|(it, name)| fs::openat(it, name, flags, Mode::empty()));
        Ok(if_present(file)?.map(File::from))
    }
}

/// Creates a directory, unless something has that name. An existing one keeps its mode.
pub fn make_directory(parent: BorrowedFd<'_>, name: &OsStr, mode: u32) -> Result<(), Errno> {
    let mode = Mode::from_raw_mode(mode);
    match fs::mkdirat(parent, name, mode) {
        Ok(()) => fs::fchmod(fs::openat(parent, name, LIST, Mode::empty())?, mode),
        Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(error),
    }
}

fn if_present<T>(result: Result<T, Errno>) -> Result<Option<T>, Errno> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NXIO) => Ok(None),
        Err(error) => Err(error),
    }
}
