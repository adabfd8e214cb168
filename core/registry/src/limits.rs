//! Limits on how much history the registry keeps.

use caprock_model::DurationMs;
use caprock_proto::caprock::registry::HistoryLimits;

/// The defaults of the flags that limit the history. Unreachable tasks may still be running, so
/// they are not history. Only the entries of leaders up to 0.6.0 limit them.
pub const DEFAULT_HISTORY: HistoryLimits = HistoryLimits {
    completed_frameworks: 50,
    completed_tasks_per_framework: 1_000,
    unreachable_tasks_per_framework: u64::MAX,
    bytes: 64 << 20,
};

/// The bounds of the histories. They determine what `apply` evicts and must be equal on all
/// members, so they start as constants, and only a log entry can change them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of completed frameworks (Mesos: `--max_completed_frameworks`).
    pub completed_frameworks: usize,
    /// The maximum number of completed tasks (Mesos: `--max_completed_tasks_per_framework`).
    pub completed_tasks_per_framework: usize,
    /// The maximum number of unreachable tasks, until a leader lifts it: see [`DEFAULT_HISTORY`].
    pub unreachable_tasks_per_framework: usize,
    /// The maximum number of removed agents (Mesos: `--registry_max_agent_count`).
    pub removed_agents: usize,
    /// The maximum number of idempotency keys to keep.
    pub idempotency_keys: usize,
    /// How long idempotency keys are kept.
    pub idempotency_window: DurationMs,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            completed_frameworks: 50,
            completed_tasks_per_framework: 1_000,
            unreachable_tasks_per_framework: 1_000,
            removed_agents: 102_400,
            idempotency_keys: 65_536,
            idempotency_window: DurationMs::from_secs(15 * 60),
        }
    }
}
