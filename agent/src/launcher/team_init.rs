//! The PID namespace that the tasks of one team share, and its init process. The first launcher
//! that needs it starts that process, which exits when no launcher uses the namespace any more.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use fork::Fork;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::stdio::{dup2_stderr, dup2_stdout};
use rustix::thread::UnshareFlags;
use signal_hook::consts::SIGCHLD;

use super::children::has_children;
use super::error::Error;
use crate::container::run_dir::LaunchInfo;
use crate::container::{team_file, view};
use crate::processes::Identity;

/// The first argument of the init process. The team's file follows.
pub(super) const TEAM_INIT: &str = "--team-init";

/// The interval at which the init process checks whether it is still needed.
const IDLE: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};

/// The init process stays for this long after a task has started, because starting it takes longer
/// than several short tasks. The team's file has that time.
const LINGER: Duration = Duration::from_secs(5);

/// Keeps the PID namespace of a team alive.
#[derive(Debug)]
pub(super) struct Lease {
    _locked: File,
    pub pids: File,
    /// The mount namespace of the init process, which has the team's `/proc`.
    mounts: File,
}

impl Lease {
    /// Returns `None` if the container does not use the namespace of its team. The caller must not
    /// be a subreaper or in a container's cgroup, because the init process outlives the container.
    pub fn take(info: &LaunchInfo) -> Result<Option<Self>, Error> {
        let path = info.view.as_ref().and_then(|it| it.team_file.as_ref());
        let taken = path.map(|path| Self::at(path, info)).transpose();
        taken.map_err(|error| Error::io("enter the PID namespace of the team", error))
    }

    fn at(path: &Path, info: &LaunchInfo) -> io::Result<Self> {
        let dir = path.parent().unwrap_or(path);
        let file = team_file::open(path).or_else(|_| {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            team_file::open(path)
        })?;
        file.lock_shared()?;
        file.set_modified(SystemTime::now())?;
        let open = || {
            let init = team_file::init_in(&file).ok_or(io::ErrorKind::NotFound)?;
            view::namespaces_of(&init, ["pid", "mnt"])
        };
        let [pids, mounts] = open().or_else(|_| {
            let starting = File::open(dir)?;
            starting.lock()?;
            // Another launcher may have held that lock for the same purpose.
            open().or_else(|_| {
                team_file::record(&file, start(path, info)?)?;
                open()
            })
        })?;
        Ok(Self {
            _locked: file,
            pids,
            mounts,
        })
    }

    /// Returns a path by which an OCI runtime can join the namespace.
    pub fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.pids.as_raw_fd()).into()
    }

    /// Returns a detached mount of the namespace's `/proc`, because only a process inside could
    /// create a new one. The thread goes there to copy it, and returns to the namespace `own`.
    pub fn copy_proc(&self, own: &File) -> io::Result<OwnedFd> {
        view::join(&self.mounts)?;
        let proc = view::detached(Path::new("/proc"))?;
        view::join(own).map(|()| proc)
    }
}

/// Starts the init process. It is a new program, so that it holds nothing of this container.
fn start(path: &Path, info: &LaunchInfo) -> io::Result<Identity> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("caprock").args(&info.launcher_arguments);
    let output = command.arg(TEAM_INIT).arg(path).env_clear().output()?;
    let cause = String::from_utf8_lossy(&output.stderr);
    let said = String::from_utf8_lossy(&output.stdout);
    let pid = said.trim().parse().map_err(|_| {
        let cause = cause.trim();
        io::Error::other(format!("its init process did not start: {cause}"))
    });
    Identity::of(pid?)
}

/// Forks the init process, which prints its PID on the machine once the namespace is complete.
pub(super) fn run(path: &Path) -> Result<(), Error> {
    let run = || {
        let file = team_file::open(path)?;
        view::unshare(UnshareFlags::NEWPID)?;
        if let Fork::Parent(_) = fork::fork()? {
            return Ok(());
        }
        rustix::process::setsid()?;
        rustix::thread::set_name(c"team-init")?;
        let (pid, null) = (fs::read_link("/proc/self")?, File::create("/dev/null")?);
        mount_proc()?;
        // Without the kernel's support for checkpoints, the IDs start at 2.
        let _ = choose_first_id();
        println!("{}", pid.display());
        dup2_stdout(&null)?;
        dup2_stderr(&null)?;
        reap_while_used(&file)
    };
    run().map_err(|error| Error::io("create a PID namespace", error))
}

/// Mounts `/proc`, and drops all other mounts, which would keep the machine's file systems busy.
fn mount_proc() -> io::Result<()> {
    caprock_runtime::unshare_mounts()?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount("proc", "/proc", "proc", flags, None)?;
    let root = Path::new("/dev");
    view::cover(root, "mode=755".into())?;
    view::attach(&view::detached(Path::new("/proc"))?, &root.join("proc"))?;
    std::env::set_current_dir(root)?;
    match rustix::process::pivot_root(".", ".") {
        Ok(()) => Ok(unmount(".", UnmountFlags::DETACH)?),
        // The root is an initial RAM disk, or a seccomp filter forbids the call.
        Err(Errno::INVAL | Errno::PERM | Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Starts the IDs at a random number. Programs name files after them, which they may share with
/// other teams, other machines and the tasks of an earlier namespace.
fn choose_first_id() -> io::Result<()> {
    let limit = fs::read_to_string("/proc/sys/kernel/pid_max")?;
    let limit: u32 = limit.trim().parse().map_err(io::Error::other)?;
    let last = rand::random_range(1..limit);
    fs::write("/proc/sys/kernel/ns_last_pid", last.to_string())
}

fn reap_while_used(file: &File) -> io::Result<()> {
    let (mut exits, notifier) = UnixStream::pair()?;
    signal_hook::low_level::pipe::register(SIGCHLD, notifier)?;
    loop {
        has_children();
        let mut readable = [PollFd::new(&exits, PollFlags::IN)];
        // An exit would kill all tasks of the team, so errors only cause another attempt.
        if retry_on_intr(|| poll(&mut readable, Some(&IDLE))) == Ok(1) {
            let _ = exits.read_exact(&mut [0]);
        }
        let used = file.metadata().and_then(|it| it.modified());
        let is_recent = used.is_ok_and(|it| it.elapsed().is_ok_and(|age| age < LINGER));
        if !is_recent && file.try_lock().is_ok() {
            return file.set_len(0);
        }
    }
}
