//! Process trees and their resource usage, from `/proc`. Linux cannot signal a whole tree, so the
//! tree is walked, as in Mesos (stout/os/killtree.hpp).

use std::collections::BTreeMap;
use std::path::Path;

use procfs::process::{Stat, Status};

/// The fields of `/proc/<pid>/stat` that the agent uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Process {
    pub pid: u32,
    pub parent: u32,
    pub group: u32,
    pub session: u32,
    pub threads: u32,
    /// Clock ticks in user and system mode, including those of reaped children.
    pub user_ticks: u64,
    pub system_ticks: u64,
    pub resident_pages: u64,
    /// The process has exited but has not been reaped.
    pub zombie: bool,
}

/// Returns every visible process, by PID.
pub fn all() -> BTreeMap<u32, Process> {
    // A process may exit at any point, so errors are skipped.
    let all = procfs::process::all_processes()
        .into_iter()
        .flatten()
        .flatten();
    let all = all.filter_map(|process| of_stat(&process.stat().ok()?));
    all.map(|process| (process.pid, process)).collect()
}

/// Returns the PID of a child that has not been awaited.
pub fn pid_of(child: &tokio::process::Child) -> std::io::Result<u32> {
    let reaped = || std::io::Error::other("the process has already exited");
    child.id().ok_or_else(reaped)
}

fn open(pid: u32) -> Option<procfs::process::Process> {
    procfs::process::Process::new(pid.try_into().ok()?).ok()
}

/// Returns the arguments of a process, or nothing if it has exited.
pub fn command_line(pid: u32) -> Vec<String> {
    let bytes = read(pid, "cmdline");
    let arguments = String::from_utf8_lossy(&bytes);
    arguments
        .split_terminator('\0')
        .map(str::to_owned)
        .collect()
}

/// Reads a file whose contents need not be UTF-8, which the `procfs` crate would reject.
fn read(pid: u32, name: &str) -> Vec<u8> {
    std::fs::read(format!("/proc/{pid}/{name}")).unwrap_or_default()
}

/// Returns whether a process is PID 1 of a namespace and is certain not to handle a signal. The
/// kernel discards such a signal, although it would terminate any other process.
pub fn discards_signal(pid: u32, signal: i32) -> bool {
    let Some(process) = open(pid) else {
        return false;
    };
    let is_unused = || {
        process
            .status()
            .is_ok_and(|status| discards(&status, signal))
    };
    // During sigwait(3) a signal appears to be unblocked. Only the wait channel (`wchan`) shows
    // that the process is waiting for it.
    let is_elsewhere = |channel: &str| channel.len() > 1 && !channel.contains("sigtimedwait");
    is_unused() && process.wchan().is_ok_and(|name| is_elsewhere(&name)) && is_unused()
}

/// Returns whether a process is a shell that neither traps nor ignores a signal.
pub fn is_shell_without_trap(pid: u32, signal: i32) -> bool {
    const SHELLS: [&str; 7] = ["sh", "ash", "bash", "dash", "ksh", "mksh", "zsh"];
    let arguments = command_line(pid);
    let program = arguments.first().map_or("", String::as_str);
    let name = program.rsplit(['/', '-']).next().unwrap_or_default();
    let status = || open(pid)?.status().ok();
    SHELLS.contains(&name) && status().is_some_and(|status| !is_handled(&status, signal))
}

/// Returns whether a process ignores a signal.
pub fn ignores(pid: u32, signal: i32) -> bool {
    let status = open(pid).and_then(|process| process.status().ok());
    status.is_some_and(|status| is_in_mask(status.sigign, signal))
}

fn is_in_mask(mask: u64, signal: i32) -> bool {
    mask >> (signal - 1) & 1 == 1
}

fn is_handled(status: &Status, signal: i32) -> bool {
    is_in_mask(status.sigcgt | status.sigign, signal)
}

fn discards(status: &Status, signal: i32) -> bool {
    let is_init = matches!(status.nspid.as_deref(), Some([_, .., 1]));
    is_init
        && status.threads == 1
        && !is_handled(status, signal)
        && !is_in_mask(status.sigblk, signal)
}

/// Returns whether a process's initial environment refers to this directory or to a path in it.
pub fn environment_names(pid: u32, dir: &Path) -> bool {
    let environment = read(pid, "environ");
    names(&environment, dir.as_os_str().as_encoded_bytes())
}

/// Returns whether a process's initial environment has this `NAME=value`.
pub fn has_variable(pid: u32, variable: &std::ffi::OsStr) -> bool {
    let environment = read(pid, "environ");
    let mut variables = environment.split(|byte| *byte == 0);
    variables.any(|one| one == variable.as_encoded_bytes())
}

fn names(text: &[u8], dir: &[u8]) -> bool {
    // A longer name with the same prefix must not match.
    let ends = |next: Option<&u8>| matches!(next, None | Some(b'\0' | b'/' | b':'));
    let mut windows = text.windows(dir.len().max(1)).enumerate();
    windows.any(|(at, window)| window == dir && ends(text.get(at + dir.len())))
}

/// Returns the descendants of `root`, parents before children.
pub fn descendants(processes: &BTreeMap<u32, Process>, root: u32) -> Vec<Process> {
    // No process has this ID, but /proc shows it as the parent of init, and so of everything.
    if root == 0 {
        return Vec::new();
    }
    let mut children: BTreeMap<u32, Vec<&Process>> = BTreeMap::new();
    for process in processes.values() {
        children.entry(process.parent).or_default().push(process);
    }
    let mut found: Vec<Process> = Vec::new();
    let mut next = vec![root];
    while let Some(parent) = next.pop() {
        // Visit each PID once, because an inconsistent snapshot of /proc could contain a cycle.
        for child in children.remove(&parent).unwrap_or_default() {
            found.push(*child);
            next.push(child.pid);
        }
    }
    found
}

fn of_stat(stat: &Stat) -> Option<Process> {
    Some(Process {
        pid: stat.pid.try_into().ok()?,
        parent: stat.ppid.try_into().ok()?,
        group: stat.pgrp.try_into().ok()?,
        session: stat.session.try_into().ok()?,
        threads: stat.num_threads.try_into().ok()?,
        user_ticks: stat.utime.saturating_add_signed(stat.cutime),
        system_ticks: stat.stime.saturating_add_signed(stat.cstime),
        resident_pages: stat.rss,
        zombie: matches!(stat.state, 'Z' | 'X'),
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Builds a process whose group is that of its session's leader.
    pub(crate) fn process(pid: u32, parent: u32, session: u32) -> Process {
        Process {
            pid,
            parent,
            group: session,
            session,
            threads: 1,
            user_ticks: 0,
            system_ticks: 0,
            resident_pages: 0,
            zombie: false,
        }
    }

    #[test]
    fn only_a_single_threaded_init_without_a_handler_discards_a_signal() {
        let mut init = open(std::process::id()).unwrap().status().unwrap();
        (init.nspid, init.threads) = (Some(vec![77, 1]), 1);
        (init.sigcgt, init.sigign, init.sigblk) = (0, 0, 0);
        assert!(discards(&init, 15));
        let changes: [fn(&mut Status); 6] = [
            |status| status.sigcgt = 1 << 14,
            |status| status.sigign = 1 << 14,
            |status| status.sigblk = 1 << 14,
            |status| status.threads = 2,
            |status| status.nspid = Some(vec![77, 2]),
            |status| status.nspid = Some(vec![1]),
        ];
        for change in changes {
            let mut status = init.clone();
            change(&mut status);
            assert!(!discards(&status, 15), "{status:?}");
        }
    }

    #[test]
    fn environment_matches_a_directory_but_not_a_longer_name() {
        for (text, is_named) in [
            (&b"A=1\0B=/w/c1\0C=2"[..], true),
            (b"B=/w/c1", true),
            (b"PATH=/w/c1:/bin", true),
            (b"B=/w/c1/containers/n1\0", true),
            (b"B=/w/c10\0", false),
            (b"B=/w/c10\0C=/w/c1", true),
            (b"", false),
        ] {
            assert_eq!(names(text, b"/w/c1"), is_named, "{text:?}");
        }
        assert!(!names(b"A=1", b""));
    }

    #[test]
    fn this_process_is_found() {
        let me = std::process::id();
        let all = all();
        assert_eq!(all[&me].pid, me);
        assert!(
            descendants(&all, all[&me].parent)
                .iter()
                .any(|process| process.pid == me)
        );
        assert!(
            !descendants(&all, me)
                .iter()
                .any(|process| process.pid == me)
        );
    }

    #[test]
    fn descendants_include_grandchildren() {
        let process = |pid, parent| process(pid, parent, pid);
        let all: BTreeMap<u32, Process> = [(1, 0), (2, 1), (3, 2), (4, 3), (5, 1), (6, 7), (7, 6)]
            .map(|(pid, parent)| (pid, process(pid, parent)))
            .into();
        let mut below: Vec<u32> = descendants(&all, 2).iter().map(|found| found.pid).collect();
        below.sort_unstable();
        assert_eq!(below, [3, 4]);
        assert_eq!(descendants(&all, 6).len(), 2);
        assert!(descendants(&all, 0).is_empty());
    }
}
