//! What a confined container without an image sees of the machine: the host's files, with the
//! shared temporary directories replaced and the agent's directories hidden.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, fstat};
use rustix::io::Errno;
use rustix::mount::{
    MountFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount, mount_bind, mount_remount,
    move_mount, open_tree, unmount,
};
use rustix::thread::{UnshareFlags, move_into_link_name_space};
use serde::{Deserialize, Serialize};

use crate::processes::Identity;

/// The prefix of the directories that hold the files of [`Kind::Temporary`] layers.
pub const TEMPORARY: &str = "temporary";

/// The namespaces and the mounts of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The mounts, each after those of its parent directories.
    pub layers: Vec<Layer>,
    /// The device nodes that cannot be opened.
    #[serde(default)]
    pub blocked: Vec<PathBuf>,
    /// Whether the machine's processes are out of sight.
    pub has_own_processes: bool,
    /// The [file](super::team_file) of the PID namespace that it shares with its team.
    #[serde(default)]
    pub team_file: Option<PathBuf>,
    pub has_own_ipc: bool,
    /// For a check or a session, the thread that holds the namespaces of its container.
    pub holder: Option<Identity>,
}

/// One mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    pub path: PathBuf,
    pub kind: Kind,
}

/// What a mount puts at its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// An empty directory on the disk, which is deleted with the container.
    Temporary,
    /// An empty directory in memory, of this size in bytes.
    Memory(u64),
    /// A directory that contains only the paths that later layers show.
    Hidden,
    /// The host's file or directory, which an earlier layer has covered.
    Shown,
}

impl View {
    /// Orders the layers, and drops those that would show a path that is visible anyway. Such a
    /// path may be inside a sandbox, where a task could replace it with a link.
    pub fn set_layers(&mut self, mut layers: Vec<Layer>) {
        layers.sort_by_key(|layer| (layer.path.components().count(), layer.kind));
        self.layers.clear();
        for layer in layers {
            if layer.kind != Kind::Shown || self.covers(&layer.path) {
                self.layers.push(layer);
            }
        }
    }

    /// Drops the layers that have nothing to show, once the volumes and secrets are created.
    #[must_use]
    pub fn without_missing(mut self) -> Self {
        let is_needed = |layer: &Layer| layer.kind != Kind::Shown || layer.path.exists();
        self.layers.retain(is_needed);
        self
    }

    /// Returns whether the host's file at this path is out of sight.
    pub fn covers(&self, path: &Path) -> bool {
        let innermost = self.layers.iter().rfind(|it| path.starts_with(&it.path));
        innermost.is_some_and(|layer| layer.kind != Kind::Shown)
    }

    /// Returns the paths that are shown although a layer covers their parent.
    pub fn shown(&self) -> Vec<PathBuf> {
        let shown = self.layers.iter().filter(|it| it.kind == Kind::Shown);
        shown.map(|layer| layer.path.clone()).collect()
    }

    /// Mounts the layers in this thread's mount namespace. Temporary directories are created in
    /// `scratch`.
    pub fn mount(&self, scratch: &Path) -> io::Result<()> {
        rustix::process::umask(Mode::from_raw_mode(0o022));
        // The sources are opened first, because the layers cover them.
        let open = |layer: &Layer| {
            let source = layer.source(scratch)?;
            source.as_deref().map(detached).transpose()
        };
        let sources = self.layers.iter().map(|it| open(it).map_err(it.failed()));
        let sources: Vec<Option<OwnedFd>> = sources.collect::<Result<_, _>>()?;
        for (layer, source) in self.layers.iter().zip(sources) {
            let mounted = match (source, layer.kind) {
                (Some(source), _) => attach(&source, &layer.path),
                (None, Kind::Memory(bytes)) => {
                    cover(&layer.path, format!("mode=1777,size={bytes}"))
                }
                (None, _) => hide(&layer.path),
            };
            mounted.map_err(layer.failed())?;
        }
        for node in &self.blocked {
            mount_bind(node, node)?;
            mount_remount(node, MountFlags::BIND | MountFlags::NODEV, "")?;
        }
        Ok(())
    }
}

impl Layer {
    /// Returns what is bound to the path, unless the layer is a file system in memory. A temporary
    /// directory is created in `scratch`.
    pub fn source(&self, scratch: &Path) -> io::Result<Option<PathBuf>> {
        match self.kind {
            Kind::Memory(_) | Kind::Hidden => Ok(None),
            Kind::Shown => Ok(Some(self.path.clone())),
            Kind::Temporary => {
                let name = self.path.to_string_lossy().replace('/', "-");
                let dir = scratch.join(format!("{TEMPORARY}{name}"));
                let mut builder = fs::DirBuilder::new();
                builder.recursive(true).mode(0o700).create(&dir)?;
                fs::set_permissions(&dir, Permissions::from_mode(0o1777))?;
                Ok(Some(dir))
            }
        }
    }

    fn failed(&self) -> impl FnOnce(io::Error) -> io::Error + '_ {
        |error| io::Error::new(error.kind(), format!("{}: {error}", self.path.display()))
    }
}

/// Returns a copy of the mounts at and below a path, which is not attached anywhere.
pub fn detached(path: &Path) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_RECURSIVE;
    Ok(open_tree(CWD, path, flags)?)
}

/// Attaches such a copy, and creates its mount point if needed.
pub fn attach(source: &OwnedFd, path: &Path) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS;
    let attach = || move_mount(source, "", CWD, path, flags);
    match attach() {
        Err(Errno::NOENT) => {}
        outcome => return Ok(outcome?),
    }
    if FileType::from_raw_mode(fstat(source)?.st_mode).is_dir() {
        fs::create_dir_all(path)?;
    } else {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        File::create_new(path)?;
    }
    Ok(attach()?)
}

/// Leaves an empty directory at a path. If that is inside a temporary directory, its parents are
/// missing too. They are created in memory, because each directory on the disk slows a launch.
fn hide(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|dir| !dir.exists());
    cover(missing.last().unwrap_or(path), "mode=755".into())?;
    fs::create_dir_all(path)
}

/// Mounts an empty file system in memory, and creates its mount point if needed.
pub fn cover(path: &Path, options: String) -> io::Result<()> {
    fs::create_dir_all(path)?;
    let options = std::ffi::CString::new(options)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    Ok(mount("tmpfs", path, "tmpfs", flags, options.as_c_str())?)
}

/// Gives this thread, or for a PID namespace its future children, new namespaces.
pub fn unshare(flags: UnshareFlags) -> io::Result<()> {
    #[expect(
        deprecated,
        reason = "it is unsafe for file descriptors, not for namespaces"
    )]
    let unshared = rustix::thread::unshare(flags);
    Ok(unshared?)
}

/// Moves this thread, or for a PID namespace its future children, into a namespace.
pub fn join(namespace: &File) -> io::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), None)?)
}

/// Opens namespaces of a process or a thread, such as `mnt`.
pub fn namespaces_of<const N: usize>(holder: &Identity, kinds: [&str; N]) -> io::Result<[File; N]> {
    let files = kinds.map(|kind| File::open(format!("/proc/{}/ns/{kind}", holder.pid)));
    // The check follows the calls, so that no file is that of a successor with the same PID.
    if !holder.is_running() {
        return Err(io::Error::other("the container has exited"));
    }
    let files: Vec<File> = files.into_iter().collect::<Result<_, _>>()?;
    Ok(files.try_into().expect("there is one file of each kind"))
}

/// Shows a directory to a container that is running already.
pub fn show_to(holder: &Identity, dir: &Path) -> io::Result<()> {
    let ([namespace], source) = (namespaces_of(holder, ["mnt"])?, detached(dir)?);
    let wanted = fs::metadata(dir)?;
    // A mount namespace belongs to a thread, so a short-lived one can enter it.
    let show = || {
        unshare(UnshareFlags::FS)?;
        rustix::process::umask(Mode::from_raw_mode(0o022));
        join(&namespace)?;
        match fs::metadata(dir) {
            Ok(seen) if (seen.dev(), seen.ino()) == (wanted.dev(), wanted.ino()) => return Ok(()),
            // It is a deleted directory that had the same name.
            Ok(seen) if seen.nlink() == 0 => unmount(dir, UnmountFlags::DETACH)?,
            _ => {}
        }
        attach(&source, dir)
    };
    let shown = std::thread::scope(|scope| scope.spawn(show).join());
    shown.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_covered_paths_are_shown_and_each_after_its_cover() {
        let layer = |(path, kind): (&str, Kind)| Layer {
            path: path.into(),
            kind,
        };
        let given = [
            ("/tmp/work/runs/pod/task", Kind::Shown),
            ("/tmp/work/runs/pod", Kind::Shown),
            ("/tmp/work/runs/pod", Kind::Shown),
            ("/mnt/disk", Kind::Shown),
            ("/srv/data", Kind::Shown),
            ("/mnt/disk", Kind::Hidden),
            ("/tmp/work", Kind::Hidden),
            ("/tmp", Kind::Shown),
            ("/tmp", Kind::Temporary),
        ];
        let mut view = View::default();
        view.set_layers(given.map(layer).into());
        let expected = [8, 7, 5, 6, 3, 1].map(|index| layer(given[index]));
        assert_eq!(view.layers, expected);
        assert!(view.covers(Path::new("/tmp/work/runs/other")));
        assert!(!view.covers(Path::new("/tmp/workshop")));
    }
}
