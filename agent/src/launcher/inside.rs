//! A command in a container that a runtime runs. The runtime starts it and ends; this process
//! waits.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, setrlimit};

use super::group::Group;
use super::wait_for;
use crate::containerizer::exec::Inside;
use crate::containerizer::run_dir::GroupPaths;

/// What shells add to the number of a signal.
const SIGNALLED: i32 = 128;

/// Starts it, and returns its process: a child of this one, if that is a subreaper.
pub(super) fn start(
    inside: &Inside,
    groups: Option<&GroupPaths>,
    spec_path: &Path,
    input: Stdio,
) -> Result<u32, String> {
    let mut request = inside.request.clone();
    request.folder = spec_path.parent().unwrap_or(Path::new(".")).to_path_buf();
    let start = || inside.bundle.exec(&request, input);
    match Group::of_inside(&inside.bundle, groups)? {
        Some(group) => group.start(start),
        None => start(),
    }
}

/// Runs it with the standard streams of this process, and ends as it ends. Returns only on failure.
pub(super) fn run(inside: &Inside, groups: Option<&GroupPaths>, spec_path: &Path) -> String {
    let me = rustix::process::getpid();
    if let Err(error) = rustix::process::set_child_subreaper(Some(me)) {
        return format!("cannot become a subreaper: {error}");
    }
    let child = match start(inside, groups, spec_path, Stdio::inherit()) {
        Ok(child) => child,
        Err(message) => {
            super::end_descendants();
            return message;
        }
    };
    let status = match wait_for(child) {
        Ok(status) => ExitStatus::from_raw(status),
        Err(error) => return format!("cannot wait: {error}"),
    };
    if let Some(code) = status.code() {
        std::process::exit(code);
    }
    let signal = status.signal().unwrap_or_default();
    end_by(me, signal);
    // The signal does not end a process of this kind.
    std::process::exit(SIGNALLED + signal)
}

/// Who waits for this process is to see the same signal, but no second memory dump.
fn end_by(me: Pid, signal: i32) {
    let none = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    let limited = setrlimit(Resource::Core, none);
    if let (Ok(()), Some(signal)) = (limited, Signal::from_named_raw(signal)) {
        // It may be one that this process ignores.
        let _ = kill_process(me, signal);
    }
}
