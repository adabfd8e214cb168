//! An entry of a tree, held by a descriptor, so that it cannot be replaced after it was examined.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, StatxFlags, openat, statx};
use rustix::io::Errno;

use super::Cause;

/// `O_PATH` does not open the file itself, so devices and FIFOs are not affected.
const HANDLE: OFlags = OFlags::PATH.union(OFlags::CLOEXEC);

#[derive(Debug)]
pub struct Node {
    handle: File,
    metadata: Metadata,
    /// Device numbers cannot tell a bind mount from its surroundings, but mount IDs can.
    mount: u64,
}

impl Node {
    /// Opens a directory by a trusted path.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let handle = openat(CWD, dir, HANDLE | OFlags::DIRECTORY, Mode::empty())?;
        let mount = mount_id(&handle)?;
        Self::new(handle, mount)
    }

    fn new(handle: OwnedFd, mount: u64) -> io::Result<Self> {
        let handle = File::from(handle);
        Ok(Self {
            metadata: handle.metadata()?,
            handle,
            mount,
        })
    }

    /// Opens an entry of this directory without following a link. Returns `None` if it is gone.
    pub fn child(&self, name: &OsStr) -> Result<Option<Self>, Cause> {
        let handle = match openat(self, name, HANDLE | OFlags::NOFOLLOW, Mode::empty()) {
            Err(Errno::NOENT) => return Ok(None),
            other => other.map_err(io::Error::from)?,
        };
        if mount_id(&handle)? != self.mount {
            return Err(Cause::Mount);
        }
        Ok(Some(Self::new(handle, self.mount)?))
    }

    pub fn try_clone(&self) -> io::Result<Self> {
        Self::new(self.handle.try_clone()?.into(), self.mount)
    }

    pub fn entries(&self) -> io::Result<Dir> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Dir::new(openat(self, ".", flags, Mode::empty())?)?)
    }

    /// Lets an agent without root empty a read-only directory, such as Go's module cache.
    pub fn make_writable(&self) -> io::Result<()> {
        let (mode, me) = (self.metadata.mode(), rustix::process::geteuid());
        if mode & 0o700 == 0o700 || me.is_root() || me.as_raw() != self.metadata.uid() {
            return Ok(());
        }
        // fchmod(2) does not accept an `O_PATH` descriptor.
        let path = format!("/proc/thread-self/fd/{}", self.handle.as_raw_fd());
        fs::set_permissions(path, Permissions::from_mode(mode | 0o700))
    }

    pub fn is_dir(&self) -> bool {
        self.metadata.is_dir()
    }

    pub fn has_other_names(&self) -> bool {
        self.links() > 1
    }

    pub fn links(&self) -> u64 {
        self.metadata.nlink()
    }

    /// Returns the change time of the inode, in seconds and nanoseconds.
    pub fn changed_at(&self) -> (i64, i64) {
        (self.metadata.ctime(), self.metadata.ctime_nsec())
    }

    pub fn allocated_bytes(&self) -> u64 {
        self.metadata.blocks() * 512
    }

    /// Returns the device and the inode.
    pub fn file_id(&self) -> (u64, u64) {
        (self.metadata.dev(), self.metadata.ino())
    }
}

impl AsFd for Node {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.handle.as_fd()
    }
}

fn mount_id(handle: &OwnedFd) -> io::Result<u64> {
    // The mount may belong to a server that does not respond, so it must not be asked.
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    match statx(handle, "", flags, StatxFlags::MNT_ID) {
        Ok(found) if found.stx_mask & StatxFlags::MNT_ID.bits() != 0 => Ok(found.stx_mnt_id),
        _ => mount_id_from_proc(handle),
    }
}

/// Reads the mount ID on kernels before 5.8, whose statx(2) does not report it.
fn mount_id_from_proc(handle: &OwnedFd) -> io::Result<u64> {
    let info = fs::read_to_string(format!("/proc/thread-self/fdinfo/{}", handle.as_raw_fd()))?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:"));
    id.and_then(|id| id.trim().parse().ok())
        .ok_or_else(|| io::Error::other("the kernel reports no mount ID"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sources_report_the_same_mount_ids() {
        let ids = ["/", "/proc"].map(|path| {
            let handle = openat(CWD, path, HANDLE, Mode::empty()).unwrap();
            let id = mount_id_from_proc(&handle).unwrap();
            assert_eq!(mount_id(&handle).unwrap(), id);
            id
        });
        assert_ne!(ids[0], ids[1]);
    }
}
