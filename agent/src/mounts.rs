//! Makes the read-only volumes of a plain container read-only under every path (Mesos:
//! src/slave/containerizer/mesos/isolators/filesystem).

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount_bind_recursive, mount_remount};

/// A volume cannot be made read-only.
#[derive(Debug, thiserror::Error)]
pub enum ProtectError {
    #[error("Failed to create a mount namespace: {0}")]
    Namespace(#[source] io::Error),
    #[error("Failed to mount the volume '{}' read-only: {source}", path.display())]
    Remount { path: PathBuf, source: io::Error },
}

/// Makes volumes read-only for this process and its children. Without the privilege to mount,
/// it only prints a warning, like Mesos' isolator `filesystem/posix`.
pub(crate) fn protect(volumes: &[PathBuf], sandbox: &Path) -> Result<(), ProtectError> {
    let (around, volumes): (Vec<&PathBuf>, Vec<&PathBuf>) = volumes
        .iter()
        .partition(|volume| sandbox.starts_with(volume));
    for volume in around {
        let volume = volume.display();
        eprintln!("caprock launch: {volume} stays writable, because it contains the sandbox");
    }
    if volumes.is_empty() {
        return Ok(());
    }
    match caprock_runtime::unshare_mounts() {
        Err(Errno::PERM) => {
            eprintln!(
                "caprock launch: read-only volumes stay writable, because mounting needs root"
            );
            return Ok(());
        }
        other => other.map_err(|error| ProtectError::Namespace(error.into()))?,
    }
    for volume in volumes {
        forbid_writing(volume).map_err(|source| ProtectError::Remount {
            path: volume.clone(),
            source,
        })?;
    }
    Ok(())
}

fn forbid_writing(volume: &Path) -> io::Result<()> {
    mount_bind_recursive(volume, volume)?;
    let mounts = caprock_cgroups::mounts()?.into_iter();
    let points: BTreeSet<PathBuf> = mounts.map(|mount| mount.mount_point).collect();
    let mut inside = points.iter().filter(|point| point.starts_with(volume));
    Ok(inside.try_for_each(|point| remount_read_only(point))?)
}

fn remount_read_only(mount: &Path) -> rustix::io::Result<()> {
    // A remount replaces all flags, so the existing ones must be repeated.
    let present = statvfs(mount)?.f_flag;
    let kept = [
        (StatVfsMountFlags::NOSUID, MountFlags::NOSUID),
        (StatVfsMountFlags::NODEV, MountFlags::NODEV),
        (StatVfsMountFlags::NOEXEC, MountFlags::NOEXEC),
    ];
    let kept = kept.into_iter().filter(|(flag, _)| present.contains(*flag));
    let flags = kept.fold(MountFlags::BIND | MountFlags::RDONLY, |all, (_, flag)| {
        all | flag
    });
    mount_remount(mount, flags, "")
}
