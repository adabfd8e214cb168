//! Writes a tree into a directory, and never outside it.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{self, Mode, OFlags};
use rustix::io::Errno;

use crate::entry::{
    Kind, MAX_INDEX_BYTES, cannot, copy, invalid, quoted, relative, too_many_files,
};
use crate::reader::read_tree;
use crate::root::{Root, make_directory};
use crate::times::{self, Time, Times};

/// An entry that was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unpacked {
    /// Its path in the tree.
    pub path: PathBuf,
    pub is_directory: bool,
}

/// Unpacks a tree into the relative path `below` of `directory`, which are created if necessary.
///
/// Directories are merged, but an existing file or link is an error. No link below `directory` is
/// followed, whichever archive or user made it. Entries get their times, but none in the future.
/// Those without one all get the present time. After an error, the last file may be incomplete.
pub fn unpack_new(
    mut tree: impl Read,
    directory: &Path,
    below: &Path,
) -> io::Result<Vec<Unpacked>> {
    write_all(&mut tree, directory, &relative(below)?)
}

fn write_all(tree: &mut dyn Read, directory: &Path, below: &Path) -> io::Result<Vec<Unpacked>> {
    std::fs::create_dir_all(directory).map_err(|error| cannot("create", directory, error))?;
    let mut root = Root::open(directory)?;
    let start = root.directory(below, true);
    start.map_err(|error| refusal(below, error))?;
    let (mut entries, mut bytes) = (Vec::new(), 0);
    let times = read_tree(tree, |path, entry, content| {
        bytes += size_of::<Unpacked>() + path.as_os_str().len();
        if bytes > MAX_INDEX_BYTES {
            return Err(too_many_files(entries.len()));
        }
        entries.push(Unpacked {
            path: path.to_owned(),
            is_directory: entry.kind == Kind::Directory,
        });
        let path = below.join(path);
        let refused = |error: Errno| refusal(&path, error);
        let (parent, name) = root.parent(&path, true).map_err(refused)?;
        match &entry.kind {
            Kind::Directory => {
                make_directory(parent, name, entry.mode).map_err(refused)?;
                root.directory(&path, false).map_err(refused)?;
            }
            Kind::Link { target } => fs::symlinkat(target, parent, name).map_err(refused)?,
            Kind::File { size } => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let mode = Mode::from_raw_mode(entry.mode);
                let file = File::from(fs::openat(parent, name, flags, mode).map_err(refused)?);
                fs::fchmod(&file, mode).map_err(refused)?;
                copy(content, *size, &mut Named { file, path: &path })?;
            }
        }
        Ok(())
    })?;
    // Every new entry changes the time of its directory, so the times are set last.
    let known = times.0.into_iter().chain(std::iter::repeat(0));
    let all = known.map(|time| if time == 0 { Time::MAX } else { time });
    let mut times = Times(all.take(entries.len()).collect());
    times.leave_future();
    for (entry, time) in entries.iter().zip(times.0) {
        let path = below.join(&entry.path);
        let parent = root.parent(&path, false);
        let set = parent.and_then(|(parent, name)| times::set_at(parent, Path::new(name), time));
        set.map_err(|error| refusal(&path, error))?;
    }
    Ok(entries)
}

fn refusal(path: &Path, error: Errno) -> io::Error {
    let reason = match error {
        Errno::NOTDIR | Errno::LOOP => "a file or a symbolic link is in the place of a directory",
        Errno::EXIST => "it already exists",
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
