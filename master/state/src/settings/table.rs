//! The flags that are settings of the cluster, because a failover must not change them. Addresses,
//! directories, key files, Raft timers and memory limits stay with each master.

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
}

/// The columns that a row omits.
const ORDINARY: Setting = Setting {
    name: "",
    copy: |_, _| {},
    is_file: false,
    is_encrypted: false,
    holds_logins: false,
    admits: false,
};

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
    "administrators" => administrators,
    "agent-mass-loss-minimum" => agent_mass_loss_minimum,
    "agent-mass-loss-percent" => agent_mass_loss_percent,
    "agent-ping-timeout" => agent_ping_timeout_ms,
    "agent-removal-rate-limit" => agent_removal_rate_limit,
    "agent-reregister-timeout" => agent_reregister_timeout_ms,
    "allocation-interval" => allocation_interval_ms,
    "authenticate-agents" => authenticate_agents { admits: true },
    "authenticate-frameworks" => authenticate_frameworks,
    "authenticate-http-frameworks" => authenticate_http_frameworks,
    "authenticate-http-readonly" => authenticate_http_readonly,
    "authenticate-http-readwrite" => authenticate_http_readwrite,
    "certificate-lifetime" => certificate_lifetime_ms,
    "cluster" => cluster,
    "credentials" => credentials {
        is_file: true,
        is_encrypted: true,
        holds_logins: true,
        admits: true,
    },
    "dns-domains" => dns.domains,
    "dns-forward" => dns.forward,
    "dns-listen" => dns.listen,
    "dns-ttl" => dns.ttl_seconds,
    "fair-sharing-excluded-resource-names" => fair_sharing_excluded_resource_names,
    "filter-gpu-resources" => filter_gpu_resources,
    "framework-reconnect-grace" => framework_reconnect_grace_ms,
    "framework-sorter" => framework_sorter,
    "job-runner" => job_runner,
    "max-agent-ping-timeouts" => max_agent_ping_timeouts,
    "max-completed-frameworks" => max_completed_frameworks,
    "max-completed-tasks-per-framework" => max_completed_tasks_per_framework,
    "max-history-size" => sizes.max_history_size,
    "max-info-size" => sizes.max_info_size,
    "max-queued-jobs" => admission.max_queued_jobs,
    "max-queued-tasks" => admission.max_queued_tasks,
    "max-state-size" => sizes.max_state_size,
    "max-store-size" => store.max_store_size,
    "max-task-size" => sizes.max_task_size,
    "max-workspace-size" => store.max_workspace_size,
    "min-allocatable-resources" => min_allocatable_resources,
    "offer-timeout" => offer_timeout_ms,
    "oidc" => oidc { is_file: true, is_encrypted: true, holds_logins: true, admits: true },
    "open" => tls.open { admits: true },
    "operators" => operators,
    "orphan-task-grace" => orphan_task_grace_ms,
    "placement" => placement,
    "plaintext-mesos-agents" => plaintext_mesos_agents { admits: true },
    "rate-limits" => admission.rate_limits { is_file: true },
    "reattach-rate" => reattach_rate,
    "recovery-agent-removal-limit" => recovery_agent_removal_limit_percent,
    "role-sorter" => role_sorter,
    "roles" => roles,
    "root-submissions" => root_submissions,
    "snapshot-command" => backups.snapshot_command { is_encrypted: true },
    "snapshot-interval" => backups.snapshot_interval_ms,
    "snapshot-retain" => backups.snapshot_retain,
    "store" => store.bucket,
    "store-credentials" => store.store_credentials { is_file: true, is_encrypted: true },
    "store-retention" => store.store_retention_ms,
    "tls-extra-names" => tls_extra_names { admits: true },
    "token-issuer" => token_issuer,
}
