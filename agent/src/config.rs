//! Agent configuration, with the flag names and defaults of Mesos (Mesos: src/slave/flags.cpp).

mod containers;
mod error;
mod health;
mod image_gc;
pub mod isolation;
mod revocable;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use caprock_agent_core::config::{ReconfigurationPolicy, Recover};
pub use caprock_http::cors::Cors;
use caprock_http::limits::Limits;
use caprock_http::sizes::RelayFlags;
use caprock_model::{DurationMs, Resources, parse_duration};
use caprock_proto::MesosMessage as _;
use caprock_proto::mesos::v1::DomainInfo;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgAction, Args, FromArgMatches};
pub use containers::{Containers, Launcher};
pub use error::ConfigError;
pub use health::Health;
pub use image_gc::ImageGc;
pub use revocable::Revocable;

/// The settings of an agent. The doc comment of each flag is its help text.
#[derive(Debug, Clone, Args)]
pub struct AgentConfig {
    /// The `host:port` address of each master in the quorum.
    #[arg(skip = vec!["127.0.0.1:5050".to_owned()])]
    pub masters: Vec<String>,
    /// Address on which to serve the executor and operator HTTP APIs
    #[arg(long, default_value = "127.0.0.1:5051", value_name = "IP:PORT")]
    pub listen: SocketAddr,
    /// Address that masters and executors connect to, if different from --listen
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Directory for sandboxes and checkpoints; must persist across restarts
    #[arg(long, default_value = "caprock-agent", value_name = "DIR")]
    pub work_dir: PathBuf,

    #[command(flatten)]
    pub tls: caprock_tls::Flags,
    #[command(flatten)]
    pub join: caprock_pki::JoinFlags,

    /// Resources to offer, as name(role):value;... or JSON; omitted resources are auto-detected
    #[arg(long, value_name = "RESOURCES", help_heading = "Description")]
    #[arg(long_help = "Resources to offer, such as \
        'cpus:4;mem:8192;disk:10240;ports:[31000-32000]', or a JSON list. Omitted resources are \
        auto-detected, with some memory and disk held back for the operating system.")]
    pub resources: Option<String>,
    /// Attributes of this machine, such as 'rack:r1;zone:a'
    #[arg(long, help_heading = "Description")]
    pub attributes: Option<String>,
    /// Role for resources that do not specify one
    #[arg(long, default_value = "*", help_heading = "Description")]
    pub default_role: String,
    /// Hostname reported to frameworks; defaults to the hostname of this machine
    #[arg(long, help_heading = "Description")]
    pub hostname: Option<String>,
    /// Fault domain, as JSON
    #[arg(long, value_name = "JSON", value_parser = domain, help_heading = "Description")]
    pub domain: Option<DomainInfo>,

    /// Maximum time for an executor to subscribe or a command to start, including the downloads of
    /// frameworks
    #[arg(long, default_value = "1mins", value_parser = parse_duration)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub executor_registration_timeout: DurationMs,
    /// Maximum time for executors to resubscribe after an agent restart; at most 15secs
    #[arg(long, default_value = "2secs", value_parser = parse_duration)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub executor_reregistration_timeout: DurationMs,
    /// Time that an executor has to exit after SHUTDOWN before it is killed
    #[arg(long, default_value = "5secs", value_parser = parse_duration)]
    #[arg(value_name = "DURATION", help_heading = "Executors")]
    pub executor_shutdown_grace_period: DurationMs,
    /// How long executors try to reconnect after losing the connection to the agent
    #[arg(long, default_value = "15mins", value_parser = parse_duration, value_name = "DURATION")]
    #[arg(help_heading = "Tuning")]
    pub recovery_timeout: DurationMs,
    /// Environment variables for all executors, as a JSON object; no others are inherited
    #[arg(long, value_name = "JSON", value_parser = variables, help_heading = "Executors")]
    #[arg(default_value = "{}", hide_default_value = true)]
    pub executor_environment_variables: Variables,
    /// Run each task as its own user instead of the agent's user; requires root
    #[arg(long, default_value_t = true, action = ArgAction::Set, help_heading = "Executors")]
    pub switch_user: bool,
    /// Base directory for relative URIs
    #[arg(long, value_name = "DIR", help_heading = "Executors")]
    pub frameworks_home: Option<PathBuf>,
    /// Directory of the Hadoop client that fetches hdfs:// and other URIs; without it,
    /// $HADOOP_HOME or the hadoop command in the PATH
    #[arg(long, value_name = "DIR", help_heading = "Executors")]
    pub hadoop_home: Option<PathBuf>,
    /// Abort a download that receives no data for this long
    #[arg(long, default_value = "1mins", value_parser = parse_duration)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub fetcher_stall_timeout: DurationMs,

    #[command(flatten)]
    pub containers: Containers,

    /// Recovery mode after a restart: reconnect to running containers, or kill them and exit
    /// (cleanup)
    #[arg(long, value_parser = recover(), default_value = "reconnect")]
    #[arg(help_heading = "Recovery")]
    pub recover: Recover,
    /// Changes of resources and attributes allowed across a restart: none (equal), additions
    /// (additive) or all (any). A reboot allows all
    #[arg(long, value_parser = policy(), default_value = "equal", help_heading = "Recovery")]
    pub reconfiguration_policy: ReconfigurationPolicy,
    /// Take over the work directory of a stopped Mesos agent, with its reservations and volumes
    #[arg(long, help_heading = "Recovery")]
    pub replace_mesos_agent: bool,
    /// Refuse to start when a checkpoint cannot be read
    #[arg(long, default_value_t = true, action = ArgAction::Set, help_heading = "Recovery")]
    pub strict: bool,
    /// Maximum random delay before registering with a new leader
    #[arg(long, default_value = "1secs", value_parser = parse_duration)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub registration_backoff_factor: DurationMs,

    /// File with principals and secrets, in addition to those that the masters verify
    #[arg(long, value_name = "FILE", help_heading = "Authentication")]
    pub http_credentials: Option<String>,
    /// ACLs that apply in addition to those of the cluster, as a file or JSON; see
    /// docs/reference/acls.md
    #[arg(long, value_name = "FILE|JSON", help_heading = "Authentication")]
    pub acls: Option<String>,
    /// Origins whose web pages may use the API, such as https://ui.example.com; * lets every page
    /// read, but not change anything
    #[arg(long, value_name = "ORIGIN,...", help_heading = "Authentication")]
    pub cors_allow_origin: Option<Cors>,
    /// Require authentication for reading state, also within --open
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "Authentication")]
    pub authenticate_http_readonly: bool,
    /// Require authentication for changes and for the operator API, also within --open
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "Authentication")]
    pub authenticate_http_readwrite: bool,
    /// Reject executors that do not send the token that they receive at launch
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "Authentication")]
    pub authenticate_http_executors: bool,
    /// File with the key that signs executor tokens, instead of a generated one
    #[arg(long, alias = "executor-secret-key", value_name = "FILE")]
    #[arg(help_heading = "Authentication")]
    pub jwt_secret_key: Option<String>,

    /// How long to keep the sandboxes of terminated executors
    #[arg(long, default_value = "1weeks", value_parser = parse_duration)]
    #[arg(value_name = "DURATION", help_heading = "Disk")]
    pub gc_delay: DurationMs,
    /// Fraction of the disk to keep free by garbage-collecting sandboxes early
    #[arg(long, default_value_t = 0.1, help_heading = "Tuning")]
    pub gc_disk_headroom: f64,
    /// Interval between disk usage checks
    #[arg(long, default_value = "1mins", value_parser = parse_duration)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub disk_watch_interval: DurationMs,

    #[command(flatten)]
    pub health: Health,

    #[command(flatten)]
    pub revocable: Revocable,

    #[arg(skip)]
    pub http_command_executor: bool,
    #[arg(skip = 150_usize)]
    pub max_completed_executors_per_framework: usize,
    #[command(flatten)]
    pub limits: Limits,
    #[command(flatten)]
    pub sizes: RelayFlags,
    /// Maximum number of events buffered for a slow executor before its stream is closed.
    #[arg(skip = 4096_usize)]
    pub executor_event_buffer: usize,
    /// The binary that supervises containers, followed by its arguments. The default is the running
    /// binary with the argument `launch`; `/proc/self/exe` still refers to it after an upgrade has
    /// replaced the file.
    #[arg(skip = PathBuf::from("/proc/self/exe"))]
    pub launcher_program: PathBuf,
    #[arg(skip = vec!["launch".to_owned()])]
    pub launcher_arguments: Vec<String>,
    /// The flags that the process was started with, including defaults, for `/flags`. It holds no
    /// secrets.
    #[arg(skip)]
    pub shown_flags: BTreeMap<String, String>,
}

/// An ordered list of environment variable names and values.
pub type Variables = Vec<(String, String)>;

impl Default for AgentConfig {
    fn default() -> Self {
        let none: [&str; 0] = [];
        let command = Self::augment_args(clap::Command::new("agent").no_binary_name(true));
        let matches = command.get_matches_from(none);
        Self::from_arg_matches(&matches).expect("every flag has a default")
    }
}

impl AgentConfig {
    /// Rejects the values that Mesos rejects, with a one-line message for the operator.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.masters.is_empty() {
            return Err(ConfigError::NoMasters);
        }
        if self.executor_reregistration_timeout > DurationMs::from_secs(15) {
            let given = self.executor_reregistration_timeout.to_string();
            return Err(ConfigError::ReregistrationTimeout(given));
        }
        if self.fetcher_stall_timeout <= DurationMs::ZERO {
            return Err(ConfigError::ZeroStallTimeout);
        }
        if !(0.0..=1.0).contains(&self.gc_disk_headroom) {
            return Err(ConfigError::NotAFraction {
                name: "--gc-disk-headroom",
                value: self.gc_disk_headroom,
            });
        }
        let resources = self.resources.as_deref().unwrap_or_default();
        Resources::parse(resources, &self.default_role).map_err(ConfigError::Resources)?;
        Ok(())
    }

    /// Returns the name and value of each flag. It adds to [`Self::shown_flags`] the values that
    /// are decided at startup, and the names and formats that Mesos uses.
    pub fn flags(&self) -> BTreeMap<String, String> {
        let containers = &self.containers;
        let remembered = self.max_completed_executors_per_framework;
        let decided = [
            ("master", self.masters.join(",")),
            ("listen", self.listen.to_string()),
            ("ip", self.listen.ip().to_string()),
            ("port", self.listen.port().to_string()),
            ("work_dir", self.work_dir.display().to_string()),
            ("isolation", containers.isolation.to_string()),
            (
                "fetcher_cache_size",
                format!("{}B", containers.fetcher_cache_size),
            ),
            (
                "http_command_executor",
                self.http_command_executor.to_string(),
            ),
            (
                "max_completed_executors_per_framework",
                remembered.to_string(),
            ),
        ];
        let launcher = containers.launcher.map(|launcher| match launcher {
            Launcher::Linux => ("launcher", "linux".to_owned()),
            Launcher::Posix => ("launcher", "posix".to_owned()),
        });
        let advertise = self.advertise.clone().map(|it| ("advertise", it));
        let decided = decided.into_iter().chain(launcher).chain(advertise);
        let mut flags = self.shown_flags.clone();
        flags.extend(decided.map(|(name, value)| (name.to_owned(), value)));
        flags
    }
}

fn domain(json: &str) -> Result<DomainInfo, ConfigError> {
    Ok(DomainInfo::from_json(json.as_bytes())?)
}

fn variables(json: &str) -> Result<Variables, ConfigError> {
    let variables: BTreeMap<String, String> =
        serde_json::from_str(json).map_err(ConfigError::Variables)?;
    Ok(variables.into_iter().collect())
}

fn recover() -> impl TypedValueParser<Value = Recover> {
    PossibleValuesParser::new(["reconnect", "cleanup"]).map(|text| match text.as_str() {
        "cleanup" => Recover::Cleanup,
        _ => Recover::Reconnect,
    })
}

fn policy() -> impl TypedValueParser<Value = ReconfigurationPolicy> {
    PossibleValuesParser::new(["equal", "additive", "any"]).map(|text| match text.as_str() {
        "additive" => ReconfigurationPolicy::Additive,
        "any" => ReconfigurationPolicy::Any,
        _ => ReconfigurationPolicy::Equal,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_those_of_mesos() {
        let config = AgentConfig::default();
        let defaults = [
            config.executor_registration_timeout,
            config.executor_shutdown_grace_period,
            config.recovery_timeout,
            config.gc_delay,
        ];
        assert_eq!(
            defaults.map(caprock_model::format_duration),
            ["1mins", "5secs", "15mins", "1weeks"]
        );
        config.validate().unwrap();
    }

    #[test]
    fn error_names_the_invalid_config_value() {
        let config = AgentConfig {
            executor_reregistration_timeout: DurationMs::from_secs(20),
            ..AgentConfig::default()
        };
        assert!(config.validate().unwrap_err().to_string().contains("15s,"));
        let config = AgentConfig {
            masters: vec![],
            ..AgentConfig::default()
        };
        assert!(config.validate().is_err());
    }
}
