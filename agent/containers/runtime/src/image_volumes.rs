//! Anonymous volumes for the `VOLUME` paths of an image. They start with the image's contents, are
//! writable on a read-only root, and are deleted with the container.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};

use crate::container::{Container, Mount};

/// Adds a mount for each path that is not inside another mount. This differs from Docker, which
/// also mounts an anonymous volume inside another volume, so that data that was meant to persist
/// goes to a temporary directory.
pub fn add(container: &mut Container, root: &Path, bundle: &Path) -> io::Result<()> {
    if container.image_volumes.is_empty() {
        return Ok(());
    }
    let targets = container.mounts.iter().map(|mount| &mount.target);
    let mut covered = targets
        .map(|target| resolve(root, target))
        .collect::<io::Result<Vec<PathBuf>>>()?;
    covered.extend(["/proc", "/sys", "/dev"].map(PathBuf::from));
    let mut added = Vec::new();
    for (index, declared) in container.image_volumes.iter().enumerate() {
        let target = resolve(root, declared)?;
        let on_host = root.join(target.strip_prefix("/").unwrap_or(&target));
        let is_usable = target.parent().is_some()
            && !target.components().any(|part| part == Component::ParentDir)
            && fs::symlink_metadata(on_host)
                .ok()
                .is_none_or(|found| found.is_dir());
        if !is_usable || covered.iter().any(|mount| target.starts_with(mount)) {
            continue;
        }
        covered.push(target.clone());
        added.push(Mount {
            source: bundle.join(format!("volume-{index}")),
            target,
            begins_as_image: true,
            ..Mount::default()
        });
    }
    // Insert them first, so that they never hide a volume of the task.
    container.mounts.splice(0..0, added);
    Ok(())
}

/// Resolves the symbolic links of a path as the container does. The path need not exist.
fn resolve(root: &Path, path: &Path) -> io::Result<PathBuf> {
    let directory = File::open(root)?;
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let in_root = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    for existing in path.ancestors() {
        let Ok(found) = openat2(&directory, existing, flags, Mode::empty(), in_root) else {
            continue;
        };
        let real = fs::read_link(format!("/proc/thread-self/fd/{}", found.as_raw_fd()))?;
        let real = real.strip_prefix(root).map_err(io::Error::other)?;
        let missing = path.strip_prefix(existing).map_err(io::Error::other)?;
        return Ok(Path::new("/")
            .join(real)
            .join(missing)
            .components()
            .collect());
    }
    Ok(path.to_path_buf())
}
