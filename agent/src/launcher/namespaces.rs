//! The namespaces of a confined plain container. Open files keep them alive, and any thread or
//! child of a launcher can enter them through those.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use fork::Fork;
use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{MountFlags, mount};
use rustix::thread::UnshareFlags;

use super::error::Error;
use super::team_init::Lease;
use crate::container::view::{self, View, join};
use crate::processes::Identity;

/// The open namespaces of a container.
#[derive(Debug)]
pub(super) struct Namespaces {
    pid: File,
    others: [File; 2],
}

impl Namespaces {
    /// Creates the namespaces, with their temporary directories in `scratch`. The calling thread
    /// stays in them and can start no other thread, so it should be a short-lived one.
    pub fn create(view: &View, scratch: &Path, team: Option<&Lease>) -> Result<Self, Error> {
        Self::set_up(view, scratch, team).map_err(|error| Error::io("confine the task", error))
    }

    fn set_up(view: &View, scratch: &Path, team: Option<&Lease>) -> io::Result<Self> {
        // The team's `/proc` does not show this thread.
        let of_thread = open_own_namespaces()?;
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        let current = |kind: &str| openat(&of_thread, kind, flags, Mode::empty()).map(File::from);
        view::unshare(UnshareFlags::FS)?;
        let proc = team.map(|it| it.copy_proc(&current("mnt")?)).transpose()?;
        caprock_runtime::unshare_mounts()?;
        view.mount(scratch)?;
        if view.has_own_ipc {
            view::unshare(UnshareFlags::NEWIPC)?;
            if Path::new("/dev/mqueue").is_dir() {
                let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
                mount("mqueue", "/dev/mqueue", "mqueue", flags, None)?;
            }
        }
        if let Some(proc) = proc {
            view::attach(&proc, Path::new("/proc"))?;
        }
        let pid = match team {
            Some(team) => join(&team.pids).and_then(|()| team.pids.try_clone())?,
            None => current("pid")?,
        };
        let others = [current("ipc")?, current("mnt")?];
        Ok(Self { pid, others })
    }

    /// Opens the namespaces of a [holder](super::holder).
    pub fn of(holder: &Identity) -> Result<Self, Error> {
        let opened = view::namespaces_of(holder, ["pid_for_children", "ipc", "mnt"]);
        let [pid, others @ ..] = opened.map_err(cannot_enter)?;
        Ok(Self { pid, others })
    }

    /// Lets this thread [enter](Self::enter) the namespaces without the rest of its process, and
    /// puts its future children into the PID namespace.
    pub fn prepare_thread(&self) -> Result<(), Error> {
        let separated = view::unshare(UnshareFlags::FS);
        separated
            .and_then(|()| join(&self.pid))
            .map_err(cannot_enter)
    }

    /// Completes the move of such a thread, or of a child of [`fork_into`].
    pub fn enter(&self) -> Result<(), Error> {
        self.others.iter().try_for_each(join).map_err(cannot_enter)
    }
}

/// Opens `/proc/TID/ns`. Opening it through `/proc/thread-self` would leave entries below the
/// launcher's directory. The thread removes its entries when it exits, with the low CPU weight of
/// its task, and until it has finished, the kernel would spin in the fork server's `wait`.
fn open_own_namespaces() -> io::Result<File> {
    let thread = fs::read_link("/proc/thread-self")?;
    let id = thread.file_name().ok_or(io::ErrorKind::InvalidData)?;
    File::open(Path::new("/proc").join(id).join("ns"))
}

fn cannot_enter(error: io::Error) -> Error {
    Error::io("enter the namespaces of the container", error)
}

/// Forks this process, whose other threads must be idle, and returns the PID to the parent. The
/// child is in the PID namespace of `namespaces`.
pub(super) fn fork_into(namespaces: Option<&Namespaces>) -> Result<Option<u32>, Error> {
    let change = namespaces.map(|it| move || join(&it.pid));
    fork_after(change).map_err(|error| Error::io("start the command", error))
}

/// Forks after a change of the PID namespace for children. The parent then reverts the change,
/// because it could otherwise start no threads.
fn fork_after(change: Option<impl FnOnce() -> io::Result<()>>) -> io::Result<Option<u32>> {
    let mut own = None;
    if let Some(change) = change {
        own = Some(File::open("/proc/self/ns/pid")?);
        change()?;
    }
    let child = match fork::fork() {
        Ok(Fork::Child) => return Ok(None),
        Ok(Fork::Parent(pid)) => Ok(Some(pid.unsigned_abs())),
        Err(error) => Err(error),
    };
    own.iter().try_for_each(join).and(child)
}
