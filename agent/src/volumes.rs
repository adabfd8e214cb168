//! Persistent volumes: the directories `volumes/roles/<role>/<id>` in the work directory or on a
//! disk (Mesos: src/slave/paths.cpp). A volume outlives tasks and agents until it is destroyed.
//! Plain containers reach it through a link in their sandbox.

pub mod described;
pub mod files;
pub mod host_paths;
pub mod marker;
pub mod mounted;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Component, Path, PathBuf};

use caprock_agent_core::{Volume, VolumeDisk, VolumeMount};
use caprock_model::job_task::JobVolumeId;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags};

use crate::container::account::Account;
use crate::container::sandbox::own;

/// The permissions of the secret volumes that do not have the default, by their container paths.
pub type FileModes = BTreeMap<String, u32>;

/// A volume cannot be attached to a container.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("Failed to mount persistent volume '{id}' at '{target}': {source}")]
    Persistent {
        id: String,
        target: String,
        source: io::Error,
    },
    #[error("Failed to mount a volume at '{target}': {source}")]
    Volume { target: String, source: io::Error },
}

impl MountError {
    fn persistent(mount: &VolumeMount, source: io::Error) -> Self {
        Self::Persistent {
            id: mount.volume.id.clone(),
            target: mount.container_path.clone(),
            source,
        }
    }
}

/// Returns the directory of a volume.
pub fn path_of(work_dir: &Path, volume: &Volume) -> io::Result<PathBuf> {
    let below = |root: &Path| -> io::Result<PathBuf> {
        // A hierarchical role becomes a single path component.
        let role = volume.role.replace('/', " ");
        let roles = root.join("volumes").join("roles");
        Ok(roles.join(component(&role)?).join(component(&volume.id)?))
    };
    match &volume.disk {
        VolumeDisk::WorkDir => below(work_dir),
        VolumeDisk::Path(root) => below(&work_dir.join(root)),
        VolumeDisk::Mount(root) => Ok(work_dir.join(root)),
    }
}

fn component(name: &str) -> io::Result<&str> {
    if name.is_empty() || name == "." || name == ".." || name.contains(['/', '\0']) {
        let text = format!("'{name}' cannot be part of the path of a volume");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    Ok(name)
}

/// Returns the volumes that have a directory in the work directory.
pub fn list(work_dir: &Path) -> io::Result<Vec<Volume>> {
    let roles = work_dir.join("volumes").join("roles");
    let mut found = Vec::new();
    for role in directories_in(&roles)? {
        let ids = directories_in(&roles.join(&role))?.into_iter();
        found.extend(ids.map(|id| Volume {
            role: role.replace(' ', "/"),
            id,
            disk: VolumeDisk::WorkDir,
        }));
    }
    Ok(found)
}

fn directories_in(dir: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry?;
        if !entry.file_type()?.is_file() {
            names.extend(entry.file_name().into_string());
        }
    }
    Ok(names)
}

/// Returns whether a file system, or a part of one, is mounted on a directory.
pub fn is_mount_point(dir: &Path) -> io::Result<bool> {
    let root = StatxAttributes::MOUNT_ROOT;
    match rustix::fs::statx(CWD, dir, AtFlags::empty(), StatxFlags::empty()) {
        Ok(found) if found.stx_attributes_mask.contains(root) => {
            Ok(found.stx_attributes.contains(root))
        }
        // Before Linux 5.8, only the device tells.
        _ => Ok(fs::metadata(dir)?.dev() != fs::metadata(dir.join(".."))?.dev()),
    }
}

/// Deletes the destroyed volumes that an earlier release had moved aside.
pub fn clear_leftovers(work_dir: &Path) {
    let trash = work_dir.join("volumes/.destroyed");
    tokio::task::spawn_blocking(move || {
        if let Err(error) = caprock_process::tree::remove(&trash) {
            tracing::warn!(%error, "cannot delete destroyed volumes");
        }
    });
}

/// Returns the directories that are read-only for a container: its read-only volumes, and those of
/// its parent.
pub fn read_only<'m>(
    work_dir: &Path,
    mounts: impl Iterator<Item = &'m VolumeMount>,
    inherited: &[PathBuf],
) -> io::Result<Vec<PathBuf>> {
    let mut dirs: BTreeMap<PathBuf, bool> =
        inherited.iter().cloned().map(|path| (path, true)).collect();
    for mount in mounts {
        let is_read_only = dirs
            .entry(path_of(work_dir, &mount.volume)?)
            .or_insert(true);
        // If a volume is writable at one mount path, it is writable at all of them.
        *is_read_only &= mount.read_only;
    }
    dirs.retain(|_, is_read_only| *is_read_only);
    Ok(dirs.into_keys().collect())
}

/// Links volumes into a sandbox, and changes the owner of unshared ones to the account (Mesos:
/// src/slave/containerizer/mesos/isolators/filesystem/posix.cpp).
pub fn link(
    work_dir: &Path,
    sandbox: &Path,
    mounts: &[VolumeMount],
    account: Option<&Account>,
) -> Result<(), MountError> {
    for mount in mounts {
        let failed = |error| MountError::persistent(mount, error);
        let target = path_of(work_dir, &mount.volume).map_err(failed)?;
        if !target.is_dir() {
            return Err(failed(io::Error::other("it does not exist on this agent")));
        }
        give_to_task(&target, mount, account).map_err(failed)?;
        link_one(sandbox, &mount.container_path, &target, account).map_err(failed)?;
    }
    Ok(())
}

/// Splits a relative path that stays in the sandbox into its directory and its last component.
fn path_in_sandbox(path: &Path) -> io::Result<(PathBuf, &OsStr)> {
    let invalid = |text: &str| io::Error::new(io::ErrorKind::InvalidInput, text.to_owned());
    let mut names = Vec::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => names.push(name),
            Component::CurDir => {}
            Component::RootDir | Component::Prefix(_) => {
                return Err(invalid("an absolute path needs a container with an image"));
            }
            Component::ParentDir => return Err(invalid("the path leads out of the sandbox")),
        }
    }
    let last = names.pop().ok_or_else(|| invalid("the path is empty"))?;
    Ok((names.into_iter().collect(), last))
}

fn link_one(
    sandbox: &Path,
    container_path: &str,
    target: &Path,
    account: Option<&Account>,
) -> io::Result<()> {
    let (parent, last) = path_in_sandbox(Path::new(container_path))?;
    let mut dir = sandbox.to_path_buf();
    for name in &parent {
        dir.push(name);
        let known = fs::symlink_metadata(&dir);
        if known.as_ref().is_ok_and(|known| known.is_dir()) {
            continue;
        }
        fs::create_dir(&dir)?;
        own(&dir, account)?;
    }
    let link = dir.join(last);
    if fs::read_link(&link).is_ok_and(|current| current == target) {
        return Ok(());
    }
    symlink(target, &link)?;
    own(&link, account)
}

/// Closes the volumes of a confined task to its user's groups and to all other users, with the
/// same exceptions as [`give_to_task`].
pub fn close<'m>(
    work_dir: &Path,
    mounts: impl Iterator<Item = &'m VolumeMount>,
    account: Option<&Account>,
) -> io::Result<()> {
    for mount in mounts.filter(|mount| !mount.shared && account.is_some_and(|it| it.uid != 0)) {
        let path = path_of(work_dir, &mount.volume)?;
        // A missing volume is reported when it is mounted.
        if let Ok(found) = fs::metadata(&path) {
            fs::set_permissions(path, fs::Permissions::from_mode(found.mode() & !0o077))?;
        }
    }
    Ok(())
}

/// Gives the files in the volumes of a service to its user, if that has changed. The owner of a
/// volume's directory tells whose files it has. Root can use them as they are.
pub fn hand_over<'m>(
    work_dir: &Path,
    mounts: impl Iterator<Item = &'m VolumeMount>,
    account: Option<&Account>,
) -> Result<(), MountError> {
    let Some(account) = account.filter(|it| it.uid != 0) else {
        return Ok(());
    };
    for mount in mounts.filter(|it| !it.shared && JobVolumeId::parse(&it.volume.id).is_some()) {
        let failed = |error| MountError::persistent(mount, error);
        let path = path_of(work_dir, &mount.volume).map_err(failed)?;
        // A missing volume is reported when it is mounted.
        if fs::metadata(&path).is_ok_and(|found| found.uid() != account.uid) {
            // If the change is interrupted, the next task repeats it, even after a rollback.
            chown(&path, Some(0), None).map_err(failed)?;
            caprock_process::tree::change_owner(&path, account.uid, account.gid)
                .map_err(|incomplete| failed(incomplete.into()))?;
        }
    }
    Ok(())
}

/// Gives the directory of a volume to the task's user, unless tasks share it. The volume of a
/// service is closed to other users, like its sandbox. That of root stays open, because its
/// processes may change to another user.
fn give_to_task(path: &Path, mount: &VolumeMount, account: Option<&Account>) -> io::Result<()> {
    if mount.shared {
        return Ok(());
    }
    own(path, account)?;
    if account.is_some_and(|it| it.uid != 0) && JobVolumeId::parse(&mount.volume.id).is_some() {
        let mode = fs::metadata(path)?.permissions().mode();
        fs::set_permissions(path, fs::Permissions::from_mode(mode & !0o007))?;
    }
    Ok(())
}

#[cfg(test)]
fn make(work_dir: &Path, volume: &Volume) {
    fs::create_dir_all(path_of(work_dir, volume).unwrap()).unwrap();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(role: &str, id: &str) -> Volume {
        Volume {
            role: role.into(),
            id: id.into(),
            disk: VolumeDisk::WorkDir,
        }
    }

    fn mount(id: &str, container_path: &str) -> VolumeMount {
        VolumeMount {
            volume: volume("eng/web", id),
            container_path: container_path.into(),
            read_only: false,
            shared: false,
        }
    }

    #[test]
    fn volume_of_a_service_is_closed_to_other_users() {
        let work = tempfile::tempdir().unwrap();
        let own = work.path().metadata().unwrap();
        // Only root can give a directory to another user.
        let uid = if own.uid() == 0 { 1 } else { own.uid() };
        let (gid, groups) = (own.gid(), Vec::new());
        let account = Account { uid, gid, groups };
        for (id, expected) in [("jobs.web@shop.0.data", 0o750), ("of-a-framework", 0o755)] {
            let path = work.path().join(id);
            fs::create_dir(&path).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
            give_to_task(&path, &mount(id, "data"), Some(&account)).unwrap();
            assert_eq!(path.metadata().unwrap().mode() & 0o777, expected, "{id}");
        }
    }

    #[test]
    fn files_of_a_service_follow_its_user() {
        if caprock_process::prerequisites::skip_without_root() {
            return;
        }
        let work = tempfile::tempdir().unwrap();
        let mounts = ["jobs.db.0.data", "of-a-framework"].map(|id| mount(id, "data"));
        let files = mounts.each_ref().map(|mount| {
            let base = path_of(work.path(), &mount.volume).unwrap().join("base");
            fs::create_dir_all(&base).unwrap();
            fs::write(base.join("table"), "row").unwrap();
            base.join("table")
        });
        for (uid, expected) in [(5, 5), (0, 5), (1, 1), (5, 5)] {
            let (gid, groups) = (uid, Vec::new());
            let account = Account { uid, gid, groups };
            hand_over(work.path(), mounts.iter(), Some(&account)).unwrap();
            let owners = files.each_ref().map(|it| it.metadata().unwrap().uid());
            assert_eq!(owners, [expected, 0], "{uid}");
        }
    }

    #[test]
    fn volume_outlives_its_links() {
        let work = tempfile::tempdir().unwrap();
        make(work.path(), &volume("eng/web", "v1"));
        let path = work.path().join("volumes/roles/eng web/v1");
        let sandbox = work.path().join("sandbox");
        fs::create_dir(&sandbox).unwrap();
        let mounts = [mount("v1", "data/db")];
        link(work.path(), &sandbox, &mounts, None).unwrap();
        link(work.path(), &sandbox, &mounts, None).unwrap();
        fs::write(sandbox.join("data/db/file"), "kept").unwrap();
        fs::remove_dir_all(&sandbox).unwrap();
        assert_eq!(fs::read_to_string(path.join("file")).unwrap(), "kept");
    }

    #[test]
    fn volume_is_read_only_only_if_all_its_mounts_are() {
        let only_read = |id| VolumeMount {
            read_only: true,
            ..mount(id, "in")
        };
        let mounts = [only_read("v1"), only_read("v2"), mount("v2", "out")];
        let inherited = ["/data".into(), "/w/volumes/roles/eng web/v2".into()];
        let dirs = read_only(Path::new("/w"), mounts.iter(), &inherited).unwrap();
        assert_eq!(
            dirs,
            ["/data", "/w/volumes/roles/eng web/v1"].map(PathBuf::from)
        );
    }

    #[test]
    fn links_cannot_escape_the_sandbox() {
        let work = tempfile::tempdir().unwrap();
        make(work.path(), &volume("eng/web", "v1"));
        let sandbox = work.path().join("sandbox");
        fs::create_dir(&sandbox).unwrap();
        symlink("/tmp", sandbox.join("out")).unwrap();
        for bad in ["", ".", "/data", "../data", "a/../../b", "out/data"] {
            let mounts = [mount("v1", bad)];
            assert!(link(work.path(), &sandbox, &mounts, None).is_err(), "{bad}");
        }
        let absent = [mount("v2", "data")];
        let error = link(work.path(), &sandbox, &absent, None)
            .unwrap_err()
            .to_string();
        assert!(error.contains("does not exist on this agent"), "{error}");
    }

    #[test]
    fn names_are_single_components() {
        for (role, id) in [("eng", ".."), ("eng", "a/b"), ("..", "v"), ("eng", "")] {
            assert!(path_of(Path::new("/w"), &volume(role, id)).is_err());
        }
    }
}
