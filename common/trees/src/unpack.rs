//! Writes a tree into a directory, and never outside it.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{self, AtFlags, Mode, OFlags};
use rustix::io::Errno;

use crate::entry::{Entry, Kind, cannot, copy, invalid, quoted, relative};
use crate::reader::read_tree;
use crate::root::{Root, make_directory};

/// Unpacks a tree into `directory`, which is created if necessary.
///
/// Directories are merged. An existing file or link is replaced once its successor is complete. A
/// link is never followed, whichever archive or user made it. Files get the current time.
pub fn unpack(tree: impl Read, directory: &Path) -> io::Result<()> {
    unpack_at(tree, directory, Path::new(""))
}

/// Unpacks a tree into the relative path `below` of `directory`, and follows no link in that path.
pub fn unpack_at(mut tree: impl Read, directory: &Path, below: &Path) -> io::Result<()> {
    write_all(&mut tree, directory, &relative(below)?, true)
}

/// Like [`unpack_at`], but an existing file or link is an error.
pub fn unpack_new(mut tree: impl Read, directory: &Path, below: &Path) -> io::Result<()> {
    write_all(&mut tree, directory, &relative(below)?, false)
}

fn write_all(
    tree: &mut dyn Read,
    directory: &Path,
    below: &Path,
    may_replace: bool,
) -> io::Result<()> {
    std::fs::create_dir_all(directory).map_err(|error| cannot("create", directory, error))?;
    let mut root = Root::open(directory)?;
    let start = root.directory(below, true);
    start.map_err(|error| refusal(below, error))?;
    read_tree(tree, |path, entry, content| {
        let path = below.join(path);
        let refused = |error| refusal(&path, error);
        let (parent, name) = root.parent(&path, true).map_err(refused)?;
        let exists = || fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW).is_ok();
        if !may_replace && entry.kind != Kind::Directory && exists() {
            return Err(refused(Errno::EXIST));
        }
        match &entry.kind {
            Kind::Directory => {
                make_directory(parent, name, entry.mode).map_err(refused)?;
                root.directory(&path, false).map_err(refused)?;
                Ok(())
            }
            Kind::Link { target } => {
                let create = |name: &OsStr| fs::symlinkat(target, parent, name);
                replace(parent, name, &path, create, |()| Ok(()))
            }
            Kind::File { .. } => write_file(parent, name, &path, entry, content),
        }
    })
}

fn write_file(
    parent: BorrowedFd<'_>,
    name: &OsStr,
    path: &Path,
    entry: &Entry,
    content: &mut dyn Read,
) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mode = Mode::from_raw_mode(entry.mode);
    let create = |name: &OsStr| fs::openat(parent, name, flags, mode).map(File::from);
    replace(parent, name, path, create, |file| {
        fs::fchmod(&file, mode).map_err(|error| refusal(path, error))?;
        copy(content, entry.size(), &mut Named { file, path })?;
        Ok(())
    })
}

/// Creates and fills a file. If its name is taken, that happens under a temporary name.
fn replace<T>(
    parent: BorrowedFd<'_>,
    name: &OsStr,
    path: &Path,
    create: impl Fn(&OsStr) -> Result<T, Errno>,
    fill: impl FnOnce(T) -> io::Result<()>,
) -> io::Result<()> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let refused = |error| refusal(path, error);
    let mut written = name.to_owned();
    let file = loop {
        match create(&written) {
            Err(Errno::EXIST) => {
                let number = NEXT.fetch_add(1, Ordering::Relaxed);
                written = format!(".caprock-{}-{number}.part", std::process::id()).into();
            }
            other => break other.map_err(refused)?,
        }
    };
    let written = written.as_os_str();
    let mut result = fill(file);
    if result.is_ok() && written != name {
        result = fs::renameat(parent, written, parent, name).map_err(refused);
    }
    if result.is_err() {
        // Part of a file must not pass for all of it. The first error is the one to report.
        fs::unlinkat(parent, written, AtFlags::empty()).ok();
    }
    result
}

fn refusal(path: &Path, error: Errno) -> io::Error {
    let reason = match error {
        Errno::NOTDIR | Errno::LOOP => "a file or a symbolic link is in the place of a directory",
        Errno::EXIST => "it already exists",
        Errno::ISDIR => "a directory has that name",
        _ => return cannot("write", path, error),
    };
    invalid(format!("cannot write {}: {reason}", quoted(path)))
}

/// A file whose errors name it.
struct Named<'a> {
    file: File,
    path: &'a Path,
}

impl Write for Named<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes);
        written.map_err(|error| cannot("write", self.path, error))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
