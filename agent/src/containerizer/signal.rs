//! Signals for everything in a container: the process group of its command, and what has
//! left that group but not the container (Mesos: stout/os/killtree.hpp).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use caprock_runtime::Bundle;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::run_dir::Processes;
use crate::procfs::{self, Process};

/// How long a process that is killed may take to go. Only a call into the system can hold it up.
const END_TIMEOUT: Duration = Duration::from_secs(10);
const END_POLL: Duration = Duration::from_millis(5);

/// Signals all processes of a container, but not its launcher. Tells whether none is left that the
/// system does not let us signal.
pub fn send(container: Processes, signal: Signal) -> bool {
    let all = procfs::processes();
    let below = procfs::descendants(&all, container.launcher);
    // Alone in its container, who does not end by himself has nothing to finish.
    let is_alone = below.len() == 1 && below[0].pid == container.command;
    let ends = [Signal::TERM, Signal::INT, Signal::QUIT, Signal::HUP].contains(&signal);
    if is_alone && ends && procfs::is_deaf(container.command, signal.as_raw()) {
        return with_pid(container.command, |pid| kill_process(pid, Signal::KILL));
    }
    let mut reached = true;
    // The id of the group stays taken while it has a member, so a group with a member in
    // this container is the container's.
    if below
        .iter()
        .any(|process| process.group == container.command)
    {
        reached = with_pid(container.command, |pid| kill_process_group(pid, signal));
    }
    for process in below
        .iter()
        .filter(|process| process.group != container.command)
    {
        reached &= with_pid(process.pid, |pid| kill_process(pid, signal));
    }
    reached
}

/// Signals PID 1 of a container with an image, as `docker stop` does, and replaces SIGTERM with the
/// image's stop signal. A shell that does not trap the signal would neither exit nor forward it,
/// so the programs that it has started receive it too.
pub fn send_to_main(bundle: &Bundle, container: Processes, signal: Signal) {
    let stop_signal = bundle
        .container
        .stop_signal
        .filter(|_| signal == Signal::TERM);
    let number = stop_signal.unwrap_or(signal.as_raw());
    let Some(signal) = Signal::from_named_raw(number) else {
        if let Err(error) = bundle.kill(number) {
            tracing::warn!(container = %bundle.id, %error, "cannot send the stop signal");
        }
        return;
    };
    let below = procfs::descendants(&procfs::processes(), container.launcher);
    // The PID may have been reused if the process is no longer below the launcher.
    if !below.iter().any(|process| process.pid == container.command) {
        return;
    }
    let is_wrapper = |pid| procfs::is_shell_without_trap(pid, number);
    for pid in recipients(&below, container.command, is_wrapper) {
        with_pid(pid, |pid| kill_process(pid, signal));
    }
}

/// The main process, and the first process below each chain of wrappers. Inner wrappers are left
/// out: their exit would end the container before their programs have shut down.
fn recipients(all: &[Process], main: u32, is_wrapper: impl Fn(u32) -> bool) -> Vec<u32> {
    let mut found = vec![main];
    let mut pending = vec![main];
    while let Some(pid) = pending.pop() {
        let children = all.iter().filter(|one| one.parent == pid && !one.zombie);
        let children: Vec<u32> = children.map(|child| child.pid).collect();
        if !children.is_empty() && is_wrapper(pid) {
            pending.extend(children);
        } else if pid != main {
            found.push(pid);
        }
    }
    found
}

/// Kills what a launcher left behind that was itself killed, and returns when it is gone: what it
/// held, such as ports, is free then.
pub fn kill_abandoned(container: Processes, sandbox: &Path) {
    let deadline = Instant::now() + END_TIMEOUT;
    loop {
        let left = abandoned(&procfs::processes(), container.launcher, |pid| {
            procfs::environment_names(pid, sandbox)
        });
        if left.is_empty() {
            return;
        }
        if Instant::now() > deadline {
            tracing::warn!("killed, but not gone: {left:?}");
            return;
        }
        for pid in left {
            with_pid(pid, |pid| kill_process(pid, Signal::KILL));
        }
        std::thread::sleep(END_POLL);
    }
}

/// The processes of a container without a launcher. They have no parent in common any more, and the
/// ids of the container may be another's by now. What tells them from others is the sandbox in
/// their environment; a process that has lost that is known by those who began its session or
/// started it.
fn abandoned(
    all: &BTreeMap<u32, Process>,
    launcher: u32,
    names_sandbox: impl Fn(u32) -> bool,
) -> BTreeSet<u32> {
    let alive = all.values().filter(|process| !process.zombie);
    let marked: Vec<&Process> = alive
        .clone()
        .filter(|process| names_sandbox(process.pid))
        .collect();
    // Checks run in the session of the agent, which is nobody's to kill.
    let sessions: BTreeSet<u32> = marked
        .iter()
        .filter(|process| process.session == launcher || process.session == process.pid)
        .map(|process| process.session)
        .collect();
    let mut found: BTreeSet<u32> = alive
        .filter(|process| sessions.contains(&process.session))
        .map(|process| process.pid)
        .collect();
    for process in marked {
        found.insert(process.pid);
        let below = procfs::descendants(all, process.pid);
        found.extend(below.iter().filter(|one| !one.zombie).map(|one| one.pid));
    }
    found
}

/// Kills a session whose agent was killed. Its id may be another's by now: then nothing in it
/// names the sandbox.
pub fn kill_abandoned_session(session: u32, sandbox: &Path) {
    let all = procfs::processes();
    let mut members = all.values().filter(|process| process.session == session);
    if members.any(|process| procfs::environment_names(process.pid, sandbox)) {
        kill_session(session);
    }
}

/// Kills all processes of a session, and those that its leader has in a container. No other process
/// can be given its id while it has one.
pub fn kill_session(session: u32) {
    let all = procfs::processes();
    let below = procfs::descendants(&all, session);
    let members = all.values().filter(|process| process.session == session);
    // Parents last: until then they are those of the others.
    let doomed: Vec<u32> = members.chain(&below).map(|process| process.pid).collect();
    for pid in doomed.into_iter().rev() {
        with_pid(pid, |pid| kill_process(pid, Signal::KILL));
    }
}

/// Signals what the leader of a session has in a container.
pub fn signal_inside(leader: u32, signal: Signal) {
    for process in procfs::descendants(&procfs::processes(), leader) {
        with_pid(process.pid, |pid| kill_process(pid, signal));
    }
}

/// Signals the process group of a session's leader.
pub fn signal_group(leader: u32, signal: Signal) {
    with_pid(leader, |pid| kill_process_group(pid, signal));
}

/// Whether the process has got the signal, or needs it no more.
fn with_pid(pid: u32, action: impl FnOnce(Pid) -> rustix::io::Result<()>) -> bool {
    let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) else {
        return true;
    };
    match action(pid) {
        // It has just ended by itself.
        Ok(()) | Err(rustix::io::Errno::SRCH) => true,
        Err(error) => {
            tracing::warn!("cannot signal {pid:?}: {error}");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_a_process_that_is_there_can_refuse_a_signal() {
        assert!(with_pid(7, |_| Ok(())));
        assert!(with_pid(7, |_| Err(Errno::SRCH)));
        assert!(!with_pid(7, |_| Err(Errno::PERM)));
    }

    #[test]
    fn what_is_left_of_a_container() {
        let process = |pid, parent, session| Process {
            pid,
            parent,
            group: session,
            session,
            threads: 1,
            user_ticks: 0,
            system_ticks: 0,
            resident_pages: 0,
            zombie: false,
        };
        let all: BTreeMap<u32, Process> = [
            process(1, 0, 1),
            // An agent and the check that it runs, which names the sandbox.
            process(10, 1, 10),
            process(11, 10, 10),
            // In the session of the launcher, 20: the command, and who has lost its environment.
            process(21, 1, 20),
            process(22, 1, 20),
            // A server with a session of its own, and its worker.
            process(30, 1, 30),
            process(31, 30, 31),
            // Another's.
            process(40, 1, 40),
        ]
        .map(|process| (process.pid, process))
        .into();
        let marked = [11, 21, 30];
        let left = |marked: &[u32]| abandoned(&all, 20, |pid| marked.contains(&pid));
        assert_eq!(left(&marked), BTreeSet::from([11, 21, 22, 30, 31]));
        assert!(
            left(&[]).is_empty(),
            "the id of the session may be another's"
        );
    }
}
