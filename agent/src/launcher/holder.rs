//! The thread that holds the namespaces of a confined plain container. The command, checks and
//! sessions join them through it, because the task cannot change what a thread of root is in. A
//! process would cost as much as a short command.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::mpsc;

use fork::Fork;
use rustix::mount::{MountFlags, mount};
use rustix::thread::UnshareFlags;

use super::error::Error;
use super::team_init::Lease;
use crate::container::run_dir::RunDir;
use crate::container::view::{self, View, join};
use crate::processes::Identity;

const KINDS: [&str; 3] = ["pid_for_children", "ipc", "mnt"];

/// Creates the namespaces, and returns them with the thread that holds them until this process
/// exits.
pub(super) fn start(
    view: &View,
    run: &RunDir,
    team: Option<Lease>,
) -> Result<(Namespaces, Identity), Error> {
    let (view, scratch) = (view.clone(), run.path().to_owned());
    let (report, reported) = mpsc::sync_channel(1);
    let hold = move || {
        let id = rustix::thread::gettid().as_raw_pid().unsigned_abs();
        let outcome = set_up(&view, &scratch, team.as_ref());
        // The receiver waits for this message.
        let _ = report.send(outcome.map(|()| id));
        loop {
            std::thread::park();
        }
    };
    let thread = std::thread::Builder::new().spawn(hold);
    let id = thread.and_then(|_| reported.recv().map_err(io::Error::other)?);
    id.and_then(|id| Ok((Namespaces::of_own_thread(id)?, Identity::of(id)?)))
        .map_err(|error| Error::io("confine the task", error))
}

fn set_up(view: &View, scratch: &Path, team: Option<&Lease>) -> io::Result<()> {
    let proc = team.map(Lease::enter).transpose()?;
    caprock_runtime::unshare_mounts()?;
    view.mount(scratch)?;
    if view.has_own_ipc {
        view::unshare(UnshareFlags::NEWIPC)?;
        if Path::new("/dev/mqueue").is_dir() {
            let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
            mount("mqueue", "/dev/mqueue", "mqueue", flags, None)?;
        }
    }
    proc.map_or(Ok(()), |proc| view::attach(&proc, Path::new("/proc")))
}

/// The open namespaces of a holder.
#[derive(Debug)]
pub(super) struct Namespaces {
    pid: File,
    others: [File; 2],
}

impl Namespaces {
    pub fn of(holder: &Identity) -> Result<Self, Error> {
        let opened = view::namespaces_of(holder, KINDS);
        let [pid, others @ ..] = opened.map_err(cannot_enter)?;
        Ok(Self { pid, others })
    }

    fn of_own_thread(id: u32) -> io::Result<Self> {
        let [pid, ipc, mounts] = KINDS.map(|kind| File::open(format!("/proc/{id}/ns/{kind}")));
        let (pid, others) = (pid?, [ipc?, mounts?]);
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
