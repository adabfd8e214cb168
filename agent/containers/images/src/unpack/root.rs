//! Resolves paths with a layer's directory as the root. The kernel ensures that `..`, absolute
//! paths and links cannot escape it.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, FileType, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;

/// The number of retries of a lookup that a concurrent rename has interrupted.
const LOOKUPS: usize = 1000;

#[derive(Debug)]
pub struct Root(OwnedFd);

/// A name in an open directory.
#[derive(Debug)]
pub struct Place {
    pub dir: OwnedFd,
    pub name: OsString,
}

impl Root {
    pub fn open(dir: &Path) -> io::Result<Self> {
        Ok(Self(File::open(dir)?.into()))
    }

    /// Opens a directory, and resolves links as a container would.
    pub fn dir(&self, path: &Path) -> io::Result<OwnedFd> {
        let path = if path.as_os_str().is_empty() {
            Path::new(".")
        } else {
            path
        };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        for _ in 0..LOOKUPS {
            match rustix::fs::openat2(&self.0, path, flags, Mode::empty(), resolve) {
                Err(Errno::AGAIN) => {}
                Err(Errno::NOSYS) => {
                    let text = "images need Linux 5.6 or newer, for its call openat2";
                    return Err(io::Error::new(io::ErrorKind::Unsupported, text));
                }
                opened => return Ok(opened?),
            }
        }
        Err(Errno::AGAIN.into())
    }

    /// Locates an entry, and creates its parents, which layers may omit.
    pub fn place(&self, path: &Path) -> io::Result<Place> {
        let dir = path.parent().unwrap_or(Path::new(""));
        let name = path.file_name().unwrap_or(OsStr::new(".")).to_owned();
        let opened = match self.dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.make_dirs(dir)?;
                self.dir(dir)
            }
            opened => opened,
        };
        let dir = opened?;
        Ok(Place { dir, name })
    }

    fn make_dirs(&self, path: &Path) -> io::Result<()> {
        let mut above = PathBuf::new();
        for part in path.components() {
            let next = above.join(part);
            if let Err(error) = self.dir(&next) {
                if error.kind() != io::ErrorKind::NotFound {
                    return Err(error);
                }
                let dir = self.dir(&above)?;
                let mode = Mode::from_raw_mode(0o755);
                rustix::fs::mkdirat(&dir, part.as_os_str(), mode)?;
                // The mode must not depend on the agent's umask.
                rustix::fs::chmodat(&dir, part.as_os_str(), mode, AtFlags::empty())?;
            }
            above = next;
        }
        Ok(())
    }
}

impl Place {
    /// Returns the file's metadata, without following a link.
    pub fn stat(&self) -> io::Result<Option<Stat>> {
        match rustix::fs::statat(&self.dir, &self.name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => Ok(Some(stat)),
            Err(Errno::NOENT) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Removes the file, or the directory with its contents.
    pub fn clear(&self) -> io::Result<()> {
        match self.stat()? {
            None => Ok(()),
            Some(stat) if is_dir(&stat) => {
                let dir = format!("/proc/self/fd/{}", self.dir.as_raw_fd());
                Ok(caprock_process::tree::remove(
                    &Path::new(&dir).join(&self.name),
                )?)
            }
            Some(_) => Ok(rustix::fs::unlinkat(
                &self.dir,
                &self.name,
                AtFlags::empty(),
            )?),
        }
    }

    /// Opens the file or directory that was just created.
    pub fn open(&self, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let opened = rustix::fs::openat(&self.dir, &self.name, flags, Mode::from_raw_mode(0o600))?;
        Ok(opened.into())
    }
}

pub fn is_dir(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::Directory
}

/// Returns the path of an entry below the root, without `.` and `..`.
///
/// Fails for a path that leaves the layer, which no legitimate tool writes.
pub fn below_root(path: &Path) -> io::Result<PathBuf> {
    let mut clean = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(part) => clean.push(part),
            Component::ParentDir if clean.pop() => {}
            Component::ParentDir => {
                return Err(io::Error::other("its path leads out of the layer"));
            }
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    Ok(clean)
}
