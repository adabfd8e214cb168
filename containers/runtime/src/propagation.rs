//! Volumes with bidirectional mount propagation. The launcher's mount namespace only receives
//! mounts from the host, so the sources of these volumes are cloned before the launcher enters it:
//! a clone stays in the peer group of its original.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use crate::container::Mount;

/// Detached clones, each with the index of its mount.
#[derive(Debug)]
pub struct SharedMounts(Vec<(usize, OwnedFd)>);

impl SharedMounts {
    /// Must be called in the host's mount namespace.
    pub fn clone_from_host(mounts: &[Mount]) -> Result<Self, String> {
        let mounts = mounts.iter().enumerate();
        let shared = mounts.filter(|(_, mount)| mount.has_option("rshared"));
        let clones = shared.map(|(index, mount)| {
            let clone = clone_shared(&mount.source).map_err(|error| failed(mount, &error))?;
            Ok((index, clone))
        });
        clones.collect::<Result<_, String>>().map(Self)
    }

    /// Mounts the clones in the bundle and makes them the sources of their volumes.
    pub fn attach(self, bundle: &Path, mounts: &mut [Mount]) -> Result<(), String> {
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
                .map_err(|error| failed(mount, &error))?;
            mount.source = source;
        }
        Ok(())
    }
}

fn clone_shared(source: &Path) -> io::Result<OwnedFd> {
    let original = open_tree(CWD, source, OpenTreeFlags::OPEN_TREE_CLOEXEC)?;
    let info = fs::read_to_string(format!("/proc/thread-self/fdinfo/{}", original.as_raw_fd()))?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:"));
    let mountinfo = fs::read("/proc/thread-self/mountinfo")?;
    let is_shared = String::from_utf8_lossy(&mountinfo).lines().any(|line| {
        let mut fields = line.split(' ');
        fields.next() == id.map(str::trim) && fields.any(|field| field.starts_with("shared:"))
    });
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

fn failed(mount: &Mount, error: &io::Error) -> String {
    let source = mount.source.display();
    format!("Failed to mount {source} with bidirectional propagation: {error}")
}
