//! The state that agents, frameworks and the run share.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::ledger::Ledger;
use crate::watch::Watch;

/// The maximum number of notes kept, because more would add nothing.
const NOTES_MAX: usize = 200;
const REFUSALS_REPORTED: u64 = 5;

/// The shared state of one run.
#[derive(Debug)]
pub struct World {
    pub ledger: Ledger,
    pub watch: Watch,
    pub counts: Counts,
    progress: fn(&str),
    /// The notes, or `None` once the run is over, because calls in flight fail as the cluster
    /// stops.
    notes: Mutex<Option<Vec<String>>>,
}

/// Event counts over the whole run.
#[derive(Debug, Default)]
pub struct Counts {
    /// Launches that were answered 202.
    pub accepted: AtomicU64,
    /// Tasks that have finished as expected.
    pub finished: AtomicU64,
    /// Launches that were answered with TASK_DROPPED because their offer was gone.
    pub refused: AtomicU64,
    /// Offers that were declined.
    pub declined: AtomicU64,
    /// Framework streams that closed, broke or restarted.
    pub streams_broken: AtomicU64,
    /// Sessions between an agent and a master that broke.
    pub sessions_broken: AtomicU64,
    /// Framework calls that did not succeed.
    pub calls_failed: AtomicU64,
    /// Acknowledgements, declines and reconciliations that frameworks had to send.
    pub calls_due: AtomicU64,
    /// The number of those calls that have completed, successfully or not.
    pub calls_done: AtomicU64,
    /// Answers to RECONCILE that were stale but still correct about whether the task is alive.
    pub stale_answers: AtomicU64,
}

impl World {
    pub fn new(agents: usize, frameworks: usize, progress: fn(&str)) -> Self {
        Self {
            ledger: Ledger::default(),
            watch: Watch::new(agents, frameworks),
            counts: Counts::default(),
            progress,
            notes: Mutex::new(Some(Vec::new())),
        }
    }

    /// Reports an unexpected event immediately, and keeps it for the report.
    pub fn note(&self, text: String) {
        let mut notes = self.notes.lock().expect("the lock is not poisoned");
        if let Some(notes) = notes.as_mut().filter(|notes| notes.len() < NOTES_MAX) {
            (self.progress)(&format!("  ! {text}"));
            notes.push(text);
        }
    }

    /// Records a lost task. Each task is counted only once.
    pub fn lost(&self, task: &str, why: &str) {
        if self.ledger.lose(task) {
            self.note(format!("lost {task}: {why}"));
        }
    }

    /// Records a launch that was dropped because its offer was invalid. Only the first few are
    /// reported.
    pub fn refused(&self, task: &str, why: &str) {
        if self.counts.refused.fetch_add(1, Ordering::Relaxed) < REFUSALS_REPORTED {
            self.note(format!("launch of {task} was refused: {why}"));
        }
    }

    pub fn take_notes(&self) -> Vec<String> {
        let mut notes = self.notes.lock().expect("the lock is not poisoned");
        notes.take().unwrap_or_default()
    }
}

/// Increments a counter.
pub fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
