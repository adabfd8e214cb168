//! Converts the flags to the settings of each part.

use std::time::Duration;

use caprock_gateway::{Gateway, GatewaySettings, LeaderAddress};
use caprock_master_driver::DriverSettings;
use caprock_master_monitoring::leader_health::Limits;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::published::Shown;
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

pub(super) fn driver_settings(
    config: &MasterConfig,
    leader: caprock_leader::Config,
) -> DriverSettings {
    DriverSettings {
        leader,
        scheduler_event_buffer: config.scheduler_event_buffer,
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
