//! Stops only the main program of a container without an image, for `stop_main_only`. The launcher
//! signals the remaining processes when that program has exited.

use std::fs;
use std::os::unix::fs::FileTypeExt;

use rustix::process::{Signal, kill_process};

use super::members;
use super::run_dir::{Processes, RunDir};
use super::signal::{self, with_pid, wrappers_and_programs};
use crate::processes::{self, Identity};

/// Programs that only pass on the output of another one, which would fail to write without them.
const FILTERS: [&str; 9] = [
    "awk", "cat", "cut", "grep", "gzip", "logger", "sed", "tee", "ts",
];

/// Signals the main program, and ends the shells that have started it, because they would run their
/// next commands. Returns false if a process could not be signalled.
pub(super) fn stop(run: &RunDir, container: Processes, signal: Signal) -> bool {
    let below = members::of(run, container.launcher);
    let running = below.iter().filter(|process| !process.has_exited());
    if running.map(|process| process.pid).eq([container.command]) {
        return signal::send(run, container, signal);
    }
    // The PID may have been reused if the process is no longer below the launcher.
    if !below.iter().any(|process| process.pid == container.command) {
        return true;
    }
    let (shells, mut programs) =
        wrappers_and_programs(&below, container.command, |pid| is_wrapper(pid, signal));
    programs.retain(|pid| shells.is_empty() || !is_filter(*pid));
    let awaited = below.iter().filter(|it| programs.contains(&it.pid));
    if let Err(error) = run.record_stopping(&Vec::from_iter(awaited.map(Identity::from))) {
        tracing::warn!(%error, "cannot record which processes get the stop signal");
    }
    // A shell survives some stop signals, such as SIGWINCH.
    let shells = shells.into_iter().map(|pid| (pid, Signal::TERM));
    let mut reached = true;
    for (pid, signal) in shells.chain(programs.into_iter().map(|pid| (pid, signal))) {
        reached &= with_pid(pid, |pid| kill_process(pid, signal));
    }
    reached
}

/// Returns whether a process is a shell that cannot be expected to pass the signal on.
fn is_wrapper(pid: u32, signal: Signal) -> bool {
    let lacks_trap = |signal: Signal| processes::is_shell_without_trap(pid, signal.as_raw());
    // Shells catch SIGINT even without a trap. With a trap for EXIT, bash catches every fatal
    // signal, including one that no script asks for.
    let is_unknown = signal == Signal::INT || !lacks_trap(Signal::VTALARM);
    lacks_trap(signal) || (is_unknown && processes::is_shell(pid))
}

/// Returns whether a process only passes on the output of another one.
pub(super) fn is_filter(pid: u32) -> bool {
    let arguments = processes::command_line(pid);
    let name = arguments.first().and_then(|it| it.rsplit('/').next());
    let input = fs::metadata(format!("/proc/{pid}/fd/0"));
    name.is_some_and(|it| FILTERS.contains(&it)) && input.is_ok_and(|it| it.file_type().is_fifo())
}
