//! Mounts that only the launcher and its container see: they need no cleaning up.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::io::{Errno, Result};
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind_recursive, mount_change,
    unmount,
};
use rustix::thread::UnshareFlags;

/// Where cgroup v2 is on a machine that has version 1, too.
const UNIFIED: &str = "/sys/fs/cgroup/unified";

/// What is mounted from now on is seen by this thread and its children only; what the host mounts
/// is still seen.
pub fn leave_those_of_others() -> Result<()> {
    #[expect(
        deprecated,
        reason = "it is unsafe for file descriptors, not for mounts"
    )]
    rustix::thread::unshare(UnshareFlags::NEWNS)?;
    let follow = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    mount_change("/", follow)
}

/// Mounts the layers of an image, lowest first, as `rootfs` in a folder that has what is written.
pub fn overlay(folder: &Path, layers: &[PathBuf]) -> std::result::Result<PathBuf, String> {
    let failed = |error: std::io::Error| {
        let folder = folder.display();
        format!(
            "Failed to mount {} layers in {folder}: {error}",
            layers.len()
        )
    };
    let root = folder.join("rootfs");
    // All options together have room for 4096 bytes: the layers get short names in the folder that
    // this thread is in while it mounts.
    let links = folder.join("l");
    for part in [&root, &links, &folder.join("upper"), &folder.join("work")] {
        fs::create_dir_all(part).map_err(failed)?;
    }
    let mut names = Vec::new();
    for (index, layer) in layers.iter().enumerate() {
        // Overlayfs refuses a directory that appears twice. The highest copy of a layer hides
        // everything in the lower ones, so only that copy is mounted.
        if layers[index + 1..].contains(layer) {
            continue;
        }
        symlink(layer, links.join(index.to_string())).map_err(failed)?;
        names.push(format!("l/{index}"));
    }
    names.reverse();
    let before = std::env::current_dir();
    std::env::set_current_dir(folder).map_err(failed)?;
    let options = format!("lowerdir={},upperdir=upper,workdir=work", names.join(":"));
    // What is written ends with the container: it need not reach the disk, neither at its end.
    let mounted = match mount_overlay(&format!("{options},volatile")) {
        Err(Errno::INVAL) => mount_overlay(&options),
        other => other,
    };
    // The folder that the thread was in may be gone.
    let _ = std::env::set_current_dir(before.as_deref().unwrap_or(Path::new("/")));
    match mounted {
        Ok(()) => Ok(root),
        Err(Errno::INVAL) => Err(format!(
            "{}; the folder is to be on a disk with ext4 or xfs, not itself on an overlay",
            failed(Errno::INVAL.into())
        )),
        Err(error) => Err(failed(error.into())),
    }
}

fn mount_overlay(options: &str) -> Result<()> {
    let options = std::ffi::CString::new(options).map_err(|_| Errno::INVAL)?;
    mount(
        "overlay",
        "rootfs",
        "overlay",
        MountFlags::empty(),
        options.as_c_str(),
    )
}

/// Makes everything of the host visible as `rootfs` in a folder.
pub fn host(folder: &Path) -> std::result::Result<PathBuf, String> {
    let root = folder.join("rootfs");
    fs::create_dir_all(&root)
        .and_then(|()| Ok(mount_bind_recursive("/", &root)?))
        .map_err(|error| format!("Failed to mount '/' at {}: {error}", root.display()))?;
    Ok(root)
}

/// crun refuses a machine where both versions of cgroups have controllers: it sees version 1 only.
pub fn hide_second_cgroups() -> std::result::Result<(), String> {
    let controllers = fs::read_to_string(Path::new(UNIFIED).join("cgroup.controllers"));
    if controllers.is_ok_and(|names| !names.trim().is_empty()) {
        unmount(UNIFIED, UnmountFlags::DETACH)
            .map_err(|error| format!("Failed to hide {UNIFIED} from crun: {error}"))?;
    }
    Ok(())
}
