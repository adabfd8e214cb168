//! Finds the processes of a container. They descend from its launcher, except for the orphans in a
//! team's PID namespace: the kernel gives those to the init process of that namespace.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;

use super::run_dir::{HOLDER, LaunchInfo, Processes, RunDir};
use super::{hierarchies, team_file};
use crate::processes::{self, Identity, Process};

/// Returns the processes of a container, without its launcher, its checks and its sessions.
pub fn of(run: &RunDir, launcher: u32) -> Vec<Process> {
    let mut found = match run.processes().filter(|it| it.launcher == launcher) {
        Some(container) => below_launcher(run, container),
        None => processes::descendants(&processes::all(), launcher),
    };
    // The spec is missing only after the container has exited.
    let adopted = run.read_spec().map(|info| orphans(run, &info));
    match adopted.unwrap_or(Ok(Vec::new())) {
        Ok(adopted) => found.extend(adopted),
        Err(error) => tracing::warn!(%error, "cannot find the orphans of a container"),
    }
    // A process may have become an orphan between the two searches.
    let mut seen = BTreeSet::new();
    found.retain(|process| seen.insert(process.pid));
    found
}

/// Returns the descendants of a container's launcher. While the command runs in the container's
/// cgroup, only that is read. Otherwise all of `/proc` is, which also finds the processes that root
/// has moved elsewhere.
pub fn below_launcher(run: &RunDir, container: Processes) -> Vec<Process> {
    // After an error, the search of /proc gives the answer.
    let listed = run.read_spec().and_then(|info| in_cgroup(&info));
    let listed = processes::with_pids(listed.ok().flatten().unwrap_or_default());
    let found = processes::descendants(&listed, container.launcher);
    match found.iter().any(|it| it.pid == container.command) {
        true => found,
        false => processes::descendants(&processes::all(), container.launcher),
    }
}

/// Returns the processes of a container that descend from the init process of its team.
pub fn orphans(run: &RunDir, info: &LaunchInfo) -> io::Result<Vec<Process>> {
    let Some(path) = info.view.as_ref().and_then(|it| it.team_file.as_ref()) else {
        return Ok(Vec::new());
    };
    let init = team_file::init_in(&File::open(path)?);
    let Some(init) = init.filter(may_have_children) else {
        return Ok(Vec::new());
    };
    // One search can miss a process whose parent exits at that moment.
    for _ in 0..2 {
        let own = in_cgroup(info)?.unwrap_or_else(|| in_mount_namespace(run));
        if own.is_empty() || !init.exists() {
            break;
        }
        let adopted = processes::descendants(&processes::with_pids(own), init.pid);
        if !adopted.is_empty() {
            return Ok(adopted);
        }
    }
    Ok(Vec::new())
}

/// Returns the processes in a container's cgroup, which include its checks and sessions. There are
/// none if the cgroup cannot be read, as after the container has exited.
pub fn with_checks_and_sessions(run: &RunDir) -> BTreeSet<u32> {
    let listed = run.read_spec().and_then(|info| in_cgroup(&info));
    let mut pids = listed.ok().flatten().unwrap_or_default();
    // A launcher that copies much output is charged to its container.
    if let Some(container) = run.processes() {
        pids.remove(&container.launcher);
    }
    pids
}

/// Returns `None` if the container has no cgroup.
fn in_cgroup(info: &LaunchInfo) -> io::Result<Option<BTreeSet<u32>>> {
    let paths = info.group.as_ref();
    let listed = paths.map(|paths| hierarchies()?.group(&paths.container).processes());
    listed.transpose()
}

/// Saves most containers the search. Not every kernel has this file.
fn may_have_children(Identity { pid, .. }: &Identity) -> bool {
    !fs::read(format!("/proc/{pid}/task/{pid}/children")).is_ok_and(|list| list.is_empty())
}

/// Without a cgroup, only its mount namespace sets a container apart from the team's others.
fn in_mount_namespace(run: &RunDir) -> BTreeSet<u32> {
    let namespace_of = |pid: u32| fs::read_link(format!("/proc/{pid}/ns/mnt")).ok();
    let holder = run.read_record::<Identity>(HOLDER);
    let own = holder.and_then(|it| namespace_of(it.pid).filter(|_| it.is_running()));
    let all = processes::all().into_keys();
    all.filter(|pid| own.is_some() && namespace_of(*pid) == own)
        .collect()
}
