//! Process trees and their resource usage, from `/proc`. Linux cannot signal a whole tree, so the
//! tree is walked, as in Mesos (stout/os/killtree.hpp).

use std::collections::BTreeMap;
use std::io;
use std::sync::LazyLock;

use procfs::process::{Stat, Status};
use serde::{Deserialize, Serialize};

static BOOT_ID: LazyLock<String> = LazyLock::new(crate::machine::boot_id);

/// Reads the boot ID now, so that the forks of this process need not.
pub fn load_boot_id() {
    LazyLock::force(&BOOT_ID);
}

/// Names one process permanently. A PID alone is reused, within a boot and after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub pid: u32,
    started: u64,
    boot_id: String,
}

impl Identity {
    /// Identifies a process. The caller must know that the PID has not been reused.
    pub fn of(pid: u32) -> io::Result<Self> {
        let gone = || io::Error::other(format!("process {pid} has already exited"));
        find(pid).as_ref().map(Self::from).ok_or_else(gone)
    }

    /// Identifies a child that has not been awaited.
    pub fn of_child(child: &tokio::process::Child) -> io::Result<Self> {
        Self::of(pid_of(child)?)
    }

    pub fn is(&self, process: &Process) -> bool {
        (self.pid, self.started) == (process.pid, process.started) && self.boot_id == *BOOT_ID
    }

    /// Returns whether the PID still belongs to this process, which may be a zombie.
    pub fn exists(&self) -> bool {
        find(self.pid).is_some_and(|process| self.is(&process))
    }

    pub fn is_running(&self) -> bool {
        find(self.pid).is_some_and(|process| self.is(&process) && !process.zombie)
    }
}

impl From<&Process> for Identity {
    fn from(process: &Process) -> Self {
        Self {
            pid: process.pid,
            started: process.started,
            boot_id: BOOT_ID.clone(),
        }
    }
}

/// The fields of `/proc/<pid>/stat` that the agent uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Process {
    pub pid: u32,
    pub parent: u32,
    pub group: u32,
    pub session: u32,
    pub threads: u32,
    /// Clock ticks from the boot to the start of the process.
    pub started: u64,
    /// Clock ticks in user and system mode, including those of reaped children.
    pub user_ticks: u64,
    pub system_ticks: u64,
    pub resident_pages: u64,
    /// The process has exited but has not been reaped.
    pub zombie: bool,
}

impl Process {
    /// Returns whether no thread runs any more. `/proc` shows a process as a zombie as soon as its
    /// main thread has exited.
    pub fn has_exited(&self) -> bool {
        self.zombie && self.threads <= 1
    }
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

/// Returns the processes that have these PIDs now.
pub fn with_pids(pids: impl IntoIterator<Item = u32>) -> BTreeMap<u32, Process> {
    let found = pids.into_iter().filter_map(find);
    found.map(|process| (process.pid, process)).collect()
}

/// Returns the PID of a child that has not been awaited.
pub fn pid_of(child: &tokio::process::Child) -> io::Result<u32> {
    let reaped = || io::Error::other("the process has already exited");
    child.id().ok_or_else(reaped)
}

/// Returns the process that has a PID now.
pub fn find(pid: u32) -> Option<Process> {
    of_stat(&open(pid)?.stat().ok()?)
}

/// Returns the process that has a PID inside the container of another process: in the same PID
/// namespace and the same cgroups.
pub fn beside(member: u32, inner_pid: u32) -> Option<Process> {
    let place = |pid: u32| {
        let namespace = std::fs::read_link(format!("/proc/{pid}/ns/pid")).ok()?;
        Some((namespace, read(pid, "cgroup")))
    };
    let container = place(member)?;
    let inner = |pid: u32| open(pid)?.status().ok()?.nspid?.pop();
    all().into_values().find(|it| {
        place(it.pid).as_ref() == Some(&container) && inner(it.pid) == inner_pid.try_into().ok()
    })
}

fn open(pid: u32) -> Option<procfs::process::Process> {
    procfs::process::Process::new(pid.try_into().ok()?).ok()
}

/// Returns whether a process was started with an environment variable.
pub fn has_variable(pid: u32, name: &str) -> bool {
    let (bytes, prefix) = (read(pid, "environ"), format!("{name}="));
    let mut entries = bytes.split(|byte| *byte == 0);
    entries.any(|entry| entry.starts_with(prefix.as_bytes()))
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

pub fn is_shell(pid: u32) -> bool {
    const SHELLS: [&str; 7] = ["sh", "ash", "bash", "dash", "ksh", "mksh", "zsh"];
    let arguments = command_line(pid);
    let program = arguments.first().map_or("", String::as_str);
    SHELLS.contains(&program.rsplit(['/', '-']).next().unwrap_or_default())
}

/// Returns whether a process is a shell that neither traps nor ignores a signal.
pub fn is_shell_without_trap(pid: u32, signal: i32) -> bool {
    let status = || open(pid)?.status().ok();
    is_shell(pid) && status().is_some_and(|status| !is_handled(&status, signal))
}

/// Returns whether a process catches a signal, or has blocked it in order to wait for it.
pub fn expects(pid: u32, signal: i32) -> bool {
    let Some(process) = open(pid) else {
        return false;
    };
    let has_it = |status: Status| is_in_mask(status.sigcgt | status.sigblk, signal);
    // During sigwait(3) a signal appears to be unblocked.
    process.status().is_ok_and(has_it)
        || process.wchan().is_ok_and(|it| it.contains("sigtimedwait"))
}

/// Returns whether a process ignores a signal.
pub fn ignores(pid: u32, signal: i32) -> bool {
    let status = open(pid).and_then(|process| process.status().ok());
    status.is_some_and(|status| is_in_mask(status.sigign, signal))
}

/// Returns whether a signal mask from `/proc` has this signal.
pub fn is_in_mask(mask: u64, signal: i32) -> bool {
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

/// Returns the variables of a process's initial environment. They prove nothing about its owner,
/// so they must never select a process for a signal.
pub fn environment(pid: u32) -> Vec<String> {
    let bytes = read(pid, "environ");
    let variables = String::from_utf8_lossy(&bytes);
    variables
        .split_terminator('\0')
        .map(str::to_owned)
        .collect()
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
        started: stat.starttime,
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
            started: 0,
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
    fn identity_needs_the_same_start_time_and_boot() {
        let me = Identity::of(std::process::id()).unwrap();
        assert!(me.is_running());
        let (mut earlier, mut rebooted) = (me.clone(), me);
        earlier.started -= 1;
        rebooted.boot_id.push('0');
        assert!(!earlier.exists() && !rebooted.exists());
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
