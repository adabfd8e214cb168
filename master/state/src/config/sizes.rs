//! The flags that limit sizes, the queues of the leader and the replicated state.

use caprock_http::limits::total_size;
use caprock_http::sizes::{RelayFlags, size_or_share, size_within};
use caprock_model::sizes::SizeLimits;
use caprock_proto::caprock::registry::HistoryLimits;
use caprock_registry::DEFAULT_HISTORY;
use clap::Args;

/// The limits in bytes. The doc comment of each flag is its help text.
#[derive(Debug, Clone, Copy, Args)]
pub struct SizeFlags {
    /// Quota of the replicated state. One owner can fill it with new work, and all owners together
    /// half as much again. `auto` is a quarter of the available memory, up to 512MB
    #[arg(long, default_value = "auto", value_parser = size_or_share::<4, 512>)]
    #[arg(value_name = "SIZE", help_heading = "Limits")]
    pub max_state_size: usize,
    /// Maximum total size of the completed tasks to keep
    #[arg(long, default_value = "64MB", value_parser = total_size)]
    #[arg(value_name = "SIZE", help_heading = "Tuning")]
    pub max_history_size: usize,
    /// Maximum size of a task with its executor, or of a task group
    #[arg(long, default_value = "16MB", value_parser = size_within::<1, { 32 << 20 }>)]
    #[arg(value_name = "SIZE", help_heading = "Tuning")]
    pub max_task_size: usize,
    /// Maximum size of a FrameworkInfo, an AgentInfo, or a request for reservations or volumes
    #[arg(long, default_value = "1MB", value_parser = size_within::<{ 4 << 10 }, { 32 << 20 }>)]
    #[arg(value_name = "SIZE", help_heading = "Tuning")]
    pub max_info_size: usize,
    /// Maximum size of each of the leader's queues: log entries, status updates, and messages from
    /// and to agents
    #[arg(long, default_value = "64MB", value_parser = size_within::<{ 1 << 20 }, { 1 << 30 }>)]
    #[arg(value_name = "SIZE", help_heading = "Tuning")]
    pub max_queue_size: usize,
    #[command(flatten)]
    pub relay: RelayFlags,
}

impl SizeFlags {
    pub fn limits(self) -> SizeLimits {
        SizeLimits {
            info: self.max_info_size,
            task: self.max_task_size,
            queue: self.max_queue_size,
            state: self.max_state_size,
            ..self.relay.limits()
        }
    }
}

impl super::MasterConfig {
    /// Returns the limits of the history that this member writes to the log as the leader.
    pub fn history_limits(&self) -> HistoryLimits {
        HistoryLimits {
            completed_frameworks: self.max_completed_frameworks as u64,
            completed_tasks_per_framework: self.max_completed_tasks_per_framework as u64,
            unreachable_tasks_per_framework: DEFAULT_HISTORY.unreachable_tasks_per_framework,
            bytes: self.sizes.max_history_size as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::MasterConfig;

    #[test]
    fn defaults_of_the_flags_are_those_of_the_state_machines() {
        let config = MasterConfig::default();
        assert_eq!(config.sizes.limits(), SizeLimits::default());
        assert_eq!(config.history_limits(), DEFAULT_HISTORY);
    }
}
