//! The flags that are settings of the cluster, because a failover must not change them. Addresses,
//! directories, key files, Raft timers and memory limits stay with each master.

use crate::config::MasterConfig;

/// The setting that runs a command on every master.
pub const BACKUP_COMMAND: &str = caprock_registry::quarantine::BACKUP_COMMAND;
/// Each master adds the names of its own flag to those of this setting.
pub const EXTRA_NAMES: &str = "tls-extra-names";

/// The settings that hold passwords or may hold some.
const ENCRYPTED: [&str; 4] = ["credentials", "oidc", BACKUP_COMMAND, "store-credentials"];

/// The encrypted settings without which no caller can be authenticated.
pub(super) const LOGINS: [&str; 2] = ["credentials", "oidc"];

/// The settings whose flag may name a file. The setting holds its content.
const FILES: [&str; 5] = [
    "acls",
    "credentials",
    "oidc",
    "rate-limits",
    "store-credentials",
];

/// The settings through which agents or frameworks are admitted, so that their defaults could cut
/// them off.
pub const ADMITTING: [&str; 7] = [
    "acls",
    "authenticate-agents",
    "credentials",
    "oidc",
    "open",
    "plaintext-mesos-agents",
    EXTRA_NAMES,
];

/// A setting of the cluster.
#[derive(Debug)]
pub struct Setting {
    /// The name of its flag, without the dashes in front.
    pub name: &'static str,
    /// Copies its field from the second configuration to the first.
    pub(super) copy: fn(&mut MasterConfig, &MasterConfig),
}

impl Setting {
    /// Returns whether the value is stored encrypted, and never shown.
    pub fn is_encrypted(&self) -> bool {
        ENCRYPTED.contains(&self.name)
    }

    /// Returns whether the value is the content of a file.
    pub fn is_file(&self) -> bool {
        FILES.contains(&self.name)
    }
}

/// Returns the setting with this name, which may have underscores.
pub fn find(name: &str) -> Option<&'static Setting> {
    let name = name.replace('_', "-");
    TABLE.iter().find(|setting| setting.name == name)
}

macro_rules! table {
    ($($name:literal => $($field:ident).+,)+) => {
        /// All settings of the cluster, ordered by name.
        pub static TABLE: &[Setting] = &[$(Setting {
            name: $name,
            copy: |to, from| to.$($field).+.clone_from(&from.$($field).+),
        }),+];
    };
}

table! {
    "acls" => acls,
    "administrators" => administrators,
    "agent-mass-loss-minimum" => agent_mass_loss_minimum,
    "agent-mass-loss-percent" => agent_mass_loss_percent,
    "agent-ping-timeout" => agent_ping_timeout_ms,
    "agent-removal-rate-limit" => agent_removal_rate_limit,
    "agent-reregister-timeout" => agent_reregister_timeout_ms,
    "allocation-interval" => allocation_interval_ms,
    "authenticate-agents" => authenticate_agents,
    "authenticate-frameworks" => authenticate_frameworks,
    "authenticate-http-frameworks" => authenticate_http_frameworks,
    "authenticate-http-readonly" => authenticate_http_readonly,
    "authenticate-http-readwrite" => authenticate_http_readwrite,
    "certificate-lifetime" => certificate_lifetime_ms,
    "cluster" => cluster,
    "credentials" => credentials,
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
    "oidc" => oidc,
    "open" => tls.open,
    "operators" => operators,
    "orphan-task-grace" => orphan_task_grace_ms,
    "placement" => placement,
    "plaintext-mesos-agents" => plaintext_mesos_agents,
    "rate-limits" => admission.rate_limits,
    "reattach-rate" => reattach_rate,
    "recovery-agent-removal-limit" => recovery_agent_removal_limit_percent,
    "role-sorter" => role_sorter,
    "roles" => roles,
    "root-submissions" => root_submissions,
    "snapshot-command" => backups.snapshot_command,
    "snapshot-interval" => backups.snapshot_interval_ms,
    "snapshot-retain" => backups.snapshot_retain,
    "store" => store.bucket,
    "store-credentials" => store.store_credentials,
    "store-retention" => store.store_retention_ms,
    "tls-extra-names" => tls_extra_names,
    "token-issuer" => token_issuer,
}
