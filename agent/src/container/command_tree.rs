//! Kills the processes of a command that has no launcher, such as a session or a check, and spares
//! those of the task that it runs beside. A process belongs to the command if it is in the
//! command's cgroup, or if it descends from the process that the agent has started.
//!
//! Inside a container, each process should be reaped by its parent, because an orphan goes to the
//! container's PID 1, which usually reaps nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use caprock_cgroups::Cgroup;
use rustix::process::{Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::hierarchies;
use super::signal::{END_TIMEOUT, signal_group, wait_until, with_pid};
use crate::processes::{self, Identity, Process};

/// How long a process in a container gets to reap a child that was signalled.
const REAP_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of generations of a process tree that are killed one by one.
const GENERATIONS_MAX: usize = 4;

/// Which processes are killed with a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reach {
    /// Its process group. A network plugin may start a daemon for running containers.
    Group,
    /// All but the daemons that have detached, such as a user's terminal multiplexer.
    Attached,
    /// All of them. Daemons are found only if the command has a cgroup.
    All,
}

/// The process that the agent has started for a command, and all processes that stem from it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CommandTree {
    pub leader: Identity,
    reach: Reach,
    /// Whether the leader waits for a command that runs in the namespaces of a container.
    pub is_inside: bool,
    /// The cgroup that holds only this command's processes.
    pub cgroup: Option<PathBuf>,
    /// The sessions that members have created. They still identify a process whose parent has
    /// exited, and their IDs are not reused while they have members.
    #[serde(skip)]
    sessions: BTreeSet<u32>,
}

impl CommandTree {
    pub fn new(leader: Identity, reach: Reach) -> Self {
        Self {
            leader,
            reach,
            is_inside: false,
            cgroup: None,
            sessions: BTreeSet::new(),
        }
    }

    /// Kills a command that was recorded at any earlier time. If its leader is gone, the IDs of its
    /// process group and its session may have been reused, so only a cgroup proves anything.
    pub fn kill_recorded(self) {
        if self.leader.exists() || self.cgroup.is_some() {
            self.kill();
        }
    }

    /// Kills the command, and waits until its processes have exited.
    pub fn kill(mut self) {
        if self.is_inside {
            self.kill_inside();
        }
        self.kill_immediately();
    }

    /// Kills what is left immediately after the leader was reaped.
    pub fn kill_rest(mut self) {
        match (self.reach, self.group()) {
            (Reach::All, Some(group)) => kill_group(&group),
            (Reach::All, None) => signal_group(self.leader.pid, Signal::KILL),
            (Reach::Group | Reach::Attached, _) => self.kill_immediately(),
        }
    }

    fn kill_immediately(&mut self) {
        let mut killed = BTreeMap::new();
        // A process may fork between the scan and the signal.
        for _ in 0..GENERATIONS_MAX {
            let mut left = self.scan();
            left.retain(|it| killed.insert(it.pid, Identity::from(it)).is_none());
            if left.is_empty() {
                break;
            }
            // A shell must not start its next command when its child is killed.
            send(&left, Signal::STOP);
            send(&left, Signal::KILL);
        }
        if let Some(group) = self.group().filter(|_| self.reach == Reach::All) {
            kill_group(&group);
        }
        if !wait_until(END_TIMEOUT, || !killed.values().any(Identity::is_running)) {
            tracing::warn!(pids = ?killed.keys(), "processes did not exit after SIGKILL");
        }
    }

    /// Kills a command that runs in a container, children before their parents.
    fn kill_inside(&mut self) {
        // Background processes ignore SIGINT, so they must be killed while their shell can still
        // reap them. That would resume a shell that waits only for them. A check may run its next
        // command, but a user's interrupted script must not.
        let is_check = self.reach == Reach::All;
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
        found.retain(|process| !process.zombie && process.pid != self.leader.pid);
        found
    }

    fn group(&self) -> Option<Cgroup> {
        let path = self.cgroup.as_ref()?;
        let found = hierarchies().inspect_err(|error| tracing::warn!(%error, "cannot use cgroups"));
        Some(found.ok()?.group(path))
    }

    fn scan(&mut self) -> Vec<Process> {
        let all = processes::all();
        let enclosed = self.cgroup.is_some().then(|| {
            let found = self.group().map(|group| group.processes()).transpose();
            let found = found.inspect_err(|error| tracing::warn!(%error, "cannot list a cgroup"));
            found.ok().flatten().unwrap_or_default()
        });
        self.select(&all, std::process::id(), enclosed.as_ref())
    }

    /// `enclosed` has the processes in the command's cgroup, if it has one.
    fn select(
        &mut self,
        all: &BTreeMap<u32, Process>,
        agent: u32,
        enclosed: Option<&BTreeSet<u32>>,
    ) -> Vec<Process> {
        let is_leader = all.get(&self.leader.pid).map(|it| self.leader.is(it));
        let mut members = match is_leader {
            Some(false) => BTreeSet::new(),
            Some(true) | None => self.relatives(all, agent),
        };
        if let Some(enclosed) = enclosed {
            members.retain(|pid| is_leader == Some(true) || enclosed.contains(pid));
            members.extend(enclosed.iter().filter(|_| self.reach == Reach::All));
        }
        if members.contains(&agent) {
            let pid = self.leader.pid;
            tracing::error!(pid, "not killing processes that include the agent");
            return Vec::new();
        }
        members
            .iter()
            .filter_map(|pid| all.get(pid))
            .copied()
            .collect()
    }

    /// Returns the leader and the processes that stem from it.
    fn relatives(&mut self, all: &BTreeMap<u32, Process>, agent: u32) -> BTreeSet<u32> {
        let leader = self.leader.pid;
        if self.reach == Reach::Group {
            let group = all.values().filter(|it| it.group == leader);
            return group.map(|it| it.pid).collect();
        }
        // A process is in the session of its parent or in a new one. So only the session that the
        // leader has inherited can have other members. /proc shows the session of processes from
        // outside the PID namespace as 0.
        let session_of = |pid| all.get(&pid).map(|process| process.session);
        let inherited = session_of(leader).filter(|session| *session != leader);
        let shared = [Some(0), inherited, session_of(agent)];
        let is_known = |it: &Process| it.group == leader || self.sessions.contains(&it.session);
        let mut members = BTreeSet::new();
        let mut sessions = BTreeSet::from([leader]);
        grow(all, &mut members, |process, members| {
            let is_member = process.pid == leader
                || is_known(process)
                || members.contains(&process.parent)
                || sessions.contains(&process.session);
            if is_member && !shared.contains(&Some(process.session)) {
                sessions.insert(process.session);
            }
            is_member
        });
        self.sessions = sessions;
        members
    }
}

fn kill_group(group: &Cgroup) {
    if let Err(error) = group.kill() {
        tracing::warn!(%error, "cannot kill the processes of a check");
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
    let exists = |process: &Process| Identity::from(process).exists();
    wait_until(REAP_TIMEOUT, || !targets.iter().any(exists));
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

    fn tree(leader: u32, reach: Reach) -> CommandTree {
        CommandTree::new(Identity::from(&process(leader, 0, 0)), reach)
    }

    fn pids(tree: &mut CommandTree, all: &BTreeMap<u32, Process>, enclosed: &[u32]) -> Vec<u32> {
        let enclosed = (!enclosed.is_empty()).then(|| enclosed.iter().copied().collect());
        let found = tree.select(all, AGENT, enclosed.as_ref());
        found.iter().map(|process| process.pid).collect()
    }

    #[test]
    fn init_and_the_agent_select_no_process() {
        for leader in [1, 10, AGENT] {
            let found = pids(&mut tree(leader, Reach::Attached), &table(&[]), &[]);
            assert!(found.is_empty(), "{leader}: {found:?}");
        }
    }

    #[test]
    fn orphans_are_found_by_the_sessions_of_the_command() {
        let mut tree = tree(30, Reach::Attached);
        let mut pids = |more: &[(u32, u32, u32)]| pids(&mut tree, &table(more), &[]);
        // The runtime, which has exited, created session 31. Process 25 is an orphan already.
        let before = [(30, AGENT, 30), (32, 30, 31), (33, 32, 33), (25, 21, 31)];
        assert_eq!(pids(&before), [25, 30, 32, 33]);
        assert_eq!(pids(&[(33, 21, 33), (25, 21, 31)]), [25, 33]);
        assert!(pids(&[]).is_empty());
        // An unrelated process has reused the ID of a session.
        assert!(pids(&[(33, 1, 33)]).is_empty());
    }

    #[test]
    fn process_that_has_reused_the_pid_is_not_the_leader() {
        let mut all = table(&[(30, 1, 30), (31, 30, 30), (40, 21, 40)]);
        all.get_mut(&30).unwrap().started += 1;
        for reach in [Reach::Group, Reach::Attached, Reach::All] {
            assert!(pids(&mut tree(30, reach), &all, &[]).is_empty());
        }
        assert_eq!(pids(&mut tree(30, Reach::All), &all, &[40]), [40]);
    }

    #[test]
    fn without_its_leader_a_session_has_only_processes_in_its_cgroup() {
        let all = table(&[(31, 1, 30), (32, 1, 30), (40, 1, 40)]);
        assert_eq!(pids(&mut tree(30, Reach::Attached), &all, &[32, 40]), [32]);
    }

    #[test]
    fn inherited_session_is_not_followed() {
        // The command of a previous agent is in session 5, together with that agent's shell.
        for session in [0, 5, 10] {
            let more = [(5, 1, 5), (30, 1, session), (31, 30, session), (32, 31, 32)];
            let found = pids(&mut tree(30, Reach::Attached), &table(&more), &[]);
            assert_eq!(found, [30, 31, 32]);
        }
    }

    #[test]
    fn check_has_the_daemons_in_its_cgroup() {
        let all = table(&[(30, AGENT, 30), (40, 21, 40), (41, 21, 21)]);
        assert_eq!(pids(&mut tree(30, Reach::All), &all, &[40]), [30, 40]);
    }
}
