//! The process that holds the namespaces of a confined plain container. Checks and sessions join
//! them through it, because the task cannot change what a process of root is in.
//!
//! It is PID 1 of the container, so the command receives signals like any other process. The
//! command is not its child but the launcher's, which therefore learns the true exit status.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;

use fork::Fork;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::mount::{MountFlags, mount};
use rustix::process::{Pid, Signal, WaitOptions, set_parent_process_death_signal, wait, waitpid};
use rustix::thread::{UnshareFlags, move_into_link_name_space};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};

use super::children::has_children;
use super::error::Error;
use crate::container::view::{self, View};
use crate::processes::Identity;

/// The holder watches for orphans only after this time, so that a short command costs less.
const SHORT_COMMAND: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 50_000_000,
};

/// A running holder. It is killed when the process that has started it exits.
#[derive(Debug)]
pub(super) struct Holder {
    pub identity: Identity,
    link: UnixStream,
}

impl Holder {
    /// Returns once the namespaces are complete. This process must have only one thread.
    pub fn start(view: &View, scratch: &Path) -> Result<Self, Error> {
        let failed = |error| Error::io("confine the task", error);
        let (link, theirs) = UnixStream::pair().map_err(failed)?;
        let create = || view::unshare(UnshareFlags::NEWPID);
        let forked = fork_after(view.has_own_processes.then_some(create));
        let Some(pid) = forked.map_err(failed)? else {
            drop(link);
            hold(view, scratch, &theirs)
        };
        drop(theirs);
        let identity = Identity::of(pid).map_err(failed)?;
        let mut line = String::new();
        BufReader::new(&link).read_line(&mut line).map_err(failed)?;
        match line.as_str() {
            "\n" => Ok(Self { identity, link }),
            "" => Err(failed(io::Error::other("its init process has exited"))),
            cause => Err(failed(io::Error::other(cause.trim_end().to_owned()))),
        }
    }

    /// Lets the holder exit after the container's last process. If none is left, this waits for
    /// the holder, so that the caller need not search for leftovers.
    pub fn release(mut self) {
        // The holder may have been killed, in which case the read returns immediately.
        let _ = self.link.shutdown(Shutdown::Write);
        let has_leftovers = self.link.read_exact(&mut [0]).is_ok();
        let pid = self.identity.pid.try_into().ok().and_then(Pid::from_raw);
        if pid.is_some() && !has_leftovers {
            // A holder that was killed may have been reaped already.
            let _ = retry_on_intr(|| waitpid(pid, WaitOptions::empty()));
        }
    }
}

/// The open namespaces of a holder.
#[derive(Debug)]
pub(super) struct Namespaces {
    pid: File,
    others: [File; 2],
}

impl Namespaces {
    pub fn of(holder: &Identity) -> Result<Self, Error> {
        let open = |kind| view::namespace_of(holder, kind).map_err(cannot_enter);
        Ok(Self {
            pid: open("pid")?,
            others: [open("ipc")?, open("mnt")?],
        })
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

fn join(namespace: &File) -> io::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), None)?)
}

/// Forks this process, which must have only one thread, and returns the PID to the parent. The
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

/// Is the holder. It answers with an empty line or with an error.
fn hold(view: &View, scratch: &Path, mut link: &UnixStream) -> ! {
    let held = match set_up(view, scratch) {
        Ok(()) => link.write_all(b"\n").and_then(|()| reap(link)),
        Err(error) => writeln!(link, "{error}"),
    };
    signal_hook::low_level::exit(i32::from(held.is_err()))
}

/// Creates the other namespaces.
fn set_up(view: &View, scratch: &Path) -> io::Result<()> {
    // The holder has copies of the files by which the agent notices the exit of the launcher.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    caprock_runtime::unshare_mounts()?;
    view.mount(scratch)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    if view.has_own_ipc {
        view::unshare(UnshareFlags::NEWIPC)?;
        if Path::new("/dev/mqueue").is_dir() {
            mount("mqueue", "/dev/mqueue", "mqueue", flags, None)?;
        }
    }
    if view.has_own_processes {
        mount("proc", "/proc", "proc", flags, None)?;
    } else {
        // Only a PID 1 is immune to the signals that are sent to all processes of the container.
        let power = Signal::POWER.as_raw();
        for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, power] {
            signal_hook::flag::register(signal, Arc::default())?;
        }
    }
    Ok(())
}

/// Reaps orphans until the holder is released and none is left. Its exit would kill them, but they
/// may be in their grace period.
fn reap(mut link: &UnixStream) -> io::Result<()> {
    let mut released = [PollFd::new(link, PollFlags::IN)];
    if retry_on_intr(|| poll(&mut released, Some(&SHORT_COMMAND)))? == 0 {
        reap_until_readable(link)?;
    }
    if has_children() {
        link.write_all(b"\n")?;
        while matches!(wait(WaitOptions::empty()), Ok(_) | Err(Errno::INTR)) {}
    }
    Ok(())
}

fn reap_until_readable(link: &UnixStream) -> io::Result<()> {
    let (mut exits, notifier) = UnixStream::pair()?;
    signal_hook::low_level::pipe::register(SIGCHLD, notifier)?;
    loop {
        has_children();
        let mut files = [link, &exits].map(|file| PollFd::new(file, PollFlags::IN));
        retry_on_intr(|| poll(&mut files, None))?;
        if !files[0].revents().is_empty() {
            return Ok(());
        }
        exits.read_exact(&mut [0])?;
    }
}
