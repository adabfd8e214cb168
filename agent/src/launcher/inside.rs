//! Runs a command inside an OCI container. The runtime starts it and exits, and this process waits
//! for it.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, setrlimit};

use super::children::{end_descendants, wait_for};
use super::error::Error;
use super::group::Group;
use crate::container::run_dir::{ExecSpec, GroupPaths};

/// Shells report death by a signal as this value plus the signal's number.
const SIGNALLED: i32 = 128;

/// Starts the command and returns its PID. It is a child of this process if that is a subreaper.
pub(super) fn start(
    inside: &ExecSpec,
    groups: Option<&GroupPaths>,
    spec_path: &Path,
    input: Stdio,
) -> Result<u32, Error> {
    let mut request = inside.request.clone();
    request.dir = spec_path.parent().unwrap_or(Path::new(".")).to_path_buf();
    let start = || Ok(inside.bundle.exec(&request, input)?);
    match Group::of_inside(&inside.bundle, groups)? {
        Some(group) => group.start(start),
        None => start(),
    }
}

/// Runs the command with this process's standard streams, and exits with its status. Returns only
/// on failure.
pub(super) fn run(inside: &ExecSpec, groups: Option<&GroupPaths>, spec_path: &Path) -> Error {
    let me = rustix::process::getpid();
    if let Err(error) = rustix::process::set_child_subreaper(Some(me)) {
        return Error::io("become a subreaper", error);
    }
    let child = match start(inside, groups, spec_path, Stdio::inherit()) {
        Ok(child) => child,
        Err(error) => {
            end_descendants();
            return error;
        }
    };
    match wait_for(child) {
        Ok(status) => exit_like(status),
        Err(error) => Error::io("wait for the command", error),
    }
}

/// Exits with the wait(2) status of a command.
pub(super) fn exit_like(status: i32) -> ! {
    let status = ExitStatus::from_raw(status);
    if let Some(code) = status.code() {
        std::process::exit(code);
    }
    let signal = status.signal().unwrap_or_default();
    end_by(rustix::process::getpid(), signal);
    // The signal did not terminate this process.
    std::process::exit(SIGNALLED + signal)
}

/// Raises the signal so that the parent sees it, without a second core dump.
fn end_by(me: Pid, signal: i32) {
    let none = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    let limited = setrlimit(Resource::Core, none);
    if let (Ok(()), Some(signal)) = (limited, Signal::from_named_raw(signal)) {
        // This process may ignore the signal.
        let _ = kill_process(me, signal);
    }
}
