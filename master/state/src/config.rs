//! Master configuration, with the defaults of Mesos (Mesos: src/master/flags.cpp).

mod backups;
mod bucket;
mod dns;
mod leader;
mod overload;
mod shown;
mod sizes;
mod store;
mod values;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{anyhow, bail};
pub use caprock_http::cors::Cors;
pub use caprock_http::limits::Limits;
use caprock_pki::JoinFlags;
use caprock_proto::mesos::v1::DomainInfo;
use clap::{ArgAction, Args, FromArgMatches};

pub use backups::BackupFlags;
pub use bucket::BucketCredentials;
pub use caprock_zookeeper::ZooKeeperFlags;
pub use dns::DnsFlags;
pub(crate) use dns::address as dns_address;
pub use overload::AdmissionFlags;
pub use sizes::SizeFlags;
pub use store::{StoreFlags, StoreSize};
use values::{NO_QUORUM, domain, percent, quorum_or_none};
pub use values::{Quorum, milliseconds, quorum};

/// The ID of a quorum member.
pub type MemberId = u64;

/// How a follower handles a request that only the leader may answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FollowerMode {
    /// Forward the request to the leader and keep event streams open across failovers.
    #[default]
    Gateway,
    /// Respond with a 307 redirect to the leader, as Mesos does.
    Redirect,
}

impl FollowerMode {
    /// Returns the name used on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Gateway => "gateway",
            Self::Redirect => "redirect",
        }
    }
}

impl std::str::FromStr for FollowerMode {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        match text {
            "gateway" => Ok(Self::Gateway),
            "redirect" => Ok(Self::Redirect),
            other => Err(anyhow!(
                "invalid follower mode '{other}': expected 'gateway' or 'redirect'"
            )),
        }
    }
}

/// The settings of a master. The doc comment of each flag is its help text.
#[derive(Debug, Clone, Args)]
pub struct MasterConfig {
    /// ID of this member in the quorum; never reuse an ID for another machine. 0 selects the ID
    /// in the data directory, or else the member of --quorum whose address belongs to this machine
    #[arg(long, default_value_t = 1)]
    pub id: u64,
    /// Address on which to serve HTTP and gRPC
    #[arg(long, default_value = "127.0.0.1:5050", value_name = "IP:PORT")]
    pub listen: SocketAddr,
    /// Address that other processes connect to, if different from --listen
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Directory for the Raft log and snapshots; must persist across restarts
    #[arg(
        long,
        alias = "work-dir",
        alias = "work_dir",
        default_value = "caprock-master",
        value_name = "DIR"
    )]
    pub data_dir: PathBuf,
    /// Initial members of a new cluster, identical on every member; if omitted, this master forms a
    /// single-member cluster
    #[arg(long, value_name = "ID=HOST:PORT,...", value_parser = quorum_or_none)]
    #[arg(default_value = NO_QUORUM, hide_default_value = true)]
    pub quorum: Quorum,
    /// Any masters of the cluster to join, instead of --id and --quorum. It needs a join token for
    /// a voter, a spare or a replacement, and has no effect once this master has joined
    #[arg(long = "join", value_name = "HOST:PORT,...", value_delimiter = ',')]
    #[arg(value_parser = values::master_address)]
    pub join_addresses: Vec<String>,

    /// Hostname reported to frameworks and used in redirects
    #[arg(long)]
    pub hostname: Option<String>,
    /// Display name of the cluster
    #[arg(long)]
    pub cluster: Option<String>,
    /// Issuer in the tokens of tasks: the URL under which outside services reach the masters'
    /// /.well-known paths. If omitted, the issuer is urn:caprock:CLUSTER_ID
    #[arg(long, value_name = "URL", value_parser = values::issuer)]
    pub token_issuer: Option<String>,
    /// How a follower handles calls: forward them to the leader (gateway), or respond with 307 as
    /// Mesos does (redirect)
    #[arg(long, default_value = "gateway", value_name = "gateway|redirect")]
    pub follower_mode: FollowerMode,
    /// How long to queue calls while there is no leader before responding with 503
    #[arg(long = "hold", default_value = "5secs", value_parser = milliseconds)]
    #[arg(value_name = "DURATION")]
    #[arg(help_heading = "Tuning")]
    pub hold_ms: u64,

    /// Interval between the leader's heartbeats to its followers, 50ms by default. Setting any of
    /// the three Raft timers disables the adaptive election timeout
    #[arg(long = "heartbeat-interval", value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub heartbeat_interval_ms: Option<u64>,
    /// Minimum time without a heartbeat before a follower starts an election, 150ms by default
    #[arg(long = "election-timeout-min", value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub election_timeout_min_ms: Option<u64>,
    /// Maximum time without a heartbeat before a follower starts an election, 300ms by default;
    /// also the maximum duration of the leader's lease
    #[arg(long = "election-timeout-max", value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub election_timeout_max_ms: Option<u64>,
    /// Number of threads dedicated to Raft, so that a busy leader keeps sending heartbeats; 0 runs
    /// Raft on the shared threads
    #[arg(
        long,
        default_value_t = 1,
        value_name = "NUMBER",
        help_heading = "Tuning"
    )]
    pub raft_threads: usize,
    /// Transfer leadership to a healthier member when fsync latency (p99 over 10 s) exceeds this;
    /// 0ms disables the check
    #[arg(long = "leader-max-fsync", default_value = "500ms", value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub leader_max_fsync_ms: u64,
    /// Transfer leadership when the event loop delay (p99 over 10 s) exceeds this; 0ms disables the
    /// check
    #[arg(long = "leader-max-loop-delay", default_value = "1secs", value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub leader_max_loop_delay_ms: u64,
    /// Minimum time as leader before a health check may transfer leadership
    #[arg(long = "leader-min-tenure", default_value = "30secs", value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub leader_min_tenure_ms: u64,
    /// Time for which a voter is unusable before a spare gets its vote, and usable again before the
    /// vote returns
    #[arg(long = "spare-delay", default_value = "3mins", value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub spare_delay_ms: u64,
    /// Interval at which the leader compares the state of all members, for each 16MB of that state;
    /// 0s disables the comparison
    #[arg(long = "digest-check-interval", default_value = "1mins", value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub digest_check_interval_ms: u64,
    /// Keep the cluster at this log revision, so that the masters can return to the release that
    /// introduced it (12 for 0.9.0). Without it, the revision rises once all masters are upgraded
    #[arg(long, value_name = "REVISION", value_parser = values::revision)]
    pub pin_revision: Option<u32>,
    /// The binary that runs `watchdog::run`. If unset, the leader has no watchdog.
    #[arg(skip)]
    pub watchdog_program: Option<PathBuf>,
    /// The flags that the process was started with, including defaults, for `/flags`. It holds no
    /// secrets.
    #[arg(skip)]
    pub shown_flags: BTreeMap<String, String>,
    /// The settings of the cluster that this master's flags give, by name.
    #[arg(skip)]
    pub given: BTreeMap<String, String>,
    /// The original values of the flags that [`Self::read_files`] has replaced, by name.
    #[arg(skip)]
    pub files: BTreeMap<String, String>,

    /// Interval between cluster-wide allocation cycles; freed resources are offered immediately
    #[arg(long = "allocation-interval", default_value = "1secs", value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub allocation_interval_ms: u64,
    /// Rescind offers that are not answered within this time; by default offers do not expire
    #[arg(long = "offer-timeout", value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "Offers")]
    pub offer_timeout_ms: Option<u64>,
    /// Minimum resources in an offer, as alternatives separated by |
    #[arg(long, default_value = "cpus:0.01|mem:32", help_heading = "Tuning")]
    pub min_allocatable_resources: String,
    /// Offer agents with configured GPUs only to frameworks with the GPU_RESOURCES capability
    #[arg(long, default_value_t = true, action = ArgAction::Set, help_heading = "Offers")]
    pub filter_gpu_resources: bool,
    /// Order in which roles receive offers: lowest dominant share first (drf), or weighted random
    #[arg(long, default_value = "drf", value_parser = ["drf", "random"], help_heading = "Tuning")]
    pub role_sorter: String,
    /// Order in which the frameworks of a role receive offers; see --role-sorter
    #[arg(long, default_value = "drf", value_parser = ["drf", "random"], help_heading = "Tuning")]
    pub framework_sorter: String,
    /// Order in which agents are offered: random, spread (least used first), bin-pack (most used
    /// first), or weighted(ALPHA,TASK), such as weighted(0.5,cpus:2;mem:4096), which weights the
    /// fit of TASK to the free resources by ALPHA and utilisation by 1 - ALPHA
    #[arg(long, default_value = "random", help_heading = "Offers")]
    pub placement: String,
    /// Resources to exclude from fair sharing, such as gpus
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "NAME,...",
        help_heading = "Offers"
    )]
    #[arg(value_parser = values::name)]
    pub fair_sharing_excluded_resource_names: Vec<String>,
    /// Fault domain of this master, as JSON; agents in other regions are offered only to frameworks
    /// with the REGION_AWARE capability
    #[arg(long, value_name = "JSON", value_parser = domain, help_heading = "Offers")]
    pub domain: Option<DomainInfo>,
    /// Allowlist of roles that frameworks may use
    #[arg(long, value_delimiter = ',', help_heading = "Offers")]
    #[arg(value_parser = values::name)]
    pub roles: Option<Vec<String>>,
    /// Allow frameworks to run tasks as root
    #[arg(long, default_value_t = true, action = ArgAction::Set, help_heading = "Offers")]
    pub root_submissions: bool,
    /// Run the jobs and services of `caprock job`. If false, running tasks are left alone and jobs
    /// can only be listed and cancelled
    #[arg(long, default_value_t = true, action = ArgAction::Set, help_heading = "Offers")]
    pub job_runner: bool,

    /// Minimum time that frameworks have to resubscribe if they lose their stream to a leader
    /// change or to the failure of their master or gateway, regardless of their failover_timeout
    #[arg(long = "framework-reconnect-grace", default_value = "10mins")]
    #[arg(value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub framework_reconnect_grace_ms: u64,

    /// Interval between pings to each agent
    #[arg(long = "agent-ping-timeout", default_value = "15secs", value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub agent_ping_timeout_ms: u64,
    /// Number of missed pings after which an agent is marked unreachable
    #[arg(long, default_value_t = 5, help_heading = "Tuning")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub max_agent_ping_timeouts: u32,
    /// Maximum time for an agent to reregister after an election or a lost connection
    #[arg(long = "agent-reregister-timeout", default_value = "10mins", value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub agent_reregister_timeout_ms: u64,
    /// Number of agents per second that the leader asks to register or reregister; 0 means no
    /// limit. Reconciliation, and offers of agents in sync with the log, do not wait for that
    #[arg(
        long,
        default_value_t = 2000,
        value_name = "N",
        help_heading = "Tuning"
    )]
    pub reattach_rate: u32,
    /// Maximum rate at which agents are marked unreachable, such as 1/10mins; unlimited by default
    #[arg(long, value_name = "N/DURATION", help_heading = "Tuning")]
    pub agent_removal_rate_limit: Option<String>,
    /// Stop marking agents unreachable while more than this percentage of agents is missing
    #[arg(
        long,
        default_value_t = 50,
        value_name = "PERCENT",
        help_heading = "Tuning"
    )]
    pub agent_mass_loss_percent: usize,
    /// Minimum number of missing agents for --agent-mass-loss-percent to apply
    #[arg(long, default_value_t = 3, value_name = "N", help_heading = "Tuning")]
    pub agent_mass_loss_minimum: usize,
    /// Stop marking agents unreachable while more than this percentage has not reregistered since
    /// the election
    #[arg(long = "recovery-agent-removal-limit", default_value = "100%")]
    #[arg(value_parser = percent)]
    #[arg(value_name = "PERCENT", help_heading = "Tuning")]
    pub recovery_agent_removal_limit_percent: usize,
    /// Kill orphaned tasks, whose framework is known only from agent reports, unless the framework
    /// subscribes within this time or its own failover_timeout, whichever is longer
    #[arg(long = "orphan-task-grace", default_value = "10mins", value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub orphan_task_grace_ms: u64,

    /// Maximum number of completed frameworks to keep
    #[arg(long, default_value_t = 50, help_heading = "Tuning")]
    pub max_completed_frameworks: usize,
    /// Maximum number of completed tasks to keep per framework
    #[arg(long, default_value_t = 1000, help_heading = "Tuning")]
    pub max_completed_tasks_per_framework: usize,
    /// Maximum number of unreachable tasks to list per Mesos framework; all of them are kept
    #[arg(long, default_value_t = 1000, help_heading = "Tuning")]
    pub max_unreachable_tasks_per_framework: usize,
    /// Maximum number of concurrent operator event streams
    #[arg(long, default_value_t = 1000, help_heading = "Tuning")]
    pub max_operator_event_stream_subscribers: usize,
    /// Maximum number of scheduler event streams (one per framework); new frameworks are rejected
    /// beyond it
    #[arg(
        long,
        default_value_t = 20_000,
        value_name = "N",
        help_heading = "Tuning"
    )]
    pub max_scheduler_streams: usize,
    /// Maximum number of in-flight calls per framework, including SUBSCRIBE
    #[arg(
        long,
        default_value_t = 10_000,
        value_name = "N",
        help_heading = "Tuning"
    )]
    pub max_calls_per_framework: usize,
    /// Publish metrics for each framework
    #[arg(long, default_value_t = true, action = ArgAction::Set, help_heading = "Tuning")]
    pub publish_per_framework_metrics: bool,

    /// Principals and their secrets, as a file path or inline JSON
    #[arg(long, value_name = "FILE|JSON", help_heading = "Authentication")]
    pub credentials: Option<String>,
    /// ACLs and role bindings, as a file or JSON; see docs/reference/acls.md
    #[arg(long, value_name = "FILE|JSON", help_heading = "Authentication")]
    pub acls: Option<String>,
    /// Principals that may do everything. Beside --acls, only names count that `caprock settings
    /// set` or `caprock login --admin` has added
    #[arg(long, value_delimiter = ',', value_name = "PRINCIPAL,...")]
    #[arg(value_parser = values::name, help_heading = "Authentication")]
    pub administrators: Vec<String>,
    /// The administrators that also count beside an ACL file. No flag gives them.
    #[arg(skip)]
    pub appointed: Vec<String>,
    /// OpenID Connect provider and CI pipelines whose tokens are accepted, as a file or JSON; see
    /// docs/operating/login.md
    #[arg(long, value_name = "FILE|JSON", help_heading = "Authentication")]
    pub oidc: Option<String>,
    /// Origins whose web pages may use the API, such as https://ui.example.com; * lets every page
    /// read, but not change anything
    #[arg(long, value_name = "ORIGIN,...", help_heading = "Authentication")]
    pub cors_allow_origin: Option<Cors>,
    /// Require authentication for schedulers and for submitting jobs
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "Authentication")]
    pub authenticate_http_frameworks: bool,
    /// Require libmesos schedulers to authenticate, even without --authenticate-http-frameworks
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "Authentication")]
    pub authenticate_frameworks: bool,
    /// Require agents to authenticate: Mesos agents with a principal of --credentials, and Caprock
    /// agents with a certificate
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "Authentication")]
    pub authenticate_agents: bool,
    /// Require authentication for reading state
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "Authentication")]
    pub authenticate_http_readonly: bool,
    /// Require authentication for changes and for the operator API
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "Authentication")]
    pub authenticate_http_readwrite: bool,

    #[command(flatten)]
    pub tls: caprock_tls::Flags,
    #[command(flatten)]
    pub join: JoinFlags,
    /// File with the key that encrypts the CA's private key and secrets, the same on every master.
    /// By default each master stores such keys in its data directory
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    pub unlock_key_file: Option<PathBuf>,
    /// File with the key that --unlock-key-file replaces. The leader re-encrypts the CA's private
    /// key and all secrets with the new key
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    pub previous_unlock_key_file: Option<PathBuf>,
    /// Additional DNS names or IP addresses for this master's certificate, such as a load
    /// balancer's
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "NAME,...",
        help_heading = "TLS"
    )]
    pub tls_extra_names: Vec<String>,
    /// Networks whose Mesos agents may use plaintext; needs --authenticate-agents
    #[arg(long, value_delimiter = ',', value_name = "CIDR,...")]
    #[arg(help_heading = "TLS")]
    pub plaintext_mesos_agents: Vec<caprock_tls::IpNet>,
    /// Lifetime of the cluster's certificates, which renew themselves while they are in use
    #[arg(long = "certificate-lifetime", default_value = "30days", value_parser = milliseconds)]
    #[arg(value_name = "DURATION", help_heading = "TLS")]
    pub certificate_lifetime_ms: u64,
    /// Principals from --credentials that may log in as operators with `caprock login`
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "PRINCIPAL,...",
        help_heading = "TLS"
    )]
    #[arg(value_parser = values::name)]
    pub operators: Vec<String>,

    /// Maximum number of events buffered for a slow scheduler before its stream is closed.
    #[arg(skip = 8_192_usize)]
    pub scheduler_event_buffer: usize,
    #[command(flatten)]
    pub limits: Limits,
    #[command(flatten)]
    pub sizes: SizeFlags,
    #[command(flatten)]
    pub admission: AdmissionFlags,
    #[command(flatten)]
    pub backups: BackupFlags,
    #[command(flatten)]
    pub store: StoreFlags,
    #[command(flatten)]
    pub zookeeper: ZooKeeperFlags,
    /// Do not take over from Mesos masters until `caprock migrate import` has completed: accept no
    /// Mesos agents, and do not appear in ZooKeeper
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "ZooKeeper")]
    pub await_import: bool,
    #[command(flatten)]
    pub dns: DnsFlags,
}

impl MasterConfig {
    /// Returns the principals that may do everything.
    pub fn administrators_in_effect(&self) -> impl Iterator<Item = &String> {
        let listed = self.administrators.iter();
        listed.filter(|name| self.acls.is_none() || self.appointed.contains(name))
    }
}

impl Default for MasterConfig {
    fn default() -> Self {
        let none: [&str; 0] = [];
        let matches = Self::augment_args(clap::Command::new("master").no_binary_name(true))
            .get_matches_from(none);
        Self::from_arg_matches(&matches).expect("every flag has a default")
    }
}

/// The values of the three Raft timer flags.
#[derive(Debug, Clone, Copy)]
pub struct RaftTimers {
    pub heartbeat_ms: u64,
    pub min_ms: u64,
    pub max_ms: u64,
    /// Whether none of the flags is set, so that the election timeout follows measured delays.
    pub is_adaptive: bool,
}

impl MasterConfig {
    /// Validates constraints that involve more than one flag.
    pub fn validate(&self) -> anyhow::Result<()> {
        if !self.quorum.is_empty() && !self.quorum.contains_key(&self.id) {
            bail!("--quorum does not name this member: --id is {}", self.id);
        }
        let mut needs = crate::settings::needs().into_iter();
        if let Some(need) = needs.find(|it| it.is_unmet_by_flags(&self.given)) {
            bail!("{need}");
        }
        let timers = self.raft_timers();
        let timers = [timers.heartbeat_ms, timers.min_ms, timers.max_ms];
        match timers.is_sorted_by(|shorter, longer| shorter < longer) {
            true => Ok(()),
            false => Err(anyhow!(
                "the Raft timers must satisfy --heartbeat-interval < \
                          --election-timeout-min < --election-timeout-max"
            )),
        }
    }

    /// Returns the Raft timers, with defaults for the flags that are not set.
    pub fn raft_timers(&self) -> RaftTimers {
        let defaults = caprock_raft_store::Options::default();
        let (min_ms, max_ms) = defaults.election_timeout_ms;
        let flags = [
            self.heartbeat_interval_ms,
            self.election_timeout_min_ms,
            self.election_timeout_max_ms,
        ];
        RaftTimers {
            heartbeat_ms: self.heartbeat_interval_ms.unwrap_or(defaults.heartbeat_ms),
            min_ms: self.election_timeout_min_ms.unwrap_or(min_ms),
            max_ms: self.election_timeout_max_ms.unwrap_or(max_ms),
            is_adaptive: flags.iter().all(Option::is_none),
        }
    }

    /// Returns the `host:port` address at which other processes reach this member.
    pub fn advertised_address(&self) -> String {
        if let Some(address) = &self.advertise {
            return address.clone();
        }
        if let Some(address) = self.quorum.get(&self.id) {
            return address.clone();
        }
        if self.listen.ip().is_unspecified() {
            return format!(
                "{}:{}",
                caprock_process::hostname::of_this_machine(),
                self.listen.port()
            );
        }
        self.listen.to_string()
    }

    /// Returns the initial members of a new cluster, or only this member if `--quorum` is unset.
    pub fn initial_members(&self) -> BTreeMap<MemberId, String> {
        if self.quorum.is_empty() {
            return BTreeMap::from([(self.id, self.advertised_address())]);
        }
        self.quorum.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_timer_flag_disables_the_adaptive_timeout() {
        assert!(MasterConfig::default().raft_timers().is_adaptive);
        let explicit = MasterConfig {
            election_timeout_max_ms: Some(300),
            ..MasterConfig::default()
        };
        let timers = explicit.raft_timers();
        assert_eq!((timers.min_ms, timers.is_adaptive), (150, false));
    }

    #[test]
    fn the_members_entry_is_the_advertised_address() {
        let mut config = MasterConfig::default();
        assert_eq!(config.advertised_address(), "127.0.0.1:5050");
        config.quorum.insert(1, "master1:5050".to_owned());
        assert_eq!(config.advertised_address(), "master1:5050");
        config.advertise = Some("nat:80".to_owned());
        assert_eq!(config.advertised_address(), "nat:80");
    }
}
