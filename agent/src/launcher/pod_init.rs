//! The process that holds the PID and IPC namespaces of a pod. It runs in the pod's cgroup, so it
//! outlives the agent and is killed when that cgroup is removed.

use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::WaitOptions;
use rustix::thread::UnshareFlags;

use super::error::Error;
use super::group::Group;
use crate::container::run_dir::RunDir;
use crate::container::view;

/// The first argument of PID 1 in a pod's namespaces.
pub(super) const POD_INIT: &str = "--pod-init";
/// The interval between checks for orphans while there are none.
const IDLE: Duration = Duration::from_secs(1);

/// Starts the init process in new namespaces and prints its PID.
pub(super) fn start(spec_path: &Path) -> Result<(), Error> {
    let info = RunDir::of_spec(spec_path).read_spec();
    let info = info.map_err(|error| Error::spec(spec_path, error))?;
    let group = Group::open(info.group.as_ref().ok_or(Error::PodWithoutCgroup)?)?;
    view::unshare(UnshareFlags::NEWPID | UnshareFlags::NEWIPC)
        .map_err(|error| Error::io("create namespaces", error))?;
    let mut command = Command::new("/proc/self/exe");
    command
        .args(&info.launcher_arguments)
        .arg(POD_INIT)
        .arg(spec_path)
        .env_clear()
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let spawn = || {
        command
            .spawn()
            .map_err(|error| Error::io("start the pod's init process", error))
    };
    let mut init = group.start(spawn)?;
    // The agent recognizes the process by its arguments, which are empty until it begins to run.
    if let Some(mut output) = init.stdout.take() {
        let ready = output.read_exact(&mut [0]);
        ready.map_err(|error| Error::io("wait for the pod's init process", error))?;
    }
    println!("{}", init.id());
    Ok(())
}

/// Reports that it runs, and then reaps orphans until it is killed.
pub(super) fn run() -> ! {
    // This fails only for a process that already leads a process group.
    let _ = rustix::process::setsid();
    println!();
    loop {
        if rustix::process::wait(WaitOptions::empty()).is_err() {
            std::thread::sleep(IDLE);
        }
    }
}
