//! Converts the configuration to the settings of the leader's state machine.

use anyhow::Context;
use caprock_leader::Config;
use caprock_leader::config::{parse_min_allocatable, parse_sorter};
use caprock_model::{DurationMs, Invalid, Role};

impl super::MasterConfig {
    /// Returns the settings of the leader.
    ///
    /// # Errors
    /// Fails if a flag is invalid.
    pub fn leader_config(&self) -> anyhow::Result<Config> {
        let duration = |ms: u64| DurationMs(i64::try_from(ms).unwrap_or(i64::MAX));
        let roles = self
            .roles
            .as_ref()
            .map(|roles| roles.iter().map(|role| Role::from(role.as_str())).collect());
        Ok(Config {
            member_id: self.id,
            allocation_interval: duration(self.allocation_interval_ms),
            min_allocatable_resources: parse_min_allocatable(&self.min_allocatable_resources)
                .context("--min-allocatable-resources")?,
            filter_gpu_resources: self.filter_gpu_resources,
            role_sorter: parse_sorter(&self.role_sorter).context("--role-sorter")?,
            framework_sorter: parse_sorter(&self.framework_sorter).context("--framework-sorter")?,
            placement: self
                .placement
                .parse()
                .map_err(|error: Invalid| anyhow::anyhow!("--placement: {error}"))?,
            excluded_from_shares: self
                .fair_sharing_excluded_resource_names
                .iter()
                .cloned()
                .collect(),
            offer_timeout: self.offer_timeout_ms.map(duration),
            agent_ping_timeout: duration(self.agent_ping_timeout_ms),
            max_agent_ping_timeouts: self.max_agent_ping_timeouts,
            agent_reregister_timeout: duration(self.agent_reregister_timeout_ms),
            agent_removal_rate_limit: self
                .agent_removal_rate_limit
                .as_deref()
                .map(str::parse)
                .transpose()
                .map_err(|error: Invalid| anyhow::anyhow!("--agent-removal-rate-limit: {error}"))?,
            reattach_rate: self.reattach_rate,
            mass_loss_percent: self.agent_mass_loss_percent,
            mass_loss_minimum: self.agent_mass_loss_minimum,
            recovery_removal_limit_percent: self.recovery_agent_removal_limit_percent,
            orphan_grace: duration(self.orphan_task_grace_ms),
            reconnect_grace: duration(self.framework_reconnect_grace_ms),
            roles,
            root_submissions: self.root_submissions,
            sizes: self.sizes.limits(),
            history: self.history_limits(),
            ..Config::default()
        })
    }
}
