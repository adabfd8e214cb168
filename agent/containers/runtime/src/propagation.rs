//! Mount propagation between the host and a container. The launcher's mount namespace only receives
//! mounts from the host, so the sources of bidirectional volumes are cloned before the launcher
//! enters it: a clone stays in the peer group of its original.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use procfs::FromBufRead;
use procfs::process::{MountInfos, MountOptFields};

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use crate::container::Mount;
use crate::error::Error;

/// Detached clones, each with the index of its mount.
#[derive(Debug)]
pub struct SharedMounts(Vec<(usize, OwnedFd)>);

impl SharedMounts {
    /// Clones the sources of shared volumes. This must be called in the host's mount namespace.
    pub fn clone_from_host(mounts: &[Mount]) -> Result<Self, Error> {
        let mounts = mounts.iter().enumerate();
        let shared = mounts.filter(|(_, mount)| mount.has_option("rshared"));
        let clones = shared.map(|(index, mount)| {
            let clone = clone_shared(&mount.source).map_err(|error| failed(mount, error))?;
            Ok((index, clone))
        });
        clones.collect::<Result<_, Error>>().map(Self)
    }

    /// Mounts the clones in the bundle and makes them the sources of their volumes.
    pub fn attach(self, bundle: &Path, mounts: &mut [Mount]) -> Result<(), Error> {
        for (index, clone) in self.0 {
            let mount = &mut mounts[index];
            let source = bundle.join(format!("shared-{index}"));
            let created = match mount.source.is_dir() {
                true => fs::create_dir(&source),
                false => fs::write(&source, ""),
            };
            let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
            created
                .and_then(|()| Ok(move_mount(&clone, "", CWD, &source, flags)?))
                .map_err(|error| failed(mount, error))?;
            mount.source = source;
        }
        Ok(())
    }
}

/// Lets the copies of the host's mounts in a container that has not started receive later mounts.
/// crun makes the root filesystem private, whatever propagation the configuration names.
pub fn follow_host(pid: u32, bundle: &Path) -> io::Result<()> {
    let root = format!("/proc/{pid}/root/.");
    for mount in own_mounts()? {
        let mut fields = mount.opt_fields.iter();
        let receives = fields.any(|field| matches!(field, MountOptFields::Master(_)));
        let point = mount.mount_point;
        if !receives || point.starts_with(bundle) {
            continue;
        }
        let copy = Path::new(&root).join(point.strip_prefix("/").unwrap_or(&point));
        match move_mount(CWD, &point, CWD, copy, MoveMountFlags::MOVE_MOUNT_SET_GROUP) {
            // The container has something else there, the mount is a user's own, or the kernel is
            // older than 5.15.
            Ok(()) | Err(Errno::INVAL | Errno::NOENT | Errno::ACCESS | Errno::NOSYS) => {}
            // A broken file system must not stop the tasks that do not use it.
            Err(error) => {
                let point = point.display();
                eprintln!("caprock launch: later mounts below {point} stay invisible: {error}");
            }
        }
    }
    Ok(())
}

fn own_mounts() -> io::Result<MountInfos> {
    // Mount points need not be UTF-8.
    let text = String::from_utf8_lossy(&fs::read("/proc/thread-self/mountinfo")?).into_owned();
    MountInfos::from_buf_read(text.as_bytes()).map_err(io::Error::other)
}

fn clone_shared(source: &Path) -> io::Result<OwnedFd> {
    let original = open_tree(CWD, source, OpenTreeFlags::OPEN_TREE_CLOEXEC)?;
    let id = statx(&original, "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID)?.stx_mnt_id;
    let mounts = own_mounts()?;
    let mount = mounts
        .iter()
        .find(|mount| u64::try_from(mount.mnt_id) == Ok(id));
    let mut fields = mount.into_iter().flat_map(|mount| &mount.opt_fields);
    let is_shared = fields.any(|field| matches!(field, MountOptFields::Shared(_)));
    if !is_shared {
        return Err(io::Error::other(
            "it is not on a shared mount; run 'mount --make-shared' on its mount point",
        ));
    }
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_RECURSIVE;
    Ok(open_tree(CWD, source, flags)?)
}

fn failed(mount: &Mount, error: io::Error) -> Error {
    let source = mount.source.display();
    Error::io(
        format!("mount {source} with bidirectional propagation"),
        error,
    )
}
