//! The policy of the queue.
//!
//! Within a role, queued runs are sorted by priority, then services before batch jobs, then by
//! policy: first come, first served (FCFS) or shortest job first (SJF). Under the fair policy, the
//! users take turns instead. The runner places them in that order.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The order of the queue among runs of the same priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "QueueOrder")]
pub enum Order {
    /// First come, first served.
    #[default]
    Fcfs,
    /// Shortest job first.
    Sjf,
    /// The user with the least recent usage first.
    Fair,
}

/// The policy of the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Rules {
    pub order: Order,
    /// Whether later jobs may pass one that waits, if they do not delay it.
    pub backfill: bool,
}

impl Rules {
    /// Returns whether jobs start strictly in the order of their submission.
    pub fn is_strict(self) -> bool {
        self.order == Order::Fcfs && !self.backfill
    }
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            order: Order::default(),
            backfill: true,
        }
    }
}

/// The number of unfinished jobs, and of their tasks, that the queue accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueLimits {
    pub jobs: usize,
    pub tasks: usize,
}

impl Default for QueueLimits {
    fn default() -> Self {
        Self {
            jobs: 10_000,
            // An owner can run one job of the largest size, retry another, and still submit more.
            tasks: 250_000,
        }
    }
}
