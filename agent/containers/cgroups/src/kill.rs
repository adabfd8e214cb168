//! Signals and kills all processes of a container, including daemons and those that fork meanwhile.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal};

use crate::cgroup::{self, Cgroup};
use crate::controller::Controller;
use crate::detect::Version;
use crate::files::{self, errno, is_gone, named};

/// The number of pidfds that are open at a time.
const BATCH_SIZE: usize = 128;
/// How long to wait for killed processes, as in Mesos (`--cgroups_destroy_timeout`).
pub const KILL_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum interval between checks for remaining processes.
const PAUSE_MAX: Duration = Duration::from_millis(50);

impl Cgroup {
    /// Returns all processes in this cgroup and its descendants, in any hierarchy.
    pub fn processes(&self) -> io::Result<BTreeSet<u32>> {
        let mut found = BTreeSet::new();
        for (_, dir) in self.dirs()? {
            found.append(&mut processes_below(&dir)?);
        }
        Ok(found)
    }

    /// Sends a signal once to each current process.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let all: Vec<u32> = self.processes()?.into_iter().collect();
        for some in all.chunks(BATCH_SIZE) {
            let held: Vec<(u32, Handle)> = some
                .iter()
                .filter_map(|pid| Handle::open(*pid).transpose().map(|handle| (*pid, handle)))
                .map(|(pid, handle)| Ok((pid, handle?)))
                .collect::<io::Result<_>>()?;
            // A PID may have been reused before its pidfd was opened, so check membership again.
            let here = self.processes()?;
            for (_, handle) in held.iter().filter(|(pid, _)| here.contains(pid)) {
                handle.signal(signal)?;
            }
        }
        Ok(())
    }

    /// Kills all processes, including new ones, and waits until none is left. After a minute, fails
    /// with the remaining ones.
    pub fn kill(&self) -> io::Result<()> {
        let deadline = Instant::now() + KILL_TIMEOUT;
        if self.processes()?.is_empty() {
            return Ok(());
        }
        let forks = self.forbid_forks()?;
        let killed = self.kill_until(deadline);
        match forks.map_or(Ok(()), |(file, before)| files::write(&file, before)) {
            // The cgroup has been removed meanwhile.
            Err(error) if is_gone(&error) => killed,
            restored => killed.and(restored),
        }
    }

    fn kill_until(&self, deadline: Instant) -> io::Result<()> {
        let mut pause = Duration::from_millis(1);
        loop {
            if !self.kill_through_kernel()? {
                self.signal(Signal::KILL)?;
                self.thaw()?;
            }
            let left = self.processes()?;
            if left.is_empty() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(still_running(self.path(), &left));
            }
            thread::sleep(pause);
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Uses `cgroup.kill` (v2, Linux 5.14). Returns whether that covers all hierarchies.
    fn kill_through_kernel(&self) -> io::Result<bool> {
        let mut all = true;
        for (hierarchy, dir) in self.dirs()? {
            let file = dir.join("cgroup.kill");
            if hierarchy.version == Version::V2 && file.exists() {
                match files::write(&file, 1) {
                    Err(error) if !is_gone(&error) => return Err(error),
                    _ => {}
                }
            } else {
                all = false;
            }
        }
        Ok(all)
    }

    /// Stops processes from forking faster than they are killed. Returns the file and its previous
    /// value, if the pids controller is available.
    fn forbid_forks(&self) -> io::Result<Option<(PathBuf, String)>> {
        if !self.hierarchies().controls(Controller::Pids) {
            return Ok(None);
        }
        let (_, dir) = self.dir_with(Controller::Pids)?;
        let file = dir.join("pids.max");
        let Some(before) = files::read_if_there(&file)? else {
            return Ok(None);
        };
        match files::write(&file, 0) {
            Ok(()) => Ok(Some((file, before))),
            Err(error) if is_gone(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Thaws the cgroup, because in v1 a frozen process does not die until it is thawed.
    fn thaw(&self) -> io::Result<()> {
        for (hierarchy, dir) in self.dirs()? {
            if !hierarchy.controllers.iter().any(|name| name == "freezer") {
                continue;
            }
            for group in cgroup::subtree(&dir)? {
                let file = group.join("freezer.state");
                match files::read(&file) {
                    Ok(state) if state == "THAWED" => {}
                    Ok(_) => files::write(&file, "THAWED")?,
                    Err(error) if is_gone(&error) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }
}

/// Returns the processes of a cgroup and its descendants.
pub fn processes_below(dir: &Path) -> io::Result<BTreeSet<u32>> {
    let mut found = BTreeSet::new();
    for group in cgroup::subtree(dir)? {
        let file = group.join("cgroup.procs");
        match files::read(&file) {
            // Zero stands for a process in another PID namespace.
            Ok(text) => found.extend(
                text.lines()
                    .filter_map(|pid| pid.parse::<u32>().ok())
                    .filter(|p| *p > 0),
            ),
            // The processes of a threaded cgroup are listed by its parent.
            Err(error) if errno(&error) == Some(Errno::OPNOTSUPP) || is_gone(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// A reference to a process that is safe against PID reuse, where the kernel allows that.
enum Handle {
    Held(OwnedFd),
    /// A plain process ID, for kernels before Linux 5.3.
    Number(Pid),
}

impl Handle {
    /// Returns `None` if the process has exited.
    fn open(pid: u32) -> io::Result<Option<Self>> {
        let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) else {
            return Ok(None);
        };
        match rustix::process::pidfd_open(pid, PidfdFlags::empty()) {
            Ok(held) => Ok(Some(Self::Held(held))),
            Err(Errno::NOSYS) => Ok(Some(Self::Number(pid))),
            Err(Errno::SRCH | Errno::INVAL) => Ok(None),
            Err(error) => Err(named(
                "open a pidfd for",
                Path::new(&format!("/proc/{pid}")),
                error.into(),
            )),
        }
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        let sent = match self {
            Self::Held(held) => rustix::process::pidfd_send_signal(held, signal),
            Self::Number(pid) => rustix::process::kill_process(*pid, signal),
        };
        match sent {
            Err(Errno::SRCH) => Ok(()),
            other => other.map_err(io::Error::from),
        }
    }
}

fn still_running(group: &Path, left: &BTreeSet<u32>) -> io::Error {
    let name = |pid: &u32| {
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        format!("{pid} ({})", name.trim_end())
    };
    let names: Vec<String> = left.iter().take(5).map(name).collect();
    let text = format!(
        "{} processes of cgroup '{}' did not exit; they may be blocked on a disk or a \
             network file system: {}",
        left.len(),
        group.display(),
        names.join(", "),
    );
    io::Error::new(ErrorKind::TimedOut, text)
}
