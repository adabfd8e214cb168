//! Waits for, and signals, the processes below the launcher.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, WaitOptions, pidfd_open};

use crate::container::members;
use crate::container::run_dir::{Grace, LaunchInfo, RunDir};
use crate::processes::{self, Identity, Process};

/// How soon the launcher notices the end of a grace period while it waits for an orphan.
const ORPHAN_INTERVAL: Duration = Duration::from_millis(500);
/// How soon it notices the exit of a main program that has outlived its shell.
const PROGRAM_INTERVAL: Duration = Duration::from_millis(100);

/// Waits for the command, and reaps orphans in the meantime.
pub(super) fn wait_for(child: u32) -> io::Result<i32> {
    loop {
        let ended = match rustix::process::wait(WaitOptions::empty()) {
            Err(rustix::io::Errno::INTR) => continue,
            other => other?,
        };
        if let Some((pid, status)) = ended
            && u32::try_from(pid.as_raw_pid()) == Ok(child)
        {
            return Ok(status.as_raw());
        }
    }
}

/// Reaps a child that has exited. Returns its wait(2) status, and the highest resident memory of it
/// and of the processes that it has waited for.
pub(super) fn reap(child: u32) -> io::Result<(i32, u64)> {
    let ended = wait4::try_wait4_pid(child)?.ok_or(io::ErrorKind::WouldBlock)?;
    Ok((ended.status.into_raw(), ended.rusage.maxrss))
}

/// Returns a descriptor that becomes readable when a process exits.
pub(super) fn pidfd_of(process: u32) -> io::Result<OwnedFd> {
    let pid = i32::try_from(process).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or(io::ErrorKind::InvalidInput)?;
    Ok(pidfd_open(pid, PidfdFlags::empty())?)
}

/// Waits for a process without reaping it. Returns false on a timeout, and on any error.
pub(super) fn exits_within(child: u32, timeout: Duration) -> bool {
    let wait = || {
        let pidfd = pidfd_of(child).ok()?;
        let timeout = timeout.try_into().ok()?;
        poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&timeout)).ok()
    };
    wait() == Some(1)
}

/// Returns whether the remaining processes still have to get SIGTERM. If only the main program has
/// received the stop signal, this first waits for its exit, because it may outlive its shell.
fn await_turn_of_leftovers(run: &RunDir) -> bool {
    let Some(programs) = run.stopping() else {
        return run.grace() == Some(Grace::WhenCommandEnds);
    };
    while run.grace().is_some() && programs.iter().any(Identity::is_running) {
        std::thread::sleep(PROGRAM_INTERVAL);
    }
    run.grace().is_some()
}

/// Waits until all processes have exited, and kills them unless there is a grace period.
pub(super) fn end_leftovers(run: &RunDir) {
    // Most commands leave nothing behind, and scanning /proc is slow.
    if !has_children() {
        return;
    }
    if await_turn_of_leftovers(run) {
        signal_descendants(Signal::TERM);
    }
    loop {
        // Check each time, because the agent ends the grace period before it kills.
        if run.grace().is_none() {
            signal_descendants(Signal::KILL);
        }
        match rustix::process::wait(WaitOptions::empty()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(_) => return,
        }
    }
}

/// Does the same for the processes that the init process of the container's team has adopted.
pub(super) fn end_orphans(run: &RunDir, info: &LaunchInfo) -> io::Result<()> {
    let mut left = members::orphans(run, info)?;
    if !left.is_empty() && await_turn_of_leftovers(run) {
        signal_each(&left, Signal::TERM);
    }
    while let Some(first) = left.first() {
        if run.grace().is_none() {
            signal_each(&left, Signal::KILL);
        }
        exits_within(first.pid, ORPHAN_INTERVAL);
        left = members::orphans(run, info)?;
    }
    Ok(())
}

/// Returns whether any child is still running. Reaps those that have exited.
pub(super) fn has_children() -> bool {
    loop {
        match rustix::process::wait(WaitOptions::NOHANG) {
            Ok(Some(_)) | Err(rustix::io::Errno::INTR) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

/// Kills and reaps all processes after a failed start. A PID namespace cannot end while it has
/// unreaped processes.
pub(super) fn end_descendants() {
    signal_descendants(Signal::KILL);
    while !matches!(
        rustix::process::wait(WaitOptions::empty()),
        Err(rustix::io::Errno::CHILD)
    ) {}
}

pub(super) fn signal_descendants(signal: Signal) {
    let below = processes::descendants(&processes::all(), std::process::id());
    signal_each(&below, signal);
}

fn signal_each(all: &[Process], signal: Signal) {
    for process in all {
        let pid = i32::try_from(process.pid).ok().and_then(Pid::from_raw);
        if let Some(pid) = pid {
            // The process may have just exited.
            let _ = rustix::process::kill_process(pid, signal);
        }
    }
}
