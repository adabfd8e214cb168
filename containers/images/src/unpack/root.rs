//! The folder of a layer as the root of all its paths. The kernel resolves them: neither `..` nor
//! an absolute name nor any link leads out of it.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, FileType, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;

/// How often a lookup is repeated that failed as something else was renamed meanwhile.
const LOOKUPS: usize = 1000;

#[derive(Debug)]
pub struct Root(OwnedFd);

/// A name in a folder that is open.
#[derive(Debug)]
pub struct Place {
    pub folder: OwnedFd,
    pub name: OsString,
}

impl Root {
    pub fn open(folder: &Path) -> io::Result<Self> {
        Ok(Self(File::open(folder)?.into()))
    }

    /// Opens a folder. Links on the way are followed as they are in a container.
    pub fn folder(&self, path: &Path) -> io::Result<OwnedFd> {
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

    /// The place of an entry. Layers may leave out the folders above it.
    pub fn place(&self, path: &Path) -> io::Result<Place> {
        let folder = path.parent().unwrap_or(Path::new(""));
        let name = path.file_name().unwrap_or(OsStr::new(".")).to_owned();
        let opened = match self.folder(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.make_folders(folder)?;
                self.folder(folder)
            }
            opened => opened,
        };
        let folder = opened?;
        Ok(Place { folder, name })
    }

    fn make_folders(&self, path: &Path) -> io::Result<()> {
        let mut above = PathBuf::new();
        for part in path.components() {
            let next = above.join(part);
            if let Err(error) = self.folder(&next) {
                if error.kind() != io::ErrorKind::NotFound {
                    return Err(error);
                }
                let folder = self.folder(&above)?;
                let mode = Mode::from_raw_mode(0o755);
                rustix::fs::mkdirat(&folder, part.as_os_str(), mode)?;
                // The mode must not depend on the agent's umask.
                rustix::fs::chmodat(&folder, part.as_os_str(), mode, AtFlags::empty())?;
            }
            above = next;
        }
        Ok(())
    }
}

impl Place {
    /// What is there, without following a link.
    pub fn stat(&self) -> io::Result<Option<Stat>> {
        match rustix::fs::statat(&self.folder, &self.name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => Ok(Some(stat)),
            Err(Errno::NOENT) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Removes what is there, a folder with all that is in it.
    pub fn clear(&self) -> io::Result<()> {
        match self.stat()? {
            None => Ok(()),
            Some(stat) if is_folder(&stat) => {
                // The standard library removes trees by path; this one leads to the open folder.
                let folder = format!("/proc/self/fd/{}", self.folder.as_raw_fd());
                std::fs::remove_dir_all(Path::new(&folder).join(&self.name))
            }
            Some(_) => Ok(rustix::fs::unlinkat(
                &self.folder,
                &self.name,
                AtFlags::empty(),
            )?),
        }
    }

    /// Opens what was just made there, a file or a folder.
    pub fn open(&self, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let opened =
            rustix::fs::openat(&self.folder, &self.name, flags, Mode::from_raw_mode(0o600))?;
        Ok(opened.into())
    }
}

pub fn is_folder(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::Directory
}

/// The path of an entry below the root, without `.` and `..`.
///
/// # Errors
/// None leads out of the layer: no tool writes such entries.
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
