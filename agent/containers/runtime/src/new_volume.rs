//! Initializes new volumes. As in Docker, a new volume gets the image's contents at its target,
//! with their owners.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::chown;
use std::path::Path;
use std::process::Command;

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;

use crate::container::{Mount, User};
use crate::error::Error;

/// Creates the missing volumes. `image` is the host path of the container's root filesystem, if it
/// has an image.
pub fn make_missing(mounts: &[Mount], user: &User, image: Option<&Path>) -> Result<(), Error> {
    let new = mounts.iter().filter(|mount| mount.begins_as_image);
    for mount in new.filter(|mount| !mount.source.exists()) {
        make(mount, user, image).map_err(|error| {
            let (source, target) = (mount.source.display(), mount.target.display());
            Error::io(
                format!("initialize the volume {source} for '{target}'"),
                error,
            )
        })?;
    }
    Ok(())
}

fn make(mount: &Mount, user: &User, image: Option<&Path>) -> io::Result<()> {
    // The volume is renamed into place, because another container may be creating it too.
    let name = mount
        .source
        .file_name()
        .unwrap_or_default()
        .to_string_lossy();
    let staging = format!(".{name}.{}", std::process::id());
    let staging = mount.source.with_file_name(staging);
    caprock_process::tree::remove(&staging)?;
    fs::create_dir_all(&staging)?;
    let directory = image.map(|root| dir_in(root, &mount.target));
    match directory.transpose()?.flatten() {
        Some(directory) => copy(&directory, &staging)?,
        None => {
            if let User::Account(account) = user {
                chown(&staging, Some(account.uid), Some(account.gid))?;
            }
        }
    }
    match rustix::fs::renameat_with(
        rustix::fs::CWD,
        &staging,
        rustix::fs::CWD,
        &mount.source,
        rustix::fs::RenameFlags::NOREPLACE,
    ) {
        Err(Errno::EXIST) => Ok(caprock_process::tree::remove(&staging)?),
        other => Ok(other?),
    }
}

/// Opens a directory in the container, resolving symbolic links within its root.
fn dir_in(root: &Path, path: &Path) -> io::Result<Option<File>> {
    let root = File::open(root)?;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    match openat2(&root, path, flags, Mode::empty(), resolve) {
        Ok(directory) => Ok(Some(directory.into())),
        Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Copies a directory with `cp`, which preserves owners, links, extended attributes and device
/// nodes.
fn copy(from: &File, to: &Path) -> io::Result<()> {
    let from = format!("/proc/{}/fd/{}/.", std::process::id(), from.as_raw_fd());
    let output = Command::new("cp")
        .args([
            Path::new("--archive"),
            Path::new("--"),
            Path::new(&from),
            to,
        ])
        .output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("cp: {}", stderr.trim())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn new_volume_is_initialized_from_the_image_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        fs::create_dir_all(root.join("srv/data/inner")).unwrap();
        fs::write(root.join("srv/data/inner/file"), "of the image").unwrap();
        fs::write(dir.path().join("secret"), "of the host").unwrap();
        symlink("/srv", root.join("link")).unwrap();
        symlink(dir.path(), root.join("out")).unwrap();
        let volume = |name: &str, target: &str| Mount {
            source: dir.path().join("volumes").join(name),
            target: target.into(),
            begins_as_image: true,
            ..Mount::default()
        };
        let ordinary = Mount {
            begins_as_image: false,
            ..volume("ordinary", "/srv/data")
        };
        let mounts = [
            volume("a", "/srv/data"),
            volume("b", "/link/data"),
            volume("c", "/out"),
            volume("d", "/srv/absent"),
            ordinary,
        ];
        let user = User::Named("root".into());
        make_missing(&mounts, &user, Some(&root)).unwrap();
        for mount in &mounts[..2] {
            let text = fs::read_to_string(mount.source.join("inner/file")).unwrap();
            assert_eq!(text, "of the image");
        }
        for mount in &mounts[2..4] {
            assert_eq!(fs::read_dir(&mount.source).unwrap().count(), 0);
        }
        assert_eq!(fs::read_dir(dir.path().join("volumes")).unwrap().count(), 4);
        let file = mounts[0].source.join("inner/file");
        fs::remove_file(&file).unwrap();
        make_missing(&mounts, &user, Some(&root)).unwrap();
        assert!(!file.exists());
    }
}
