//! Mounts in the launcher's private mount namespace, which need no cleanup.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::io::{Errno, Result};
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind_recursive, mount_change,
    unmount,
};
use rustix::thread::UnshareFlags;

use crate::error::Error;

/// The cgroup v2 mount on a hybrid host.
const UNIFIED: &str = "/sys/fs/cgroup/unified";

/// Moves this thread into a new mount namespace, which still receives mounts from the host.
pub fn unshare_mounts() -> Result<()> {
    #[expect(
        deprecated,
        reason = "it is unsafe for file descriptors, not for mounts"
    )]
    rustix::thread::unshare(UnshareFlags::NEWNS)?;
    let follow = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    mount_change("/", follow)
}

/// Mounts the layers of an image, lowest first, at `rootfs` in a directory that also holds the
/// writable layer.
pub fn overlay(dir: &Path, layers: &[PathBuf]) -> std::result::Result<PathBuf, Error> {
    let failed = |error: std::io::Error| {
        Error::io(
            format!("mount {} layers in {}", layers.len(), dir.display()),
            error,
        )
    };
    let root = dir.join("rootfs");
    // Mount options are limited to 4096 bytes, so the layers are named by short relative links.
    let links = dir.join("l");
    for part in [&root, &links, &dir.join("upper"), &dir.join("work")] {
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
    std::env::set_current_dir(dir).map_err(failed)?;
    let options = format!("lowerdir={},upperdir=upper,workdir=work", names.join(":"));
    // Writes are discarded with the container, so they need never be synced.
    let mounted = match mount_overlay(&format!("{options},volatile")) {
        Err(Errno::INVAL) => mount_overlay(&options),
        other => other,
    };
    // The previous working directory may be gone.
    let _ = std::env::set_current_dir(before.as_deref().unwrap_or(Path::new("/")));
    match mounted {
        Ok(()) => Ok(root),
        Err(Errno::INVAL) => Err(Error::OverlayRefused {
            layers: layers.len(),
            path: dir.into(),
            source: Errno::INVAL.into(),
        }),
        Err(error) => Err(failed(error.into())),
    }
}

/// Mounts an empty image in a directory, in a mount namespace that is discarded afterwards.
pub fn try_overlay(dir: &Path) -> std::result::Result<(), Error> {
    let failed = |error: std::io::Error| Error::io("prepare a test image", error);
    let attempt = || {
        let layer = dir.join("layer");
        fs::create_dir_all(&layer).map_err(failed)?;
        // This also gives the thread a working directory of its own.
        unshare_mounts().map_err(|error| failed(error.into()))?;
        overlay(dir, &[layer]).map(drop)
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, attempt);
        let result = thread.map_err(failed)?.join();
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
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

/// Bind-mounts the host's root at `rootfs` in a directory.
pub fn host(dir: &Path) -> std::result::Result<PathBuf, Error> {
    let root = dir.join("rootfs");
    fs::create_dir_all(&root)
        .and_then(|()| Ok(mount_bind_recursive("/", &root)?))
        .map_err(|error| Error::io(format!("mount '/' at {}", root.display()), error))?;
    Ok(root)
}

/// Hides cgroup v2 from crun, which refuses a host where both cgroup versions have controllers.
pub fn hide_unified_cgroups() -> std::result::Result<(), Error> {
    let controllers = fs::read_to_string(Path::new(UNIFIED).join("cgroup.controllers"));
    if controllers.is_ok_and(|names| !names.trim().is_empty()) {
        unmount(UNIFIED, UnmountFlags::DETACH)
            .map_err(|error| Error::io(format!("hide {UNIFIED} from crun"), error))?;
    }
    Ok(())
}
