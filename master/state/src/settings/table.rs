//! The flags that are settings of the cluster, because a failover must not change them. Addresses,
//! directories, key files, Raft timers and memory limits stay with each master.

use caprock_registry::Feature;
use caprock_registry::settings::{Need, Range, Unit};

use super::obstacles::{
    NO_AUTHORITY, NO_BUCKET, NO_DNS, NO_MASS_LOSS, NO_PASSWORDS, NO_SNAPSHOTS, NOT_APPOINTED,
    OWN_DNS, Obstacle, SMALL_STORE, TLS_REQUIRED,
};
use crate::config::MasterConfig;

/// The setting that runs a command on every master.
pub const BACKUP_COMMAND: &str = caprock_registry::quarantine::BACKUP_COMMAND;
/// Each master adds the names of its own flag to those of this setting.
pub const EXTRA_NAMES: &str = "tls-extra-names";

/// A setting of the cluster. Each field is a column of the [`TABLE`].
#[derive(Debug)]
pub struct Setting {
    /// The name of its flag, without the dashes in front.
    pub name: &'static str,
    /// Copies its field from the second configuration to the first.
    pub(super) copy: fn(&mut MasterConfig, &MasterConfig),
    /// Its flag may name a file, whose content is the value.
    pub is_file: bool,
    /// It may hold passwords, so it is stored encrypted and never shown.
    pub is_encrypted: bool,
    /// No caller can be authenticated while its key is missing.
    pub(super) holds_logins: bool,
    /// Agents or frameworks are admitted through it, so its default could cut them off.
    pub(super) admits: bool,
    /// The numbers that a command may give it.
    pub range: Option<Range>,
    /// It may be on only while one of these settings is.
    pub(super) needs: &'static [&'static str],
    /// What leaves its value without effect for now. A command accepts it with a warning, so that
    /// settings can be given in any order.
    pub(super) waits: Option<Obstacle>,
    /// The flag of a master that overrides every value. A command refuses it.
    pub(super) cancelled: Option<Obstacle>,
    /// Until the cluster has this feature, the flag belongs to each master.
    pub(super) since: Option<Feature>,
}

/// The columns that a row omits.
const ORDINARY: Setting = Setting {
    name: "",
    copy: |_, _| {},
    is_file: false,
    is_encrypted: false,
    holds_logins: false,
    admits: false,
    range: None,
    needs: &[],
    waits: None,
    cancelled: None,
    since: None,
};

impl Setting {
    /// Returns whether a cluster at this log revision stores the setting.
    pub fn is_in(&self, revision: u32) -> bool {
        self.since.is_none_or(|feature| feature.is_in(revision))
    }
}

const fn range(unit: Unit, min: &'static str, max: &'static str) -> Option<Range> {
    Some(Range { unit, min, max })
}

const fn duration(min: &'static str, max: &'static str) -> Option<Range> {
    range(Unit::Duration, min, max)
}

const fn number(min: &'static str, max: &'static str) -> Option<Range> {
    range(Unit::Number, min, max)
}

const fn size(min: &'static str, max: &'static str) -> Option<Range> {
    range(Unit::Size, min, max)
}

/// Returns the conflicts of all settings.
pub fn needs() -> Vec<Need> {
    let need = |it: &Setting| Need {
        setting: it.name,
        any_of: it.needs,
    };
    let needy = TABLE.iter().filter(|it| !it.needs.is_empty());
    needy.map(need).collect()
}

/// Returns the setting with this name, which may have underscores.
pub fn find(name: &str) -> Option<&'static Setting> {
    let name = name.replace('_', "-");
    TABLE.iter().find(|setting| setting.name == name)
}

macro_rules! table {
    ($($name:literal => $($field:ident).+ $({ $($column:ident: $value:expr),+ $(,)? })?,)+) => {
        /// All settings of the cluster, ordered by name.
        pub static TABLE: &[Setting] = &[$(Setting {
            name: $name,
            copy: |to, from| to.$($field).+.clone_from(&from.$($field).+),
            $($($column: $value,)+)?
            ..ORDINARY
        }),+];
    };
}

table! {
    "acls" => acls { is_file: true, admits: true },
    "administrators" => administrators { waits: NOT_APPOINTED },
    "agent-mass-loss-minimum" => agent_mass_loss_minimum {
        range: number("0", "1000000"),
        waits: NO_MASS_LOSS,
    },
    "agent-mass-loss-percent" => agent_mass_loss_percent { range: number("0", "100") },
    "agent-ping-timeout" => agent_ping_timeout_ms { range: duration("1s", "15m") },
    "agent-removal-rate-limit" => agent_removal_rate_limit,
    "agent-reregister-timeout" => agent_reregister_timeout_ms { range: duration("10s", "30d") },
    "allocation-interval" => allocation_interval_ms { range: duration("10ms", "10m") },
    "authenticate-agents" => authenticate_agents { admits: true, needs: &["credentials"] },
    "authenticate-frameworks" => authenticate_frameworks { needs: &["credentials"] },
    "authenticate-http-frameworks" => authenticate_http_frameworks {
        needs: &["credentials", "oidc"],
    },
    "authenticate-http-readonly" => authenticate_http_readonly { needs: &["credentials", "oidc"] },
    "authenticate-http-readwrite" => authenticate_http_readwrite {
        needs: &["credentials", "oidc"],
    },
    "certificate-lifetime" => certificate_lifetime_ms {
        range: duration("1h", "3650d"),
        waits: NO_AUTHORITY,
    },
    "cluster" => cluster,
    "credentials" => credentials {
        is_file: true,
        is_encrypted: true,
        holds_logins: true,
        admits: true,
    },
    "dns-domains" => dns.domains,
    "dns-forward" => dns.forward { waits: NO_DNS },
    "dns-listen" => dns.listen { waits: OWN_DNS },
    "dns-ttl" => dns.ttl_seconds { range: duration("0s", "1d"), waits: NO_DNS },
    "fair-sharing-excluded-resource-names" => fair_sharing_excluded_resource_names,
    "filter-gpu-resources" => filter_gpu_resources,
    "framework-reconnect-grace" => framework_reconnect_grace_ms { range: duration("10s", "365d") },
    "framework-sorter" => framework_sorter,
    "job-runner" => job_runner,
    "max-agent-ping-timeouts" => max_agent_ping_timeouts { range: number("1", "1000") },
    "max-completed-frameworks" => max_completed_frameworks { range: number("0", "100000") },
    "max-completed-tasks-per-framework" => max_completed_tasks_per_framework {
        range: number("0", "10000000"),
    },
    "max-history-size" => sizes.max_history_size { range: size("1MB", "1TB") },
    "max-info-size" => sizes.max_info_size { range: size("4KB", "32MB") },
    "max-queued-jobs" => admission.max_queued_jobs { range: number("1", "1000000000") },
    "max-queued-tasks" => admission.max_queued_tasks { range: number("1", "1000000000") },
    "max-state-size" => sizes.max_state_size { range: size("1MB", "1TB") },
    "max-store-size" => store.max_store_size { range: size("1MB", "100PB") },
    "max-task-size" => sizes.max_task_size { range: size("4KB", "32MB") },
    "max-workspace-size" => store.max_workspace_size {
        range: size("64KB", "32GB"),
        waits: SMALL_STORE,
    },
    "min-allocatable-resources" => min_allocatable_resources,
    "offer-timeout" => offer_timeout_ms { range: duration("1s", "30d") },
    "oidc" => oidc { is_file: true, is_encrypted: true, holds_logins: true, admits: true },
    "open" => tls.open { admits: true, cancelled: TLS_REQUIRED },
    "operators" => operators { waits: NO_PASSWORDS },
    "orphan-task-grace" => orphan_task_grace_ms { range: duration("10s", "365d") },
    "placement" => placement,
    "plaintext-mesos-agents" => plaintext_mesos_agents {
        admits: true,
        needs: &["authenticate-agents"],
    },
    "rate-limits" => admission.rate_limits { is_file: true },
    "reattach-rate" => reattach_rate { range: number("0", "1000000") },
    "recovery-agent-removal-limit" => recovery_agent_removal_limit_percent {
        range: number("0", "100"),
    },
    "role-sorter" => role_sorter,
    "roles" => roles,
    "root-submissions" => root_submissions,
    "snapshot-command" => backups.snapshot_command { is_encrypted: true },
    "snapshot-interval" => backups.snapshot_interval_ms {
        range: duration("1s", "30d"),
        waits: NO_SNAPSHOTS,
    },
    "snapshot-retain" => backups.snapshot_retain {
        range: number("1", "100000"),
        waits: NO_SNAPSHOTS,
    },
    "spare-delay" => spare_delay_ms {
        range: duration("1s", "30d"),
        since: Some(Feature::SpareDelaySetting),
    },
    "store" => store.bucket,
    "store-credentials" => store.store_credentials {
        is_file: true,
        is_encrypted: true,
        waits: NO_BUCKET,
    },
    "store-retention" => store.store_retention_ms { range: duration("1s", "3650d") },
    "tls-extra-names" => tls_extra_names { admits: true, cancelled: NO_AUTHORITY },
    "token-issuer" => token_issuer,
}
