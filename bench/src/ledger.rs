//! The ground truth about tasks: which ones the simulated agents have started, and which are still
//! running.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard};

/// What the agents did with the tasks.
#[derive(Debug, Default)]
pub struct Ledger {
    tasks: Mutex<Tasks>,
}

#[derive(Debug, Default)]
struct Tasks {
    by_id: HashMap<String, Life>,
    running: usize,
    doubled: BTreeSet<String>,
    lost: BTreeSet<String>,
}

/// The state of a task on its agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Life {
    Runs,
    Ended,
}

impl Ledger {
    /// Records that an agent started the task. Returns whether this is its first start.
    pub fn start(&self, task: &str) -> bool {
        let mut tasks = self.lock();
        let before = tasks.by_id.insert(task.to_owned(), Life::Runs);
        tasks.running += usize::from(before != Some(Life::Runs));
        if before.is_none() {
            return true;
        }
        tasks.doubled.insert(task.to_owned());
        false
    }

    /// Records that the task has exited.
    pub fn end(&self, task: &str) {
        let tasks = &mut *self.lock();
        if let Some(life @ Life::Runs) = tasks.by_id.get_mut(task) {
            *life = Life::Ended;
            tasks.running -= 1;
        }
    }

    /// Returns the task's state, or `None` if no agent ever started it.
    pub fn life(&self, task: &str) -> Option<Life> {
        self.lock().by_id.get(task).copied()
    }

    /// Records a lost task. Returns false if it was already recorded.
    pub fn lose(&self, task: &str) -> bool {
        self.lock().lost.insert(task.to_owned())
    }

    /// Returns the number of lost tasks.
    pub fn lost(&self) -> usize {
        self.lock().lost.len()
    }

    /// Returns the number of tasks that were started more than once.
    pub fn doubled(&self) -> usize {
        self.lock().doubled.len()
    }

    /// Returns the number of running tasks.
    pub fn running(&self) -> usize {
        self.lock().running
    }

    fn lock(&self) -> MutexGuard<'_, Tasks> {
        self.tasks.lock().expect("the lock is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_start_counts_as_a_duplicate_even_after_the_first_exits() {
        let ledger = Ledger::default();
        assert!(ledger.start("a"));
        assert!(ledger.start("b"));
        ledger.end("b");
        assert_eq!((ledger.doubled(), ledger.running()), (0, 1));
        assert!(!ledger.start("a"));
        assert!(!ledger.start("b"));
        assert_eq!((ledger.doubled(), ledger.running()), (2, 2));
    }

    #[test]
    fn lost_task_is_counted_once() {
        let ledger = Ledger::default();
        assert!(ledger.lose("a"));
        assert!(!ledger.lose("a"));
        assert_eq!(ledger.lost(), 1);
        assert_eq!(ledger.life("a"), None);
    }
}
