//! Kills the processes of a session or a check, and spares those of the task that they run beside.
//! Inside a container, each process should be reaped by its parent, because an orphan goes to the
//! container's PID 1, which usually reaps nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Signal, kill_process};

use super::signal::{wait_until, with_pid};
use crate::launcher::SESSION;
use crate::processes::{self, Process};

/// How long a process in a container gets to reap a child that was signalled.
const REAP_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of generations of a process tree that are killed one by one.
const GENERATIONS_MAX: usize = 4;

/// An environment variable that is unique to one run of a check. It identifies the processes that
/// have no other link to the check: daemons, and those that a Docker engine has started.
#[derive(Debug, Clone)]
pub struct Mark(String);

impl Mark {
    const NAME: &str = "CAPROCK_CHECK_ID";

    pub fn random() -> Self {
        Self(format!("{:032x}", rand::random::<u128>()))
    }

    /// Returns the name and the value.
    pub fn variable(&self) -> (String, String) {
        (Self::NAME.into(), self.0.clone())
    }

    /// Returns `NAME=value`.
    pub fn assignment(&self) -> String {
        format!("{}={}", Self::NAME, self.0)
    }
}

/// The process that the agent has started for a command, and all processes that stem from it.
#[derive(Debug)]
pub struct CommandTree {
    leader: u32,
    /// Whether a scan has missed the leader, after which its PID may be reused.
    is_reaped: bool,
    mark: Option<OsString>,
    /// The sessions that members have created. They still identify a process whose parent has
    /// exited, and their IDs are not reused while they have members.
    sessions: BTreeSet<u32>,
}

impl CommandTree {
    pub fn of_session(leader: u32) -> Self {
        Self {
            leader,
            is_reaped: false,
            mark: None,
            sessions: BTreeSet::new(),
        }
    }

    pub fn of_check(leader: u32, mark: &Mark) -> Self {
        Self {
            mark: Some(mark.assignment().into()),
            ..Self::of_session(leader)
        }
    }

    /// Kills all processes immediately.
    pub fn kill(mut self) {
        let mut killed = BTreeSet::new();
        // A process may fork between the scan and the signal.
        for _ in 0..GENERATIONS_MAX {
            let mut left = self.scan();
            left.retain(|process| killed.insert(process.pid));
            if left.is_empty() {
                return;
            }
            // A shell must not start its next command when its child is killed.
            send(&left, Signal::STOP);
            send(&left, Signal::KILL);
        }
    }

    /// Kills a command that runs in a container, children before their parents.
    pub fn kill_inside(mut self) {
        // Background processes ignore SIGINT, so they must be killed while their shell can still
        // reap them. That would resume a shell that waits only for them. A check may run its next
        // command, but a user's interrupted script must not.
        let is_check = self.mark.is_some();
        self.kill_leaves(|running| {
            let ignores = |pid: &u32| processes::ignores(*pid, Signal::INT.as_raw());
            let background = running.iter().map(|it| it.pid).filter(ignores).collect();
            match is_check || !is_awaited(running, &background) {
                true => background,
                false => BTreeSet::new(),
            }
        });
        // On SIGINT, a shell reaps its current command and exits without starting the next one.
        send_and_wait(&self.running(), Signal::INT);
        self.kill_leaves(|running| running.iter().map(|it| it.pid).collect());
        self.kill();
    }

    /// Repeatedly kills those of the chosen processes that have no children.
    fn kill_leaves(&mut self, choose: impl Fn(&[Process]) -> BTreeSet<u32>) {
        for _ in 0..GENERATIONS_MAX {
            let mut leaves = self.running();
            let chosen = choose(&leaves);
            let parents: BTreeSet<u32> = leaves.iter().map(|it| it.parent).collect();
            leaves.retain(|it| chosen.contains(&it.pid) && !parents.contains(&it.pid));
            if leaves.is_empty() {
                return;
            }
            send_and_wait(&leaves, Signal::KILL);
        }
    }

    /// Returns the running processes except the leader, which has to reap the command.
    fn running(&mut self) -> Vec<Process> {
        let mut found = self.scan();
        found.retain(|process| !process.zombie && process.pid != self.leader);
        found
    }

    fn scan(&mut self) -> Vec<Process> {
        let mark = self.mark.clone();
        let is_marked = |pid| {
            mark.as_ref()
                .is_some_and(|it| processes::has_variable(pid, it))
        };
        self.select(&processes::all(), std::process::id(), is_marked)
    }

    fn select(
        &mut self,
        all: &BTreeMap<u32, Process>,
        agent: u32,
        is_marked: impl Fn(u32) -> bool,
    ) -> Vec<Process> {
        // Agents up to 0.3.0 could record 0 for a command that had already exited. /proc shows it
        // as the parent of init, and as the session of processes from outside the PID namespace.
        if self.leader <= 1 {
            return Vec::new();
        }
        let has_leader = all.contains_key(&self.leader);
        if self.is_reaped && has_leader {
            return Vec::new();
        }
        self.is_reaped = !has_leader;
        // A process is in the session of its parent or in a new one. So only the session that the
        // leader has inherited can have other members.
        let session_of = |pid| all.get(&pid).map(|process| process.session);
        let inherited = session_of(self.leader).filter(|session| *session != self.leader);
        let shared = [Some(0), inherited, session_of(agent)];
        let is_known =
            |it: &Process| it.group == self.leader || self.sessions.contains(&it.session);
        let mut members = BTreeSet::new();
        let mut sessions = BTreeSet::from([self.leader]);
        grow(all, &mut members, |process, members| {
            let is_member = process.pid == self.leader
                || is_known(process)
                || members.contains(&process.parent)
                || sessions.contains(&process.session);
            if is_member && !shared.contains(&Some(process.session)) {
                sessions.insert(process.session);
            }
            is_member
        });
        self.sessions = sessions;
        // Nothing is known about the session of a marked process, so it is not followed.
        members.extend(all.keys().copied().filter(|pid| is_marked(*pid)));
        grow(all, &mut members, |it, members| {
            members.contains(&it.parent)
        });
        if members.contains(&agent) {
            tracing::error!(
                pid = self.leader,
                "not killing processes that include the agent"
            );
            return Vec::new();
        }
        members.iter().map(|pid| all[pid]).collect()
    }
}

/// Adds processes to `members` until no other one qualifies.
fn grow(
    all: &BTreeMap<u32, Process>,
    members: &mut BTreeSet<u32>,
    mut qualifies: impl FnMut(&Process, &BTreeSet<u32>) -> bool,
) {
    loop {
        let before = members.len();
        for process in all.values() {
            if !members.contains(&process.pid) && qualifies(process, members) {
                members.insert(process.pid);
            }
        }
        if members.len() == before {
            return;
        }
    }
}

/// Returns whether a foreground process has children, all of which run in the background.
fn is_awaited(running: &[Process], background: &BTreeSet<u32>) -> bool {
    let (behind, front): (Vec<&Process>, Vec<&Process>) =
        running.iter().partition(|it| background.contains(&it.pid));
    let has_child = |among: &[&Process], pid| among.iter().any(|it| it.parent == pid);
    let waits = |it: &&Process| has_child(&behind, it.pid) && !has_child(&front, it.pid);
    front.iter().any(waits)
}

fn send(targets: &[Process], signal: Signal) {
    for process in targets {
        with_pid(process.pid, |pid| kill_process(pid, signal));
    }
}

fn send_and_wait(targets: &[Process], signal: Signal) {
    send(targets, signal);
    let exists = |process: &Process| Path::new(&format!("/proc/{}", process.pid)).exists();
    wait_until(REAP_TIMEOUT, || !targets.iter().any(exists));
}

/// Kills a session that was left behind by a killed agent. A reused session ID is detected because
/// no process in that session refers to the sandbox.
pub fn kill_abandoned_session(session: u32, sandbox: &Path) {
    let all = processes::all();
    let mut members = all.values().filter(|process| process.session == session);
    if members.any(|process| processes::environment_names(process.pid, sandbox)) {
        let tree = CommandTree::of_session(session);
        // The leader of a plain session has become the command.
        match processes::command_line(session)
            .iter()
            .any(|it| it == SESSION)
        {
            true => tree.kill_inside(),
            false => tree.kill(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::processes::tests::process;

    const AGENT: u32 = 11;

    /// Builds a table from PID, parent and session, beside init, a kernel thread, a shell with the
    /// agent, and a task whose PID 1 is 21.
    fn table(more: &[(u32, u32, u32)]) -> BTreeMap<u32, Process> {
        let machine = [
            (1, 0, 1),
            (2, 0, 0),
            (10, 1, 10),
            (AGENT, 10, 10),
            (21, AGENT, 21),
        ];
        let all = machine.iter().chain(more);
        let all = all.map(|&(pid, parent, session)| process(pid, parent, session));
        all.map(|process| (process.pid, process)).collect()
    }

    fn pids(tree: &mut CommandTree, more: &[(u32, u32, u32)], marked: &[u32]) -> Vec<u32> {
        let found = tree.select(&table(more), AGENT, |pid| marked.contains(&pid));
        found.iter().map(|process| process.pid).collect()
    }

    #[test]
    fn init_the_agent_and_pid_zero_select_no_process() {
        for leader in [0, 1, 10, AGENT] {
            let found = pids(&mut CommandTree::of_session(leader), &[], &[]);
            assert!(found.is_empty(), "{leader}: {found:?}");
        }
    }

    #[test]
    fn orphans_are_found_by_the_sessions_of_the_command() {
        let mut tree = CommandTree::of_session(30);
        // The runtime, which has exited, created session 31. Process 25 is an orphan already.
        let before = [(30, AGENT, 30), (32, 30, 31), (33, 32, 33), (25, 21, 31)];
        assert_eq!(pids(&mut tree, &before, &[]), [25, 30, 32, 33]);
        assert_eq!(
            pids(&mut tree, &[(33, 21, 33), (25, 21, 31)], &[]),
            [25, 33]
        );
        assert!(pids(&mut tree, &[], &[]).is_empty());
        // Unrelated processes have reused the IDs of the leader and of a session.
        assert!(pids(&mut tree, &[(30, 1, 30)], &[]).is_empty());
        assert!(pids(&mut tree, &[(33, 1, 33)], &[]).is_empty());
    }

    #[test]
    fn inherited_session_is_not_followed() {
        // The check of a previous agent is in session 5, together with that agent's shell.
        for session in [0, 5, 10] {
            let more = [(5, 1, 5), (30, 1, session), (31, 30, session), (32, 31, 32)];
            assert_eq!(
                pids(&mut CommandTree::of_session(30), &more, &[]),
                [30, 31, 32]
            );
        }
    }

    #[test]
    fn marked_process_is_found_with_its_children_but_not_its_session() {
        let more = [(30, AGENT, 10), (40, 21, 21), (41, 40, 21)];
        assert_eq!(
            pids(&mut CommandTree::of_session(30), &more, &[40]),
            [30, 40, 41]
        );
    }
}
