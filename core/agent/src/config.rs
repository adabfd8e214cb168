//! The agent's settings, with the names and defaults of Mesos' agent flags.

use caprock_model::lending::Lending;
use caprock_model::sizes::SizeLimits;
use caprock_model::{AgentCapabilities, DurationMs, Name, Resources};
use caprock_proto::mesos::v1::{AgentInfo, Attribute};

/// The settings of the state machine. The I/O shell has additional ones.
#[derive(Debug, Clone)]
pub struct Config {
    /// The agent's hostname, port, resources, attributes and domain. It has no ID.
    pub info: AgentInfo,
    /// The directories that the members of teams may mount. They are reported as attributes, but
    /// are no part of `info`, so that a change is not a reconfiguration.
    pub listed_host_paths: Vec<String>,
    /// The attributes that describe the machine's GPUs. They are no part of `info` either, and
    /// yield to a configured attribute with the same name.
    pub detected_attributes: Vec<Attribute>,
    /// The version reported to the masters.
    pub version: String,
    /// The `host:port` address of the agent's HTTP endpoint.
    pub address: String,
    /// IP address for the `container_status` of tasks on the host's network.
    pub ip: String,
    pub capabilities: AgentCapabilities,
    /// `--executor_registration_timeout`, which also limits how long a command may take to start.
    pub executor_registration_timeout: DurationMs,
    /// `--executor_reregistration_timeout`: how long executors have to resubscribe after an agent
    /// restart.
    pub executor_reregistration_timeout: DurationMs,
    /// `--executor_shutdown_grace_period`: how long an executor has to exit before it is killed.
    pub executor_shutdown_grace_period: DurationMs,
    /// `--recover`: what happens to running containers after a restart.
    pub recover: Recover,
    /// `--strict`: damaged checkpoints are fatal.
    pub strict: bool,
    /// `--reconfiguration_policy`: which configuration changes a restart allows.
    pub reconfiguration_policy: ReconfigurationPolicy,
    /// One unit of each resource whose amount the agent detects. Every policy lets these amounts
    /// change, because they are not settings.
    pub detected: Resources,
    /// `--registration_backoff_factor`: the initial delay before Attach is retried.
    pub registration_backoff_factor: DurationMs,
    /// The maximum delay before Attach is retried.
    pub registration_backoff_max: DurationMs,
    /// The initial delay before an unacknowledged update is resent. It doubles with each retry.
    pub status_update_retry_min: DurationMs,
    pub status_update_retry_max: DurationMs,
    /// Interval of HEARTBEAT on executors' streams.
    pub executor_heartbeat_interval: DurationMs,
    /// How long the leader may be silent before the agent reattaches. A leader can override this.
    pub master_silence: DurationMs,
    /// The time from SIGTERM to SIGKILL for tasks that the agent runs itself and that have no kill
    /// policy.
    pub kill_grace_period: DurationMs,
    /// How long measurements must be good before a condition is cleared.
    pub condition_recovery_period: DurationMs,
    /// The fixed amount of revocable resources, and whether idle resources are lent.
    pub lending: Lending,
    /// The resources whose measured slack is lent: `cpus`, `mem`, both or neither.
    pub lent_slack: Vec<Name>,
    /// The longest grace period of a container that the agent evicts.
    pub max_eviction_grace_period: DurationMs,
    /// Whether the shell can enforce resource limits on containers.
    pub limits_are_enforced: bool,
    pub max_completed_frameworks: usize,
    pub max_completed_executors_per_framework: usize,
    pub max_completed_tasks_per_executor: usize,
    /// The number of finished launches that are remembered in order to detect duplicates.
    pub max_finished_launches: usize,
    /// The limits of what executors send. The leader applies its own limits too.
    pub sizes: SizeLimits,
}

/// The values of `--recover`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Recover {
    /// Keep running containers.
    #[default]
    Reconnect,
    /// Kill running containers, then exit.
    Cleanup,
}

/// The values of `--reconfiguration_policy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReconfigurationPolicy {
    /// Any change of the configured information is fatal.
    #[default]
    Equal,
    /// Resources and attributes may be added.
    Additive,
    /// Everything but the hostname and the port may change.
    Any,
}

impl Config {
    /// Creates a configuration with Mesos' defaults (Mesos: src/slave/flags.cpp,
    /// src/slave/constants.hpp).
    pub fn new(info: AgentInfo, address: impl Into<String>, version: impl Into<String>) -> Self {
        Self {
            info,
            listed_host_paths: Vec::new(),
            detected_attributes: Vec::new(),
            version: version.into(),
            address: address.into(),
            ip: "127.0.0.1".to_string(),
            capabilities: AgentCapabilities::ALL,
            executor_registration_timeout: DurationMs::from_secs(60),
            executor_reregistration_timeout: DurationMs::from_secs(2),
            executor_shutdown_grace_period: DurationMs::from_secs(5),
            recover: Recover::default(),
            strict: true,
            reconfiguration_policy: ReconfigurationPolicy::default(),
            detected: Resources::default(),
            registration_backoff_factor: DurationMs::from_secs(1),
            registration_backoff_max: DurationMs::from_secs(60),
            status_update_retry_min: DurationMs::from_secs(10),
            status_update_retry_max: DurationMs::from_secs(600),
            executor_heartbeat_interval: DurationMs::from_secs(30 * 60),
            master_silence: DurationMs::from_secs(75),
            kill_grace_period: DurationMs::from_secs(3),
            condition_recovery_period: DurationMs::from_secs(15),
            lending: Lending::default(),
            lent_slack: Vec::new(),
            max_eviction_grace_period: DurationMs::from_secs(30),
            limits_are_enforced: false,
            max_completed_frameworks: 50,
            max_completed_executors_per_framework: 150,
            max_completed_tasks_per_executor: 200,
            max_finished_launches: 10_000,
            sizes: SizeLimits::default(),
        }
    }
}
