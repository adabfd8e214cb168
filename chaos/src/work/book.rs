//! A scheduler's record of its tasks.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use crate::history::TaskKind;

/// How long a victim task runs before it is killed.
const VICTIM_AGE: Duration = Duration::from_secs(2);
/// The interval at which KILL is repeated, because the call may be lost.
const KILL_AGAIN: Duration = Duration::from_secs(10);
/// The time without an update after which a task is reconciled.
const ASK_AFTER: Duration = Duration::from_secs(25);
/// The maximum number of launches that wait for an offer. Further ones are shed.
const WAITING_MAX: usize = 500;

/// A task that is not terminal.
#[derive(Debug, Clone)]
pub struct Task {
    pub kind: TaskKind,
    pub agent: String,
    pub running: bool,
    /// Whether the ACCEPT is still in flight.
    pub in_flight: bool,
    /// Whether the ACCEPT was rejected or has an unknown outcome.
    pub doubtful: bool,
    pub heard: Instant,
    killed: Option<Instant>,
}

/// All open tasks, and launches that wait for an offer.
#[derive(Debug, Default)]
pub struct Book {
    pub tasks: BTreeMap<String, Task>,
    pub waiting: VecDeque<(String, TaskKind)>,
    pub shed: u64,
    pub terminal: u64,
    /// The time of the last full reconciliation.
    asked: Option<Instant>,
}

impl Book {
    /// Queues a launch. Returns false if too many are already waiting.
    pub fn want(&mut self, id: String, kind: TaskKind) -> bool {
        if self.waiting.len() >= WAITING_MAX {
            self.shed += 1;
            return false;
        }
        self.waiting.push_back((id, kind));
        true
    }

    /// Records that the task is being sent to the master.
    pub fn launch(&mut self, id: &str, kind: TaskKind, agent: &str) {
        let task = Task {
            kind,
            agent: agent.to_owned(),
            running: false,
            in_flight: true,
            doubtful: false,
            heard: Instant::now(),
            killed: None,
        };
        self.tasks.insert(id.to_owned(), task);
    }

    /// Records the master's response to the ACCEPT. A rejected task was not launched.
    pub fn answered(&mut self, id: &str, accepted: bool, refused: bool) {
        if let Some(task) = self.tasks.get_mut(id) {
            task.in_flight = false;
            task.doubtful = !accepted;
            task.heard = Instant::now();
            if refused && !task.running {
                self.tasks.remove(id);
            }
        }
    }

    /// Records a task's status.
    pub fn heard(&mut self, id: &str, state: &str) {
        if is_terminal(state) {
            if self.tasks.remove(id).is_some() {
                self.terminal += 1;
            }
        } else if let Some(task) = self.tasks.get_mut(id) {
            task.running |= state == "TASK_RUNNING";
            task.heard = Instant::now();
        }
    }

    /// Returns the tasks to kill now.
    pub fn due_kills(&mut self, all: bool) -> Vec<(String, String)> {
        let due = |task: &Task| {
            let chosen = all || (task.kind == TaskKind::Victim && task.running);
            let old = all || task.heard.elapsed() > VICTIM_AGE;
            let quiet = task.killed.is_none_or(|at| at.elapsed() > KILL_AGAIN);
            chosen && old && quiet && !task.in_flight
        };
        let mut kills = Vec::new();
        for (id, task) in &mut self.tasks {
            if due(task) {
                task.killed = Some(Instant::now());
                kills.push((id.clone(), task.agent.clone()));
            }
        }
        kills
    }

    /// Returns the tasks to reconcile because they have had no update for a long time.
    pub fn due_questions(&mut self, only_doubtful: bool) -> Vec<String> {
        let mut questions = Vec::new();
        for (id, task) in &mut self.tasks {
            let waits = !task.running || task.killed.is_some();
            let may_ask = task.doubtful || !only_doubtful;
            if waits && may_ask && !task.in_flight && task.heard.elapsed() > ASK_AFTER {
                task.heard = Instant::now();
                questions.push(id.clone());
            }
        }
        questions
    }

    /// Returns all open tasks, and expects a status for each from now on.
    pub fn ask_for_all(&mut self) -> Vec<String> {
        self.asked = Some(Instant::now());
        self.tasks.keys().cloned().collect()
    }

    /// Returns whether the full reconciliation has not been requested, or has not covered every
    /// task yet.
    pub fn waits_for_answers(&self) -> bool {
        let silent = |asked: Instant| self.tasks.values().any(|task| task.heard < asked);
        self.asked.is_none_or(silent)
    }

    /// Returns the tasks that should have exited or been killed, but have not.
    pub fn unsettled(&self) -> Vec<String> {
        let open = self
            .tasks
            .iter()
            .filter(|(_, task)| task.kind != TaskKind::Long || !task.running);
        open.map(|(id, _)| id.clone()).collect()
    }
}

/// Returns whether the state is terminal for a partition-aware framework. UNKNOWN is reported for a
/// task that the master never accepted.
pub fn is_terminal(state: &str) -> bool {
    matches!(
        state,
        "TASK_FINISHED"
            | "TASK_FAILED"
            | "TASK_KILLED"
            | "TASK_ERROR"
            | "TASK_LOST"
            | "TASK_DROPPED"
            | "TASK_GONE"
            | "TASK_GONE_BY_OPERATOR"
            | "TASK_UNKNOWN"
    )
}
