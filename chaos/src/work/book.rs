//! What a scheduler knows of its tasks.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use crate::history::TaskKind;

/// A victim is killed so long after it has been seen running.
const VICTIM_AGE: Duration = Duration::from_secs(2);
/// A KILL is repeated, as every scheduler has to: it may get lost.
const KILL_AGAIN: Duration = Duration::from_secs(10);
/// Tasks of which nothing was heard for so long are asked for.
const ASK_AFTER: Duration = Duration::from_secs(25);
/// Launches that wait for an offer; more are shed.
const WAITING_MAX: usize = 500;

/// A task that has not ended.
#[derive(Debug, Clone)]
pub struct Task {
    pub kind: TaskKind,
    pub agent: String,
    pub running: bool,
    /// The ACCEPT is still under way.
    pub in_flight: bool,
    /// The ACCEPT was refused or its outcome is open.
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
    /// When all tasks were asked for.
    asked: Option<Instant>,
}

impl Book {
    /// Asks for a launch; false if too many wait already.
    pub fn want(&mut self, id: String, kind: TaskKind) -> bool {
        if self.waiting.len() >= WAITING_MAX {
            self.shed += 1;
            return false;
        }
        self.waiting.push_back((id, kind));
        true
    }

    /// The task is sent to the master.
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

    /// The master's answer to the ACCEPT. What was refused was not launched.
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

    /// A status of a task.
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

    /// Tasks to kill now.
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

    /// Tasks to reconcile because they have had no update for a long time.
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

    /// All open tasks, of which an answer is expected from now on.
    pub fn ask_for_all(&mut self) -> Vec<String> {
        self.asked = Some(Instant::now());
        self.tasks.keys().cloned().collect()
    }

    /// Whether nothing was heard of some task since all were asked for, or none was yet.
    pub fn waits_for_answers(&self) -> bool {
        let silent = |asked: Instant| self.tasks.values().any(|task| task.heard < asked);
        self.asked.is_none_or(silent)
    }

    /// Tasks that have to end by themselves or by a kill, and have not.
    pub fn unsettled(&self) -> Vec<String> {
        let open = self
            .tasks
            .iter()
            .filter(|(_, task)| task.kind != TaskKind::Long || !task.running);
        open.map(|(id, _)| id.clone()).collect()
    }
}

/// The states that end a task, among those that a partition-aware framework is told.
/// UNKNOWN is the answer for a task that the master has never accepted.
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
