//! Converts the flags to the settings of each part.

use std::time::Duration;

use anyhow::Context;
use caprock_gateway::{Gateway, GatewaySettings, LeaderAddress};
use caprock_leader::config::{parse_min_allocatable, parse_sorter};
use caprock_master_driver::DriverSettings;
use caprock_master_monitoring::leader_health::Limits;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::published::Shown;
use caprock_model::{DurationMs, Invalid, Role};
use caprock_raft_store::Options;
use caprock_tls::{Role as Peer, Tls};

/// How long a gateway keeps a scheduler's stream open while there is no leader.
const STREAM_WAIT: Duration = Duration::from_secs(60);

pub(super) fn shown(config: &MasterConfig) -> Shown {
    Shown {
        completed_frameworks: config.max_completed_frameworks,
        completed_tasks_per_framework: config.max_completed_tasks_per_framework,
        unreachable_tasks_per_framework: config.max_unreachable_tasks_per_framework,
    }
}

pub(super) fn store_options(config: &MasterConfig, tls: &Tls) -> Options {
    let timers = config.raft_timers();
    Options {
        member_id: config.id,
        address: config.advertised_address(),
        data_dir: config.data_dir.clone(),
        members: config.quorum.clone(),
        heartbeat_ms: timers.heartbeat_ms,
        election_timeout_ms: (timers.min_ms, timers.max_ms),
        adaptive_timeout: timers.is_adaptive,
        revision: caprock_registry::REVISION,
        oldest_revision: caprock_registry::OLDEST_REVISION,
        pinned_revision: config.pin_revision,
        spare_delay_ms: config.spare_delay_ms,
        tls: Some(tls.clone()),
        ..Options::default()
    }
}

pub(super) fn leader_config(config: &MasterConfig) -> anyhow::Result<caprock_leader::Config> {
    let duration = |ms: u64| DurationMs(i64::try_from(ms).unwrap_or(i64::MAX));
    let roles = config
        .roles
        .as_ref()
        .map(|roles| roles.iter().map(|role| Role::from(role.as_str())).collect());
    Ok(caprock_leader::Config {
        member_id: config.id,
        allocation_interval: duration(config.allocation_interval_ms),
        min_allocatable_resources: parse_min_allocatable(&config.min_allocatable_resources)
            .context("--min-allocatable-resources")?,
        filter_gpu_resources: config.filter_gpu_resources,
        role_sorter: parse_sorter(&config.role_sorter).context("--role-sorter")?,
        framework_sorter: parse_sorter(&config.framework_sorter).context("--framework-sorter")?,
        placement: config
            .placement
            .parse()
            .map_err(|error: Invalid| anyhow::anyhow!("--placement: {error}"))?,
        excluded_from_shares: config
            .fair_sharing_excluded_resource_names
            .iter()
            .cloned()
            .collect(),
        offer_timeout: config.offer_timeout_ms.map(duration),
        agent_ping_timeout: duration(config.agent_ping_timeout_ms),
        max_agent_ping_timeouts: config.max_agent_ping_timeouts,
        agent_reregister_timeout: duration(config.agent_reregister_timeout_ms),
        agent_removal_rate_limit: config
            .agent_removal_rate_limit
            .as_deref()
            .map(str::parse)
            .transpose()
            .map_err(|error: Invalid| anyhow::anyhow!("--agent-removal-rate-limit: {error}"))?,
        reattach_rate: config.reattach_rate,
        mass_loss_percent: config.agent_mass_loss_percent,
        mass_loss_minimum: config.agent_mass_loss_minimum,
        recovery_removal_limit_percent: config.recovery_agent_removal_limit_percent,
        orphan_grace: duration(config.orphan_task_grace_ms),
        reconnect_grace: duration(config.framework_reconnect_grace_ms),
        roles,
        root_submissions: config.root_submissions,
        sizes: config.sizes.limits(),
        history: config.history_limits(),
        ..caprock_leader::Config::default()
    })
}

pub(super) fn driver_settings(
    config: &MasterConfig,
    leader: caprock_leader::Config,
) -> DriverSettings {
    DriverSettings {
        leader,
        scheduler_event_buffer: config.scheduler_event_buffer,
        agent_ping_timeout: Duration::from_millis(config.agent_ping_timeout_ms),
        max_agent_ping_timeouts: config.max_agent_ping_timeouts,
    }
}

pub(super) fn limits(config: &MasterConfig) -> Limits {
    Limits {
        fsync: Duration::from_millis(config.leader_max_fsync_ms),
        loop_delay: Duration::from_millis(config.leader_max_loop_delay_ms),
        tenure: Duration::from_millis(config.leader_min_tenure_ms),
    }
}

pub(super) fn gateway(config: &MasterConfig, store: &RegistryStore, tls: &Tls) -> Gateway {
    let settings = GatewaySettings {
        name: format!("member-{}", config.id),
        hold: Duration::from_millis(config.hold_ms),
        stream_wait: STREAM_WAIT,
        limits: config.limits.clone(),
        event_buffer: config.scheduler_event_buffer,
    };
    Gateway::new(
        settings,
        LeaderAddress::new(store.leadership()),
        tls.link(Peer::Master),
    )
}
