//! Definitions of all commands and flags. Most flags can also be set through an environment
//! variable: `--data-dir` is `CAPROCK_DATA_DIR`.

mod agent;
pub mod aliases;
pub mod cluster;
mod context;
mod convert;
pub mod diagnose;
pub mod drill;
mod examples;
mod explain;
mod gateway;
pub mod help;
mod identity;
pub mod job;
mod master;
mod migrate;
pub mod operate;
mod own_id;
mod quorum;
mod restore;
mod run;
mod secret;
mod service;
mod settings;
mod snapshot;
mod team;
#[cfg(test)]
mod tests;
mod ui;
pub mod usage;
pub mod values;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use caprock_bench::cli::BenchFlags;
use caprock_client::Masters;
use clap::{Args, CommandFactory, Parser, Subcommand};
use clap_complete::Shell;

pub use agent::{AgentFlags, AgentVerb};
pub use context::{ContextCommand, ContextFlags, SetContextFlags};
pub use convert::{ConvertFlags, ConvertFormat};
pub use explain::{ExplainFlags, Kind, QuotaCommand, QuotaFlags, SimulateFlags};
pub use gateway::GatewayFlags;
pub use identity::{
    CertCommand, CertFlags, CreateTokenFlags, LoginFlags, TokenCommand, TokenFlags, UserCommand,
    UserFlags,
};
pub use job::{JobCommand, JobFlags, LogsFlags, PlanFlags, Policy, SubmitFlags};
pub use master::MasterFlags;
pub use migrate::{MigrateCommand, MigrateFlags};
pub use quorum::{QuorumCommand, QuorumFlags, RecoverFlags, ReplaceFlags};
pub use restore::{ResolveFlags, RestoreCommand};
pub use run::{ExecFlags, RunFlags};
pub use secret::{SecretCommand, SecretFlags};
pub use service::{ServiceCommand, ServiceFlags};
pub use settings::{SettingChangeFlags, SettingsCommand};
pub use snapshot::{
    KeyFlags, RehearseFlags, RestoreFlags, SaveFlags, SnapshotCommand, SnapshotFlags,
};
pub use team::{Setting, TeamCommand, TeamFlags, TeamMembers, TeamSettings, team_name};
pub use ui::UiFlags;

pub use caprock_process::durations::duration;

use crate::output::Format;

/// Runs batch jobs, scheduled jobs, services and Mesos frameworks on a cluster of Linux machines.
#[derive(Debug, Parser)]
#[command(name = "caprock", version, max_term_width = 100, after_help = AFTER_HELP)]
#[command(mut_subcommands = crate::connection::add_flags)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
    #[arg(skip)]
    pub connection: crate::connection::Connection,
}

const AFTER_HELP: &str = "\
Try it on this machine:
  caprock dev                                    start three masters and an agent
  caprock run --command 'echo hi'                run a task; short for `caprock task run`
  caprock job submit --command date --count 50   queue a batch job
  caprock status                                 check the health; short for `cluster status`

Most flags can be set in the environment (--masters is CAPROCK_MASTERS) and, for master, agent
and gateway, in a TOML file named with --config. A flag wins over the environment, which wins
over the file. docs/reference/flags.md lists the flags that ignore the environment.

Paths that begin with docs/ are pages of the manual. It is in /usr/share/doc/caprock, or in
share/doc/caprock of a Python environment; open index.html there to browse and search it.";

/// Returns all commands and flags, with their help arranged for reading.
pub fn command() -> clap::Command {
    help::arrange(examples::add(Cli::command(), ""))
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run one member of the master quorum
    ///
    /// Without --quorum, the master forms a single-member cluster and is ready immediately. With
    /// --quorum, the listed members form the cluster together. Clients can connect to any member:
    /// followers forward requests to the leader.
    Master(Box<MasterFlags>),
    /// Run an agent, which offers this machine's resources and runs tasks, or manage one
    ///
    /// The work directory stores the agent's ID and checkpoints. An agent restarted with the same
    /// directory keeps its ID and recovers its running tasks. SIGTERM stops the agent and leaves
    /// its tasks running. SIGUSR1 makes it kill its tasks, unregister and exit.
    Agent(Box<AgentFlags>),
    /// Run a gateway, which gives a scheduler a fixed address for the current leader
    ///
    /// The gateway keeps the scheduler's event stream open across leader failovers. Every follower
    /// also acts as a gateway; use this command for schedulers that accept only one address.
    Gateway(Box<GatewayFlags>),
    /// Run a local cluster for development and testing
    ///
    /// Each member runs in its own process, so you can kill one to test failover. Press Ctrl-C to
    /// stop the cluster. Data is stored in a temporary directory unless --data-dir is set.
    ///
    /// With --chaos, it tests whether your framework survives failovers, and ends with the report
    /// and the exit status of `caprock cluster drill`.
    Dev(DevFlags),
    /// Manage batch jobs and long-running services
    ///
    /// Jobs are scheduled by a built-in framework that runs in the leading master. Its queue is
    /// stored in the replicated log, so a new leader resumes it after a failover.
    Job(JobFlags),
    /// Report the CPU, memory and GPU hours of jobs by team, user and day
    ///
    /// Shows what was allocated, and how much of it was used. The use of a task is known when it
    /// has exited. The tasks of Mesos frameworks do not count.
    Usage(usage::UsageFlags),
    /// Find the healthy instances of a service by name
    Service(ServiceFlags),
    /// Store passwords and keys for jobs and tasks
    ///
    /// Secrets are encrypted in the replicated log. No command shows a value: only the tasks that
    /// refer to a secret receive it.
    Secret(SecretFlags),
    /// Manage the teams that share the cluster, and their members
    ///
    /// A team owns jobs, secrets, volumes, DNS names and resource roles. Its members can use these,
    /// and no others. A change takes effect on all masters and agents immediately.
    Team(TeamFlags),
    /// Show and change the settings of the cluster, such as its ACLs
    ///
    /// They are stored in the replicated log, so they survive failovers, replacements and restores.
    /// Each has the name of a flag of `caprock master`; see docs/operating/settings.md.
    #[command(subcommand)]
    Settings(SettingsCommand),
    /// Inspect the master quorum, change its members and transfer leadership
    Quorum(QuorumFlags),
    /// Log in to a cluster; later commands use the login automatically
    ///
    /// By default, this uses the cluster's OpenID Connect provider. With a token from `caprock
    /// token create --role operator`, it obtains an operator certificate instead. On a master's
    /// machine, read access to the data directory is sufficient for that. Both kinds of certificate
    /// renew themselves while they are in use, and this command without flags renews one now.
    Login(LoginFlags),
    /// End and delete the login that `caprock login` has stored
    ///
    /// Its copies and running commands stop working too. Certificates and passwords that you have
    /// supplied are kept.
    Logout(QueryFlags),
    /// Show your principal, groups and teams, and why you may lack rights
    Whoami(QueryFlags),
    /// End or restore the access of a person or a pipeline
    #[command(subcommand)]
    User(UserCommand),
    /// Manage named contexts, which store a cluster's masters and credentials
    Context(ContextFlags),
    /// Manage the tokens that processes use to join the cluster, or print that of your login
    Token(TokenFlags),
    /// List and revoke certificates, and rotate the certificate authority (CA)
    Cert(CertFlags),
    /// Show the health, events and audit log of the cluster, and test its failover
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Check whether this machine is ready for production, and show what to change
    ///
    /// Measures fsync latency, round trips to the masters and clock skew, and checks disk space,
    /// the limit of open files, cgroups and the container runtime. The exit status is 0 if all is
    /// well, 1 for a warning, 2 for a critical problem and 3 if a check could not run.
    Doctor(diagnose::DoctorFlags),
    /// Save, inspect and restore snapshots of the cluster state
    Snapshot(SnapshotFlags),
    /// Decide about the work that a restore or a recovery holds back
    ///
    /// After `snapshot restore` and `quorum recover`, nothing is killed or repeated until an
    /// administrator agrees. New work, services and frameworks run meanwhile.
    #[command(subcommand)]
    Restore(RestoreCommand),
    /// Replace the masters of a running Apache Mesos cluster without restarting its tasks
    ///
    /// Run `check`, start Caprock masters, run `import`, stop the Mesos masters, and run `finish`.
    Migrate(MigrateFlags),
    /// Open the web console in a browser, logged in with your credentials
    ///
    /// Serves the console on this machine and relays its requests to the masters, so the browser
    /// needs neither a password nor the cluster's CA certificate. If a master fails, the console
    /// continues with another one from --masters. The session ends when this command exits.
    Ui(UiFlags),
    /// Run, list, inspect and kill tasks, and read their logs and files
    Task(operate::TaskFlags),
    /// List, explain and remove Mesos frameworks
    Framework(operate::FrameworkFlags),
    /// Schedule, start and finish the maintenance of machines
    Maintenance(operate::MaintenanceFlags),
    /// List or set the weights of roles
    Weight(operate::WeightFlags),
    /// Reserve resources of an agent for a role, or release them
    #[command(subcommand)]
    Reservation(operate::ReservationCommand),
    /// List, create, adopt and destroy persistent volumes
    Volume(operate::VolumeFlags),
    /// Benchmark a cluster on this machine
    Bench(BenchFlags),
    /// List the roles, and explain their shares of the cluster
    #[command(subcommand)]
    Role(cluster::RoleCommand),
    /// List the clients of the leader by their load
    #[command(subcommand)]
    Client(cluster::ClientCommand),
    /// List the resource offers that frameworks hold
    #[command(subcommand)]
    Offer(cluster::OfferCommand),
    /// List, set or remove role quotas
    Quota(QuotaFlags),
    /// Print the version
    Version(FormatFlag),
    /// Print a completion script for a shell
    ///
    /// For example: caprock completions bash > /etc/bash_completion.d/caprock
    Completions {
        /// Shell to generate the script for
        shell: Shell,
    },
    /// Write the manual pages to a directory
    ///
    /// For example: caprock man /usr/local/share/man/man1
    Man {
        /// Output directory
        #[arg(value_name = "DIR")]
        dir: PathBuf,
        #[command(flatten)]
        format: FormatFlag,
    },
}

impl Command {
    /// Returns whether the command is a client of a running cluster.
    pub fn asks_a_cluster(&self) -> bool {
        if let Self::Agent(flags) = self {
            return flags.command.is_some();
        }
        !matches!(
            self,
            Self::Master(_)
                | Self::Context(_)
                | Self::Gateway(_)
                | Self::Dev(_)
                | Self::Bench(_)
                | Self::Login(_)
                | Self::Logout(_)
                | Self::Version(_)
                | Self::Completions { .. }
                | Self::Man { .. }
        )
    }
}

#[derive(Debug, Args)]
pub struct DevFlags {
    /// Number of masters: 1, 3 or 5
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=5))]
    pub masters: u16,
    /// Number of agents
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(0..=50))]
    pub agents: u16,
    /// Port of the first master; further masters use PORT+100, PORT+200, ... and agents use PORT+1,
    /// PORT+2, ...
    #[arg(long, default_value_t = 5050)]
    pub port: u16,
    /// Require TLS, with certificates issued by the cluster's built-in CA
    #[arg(long)]
    pub tls: bool,
    /// Directory for the cluster's data, which is kept on exit and reused on the next start
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub test: drill::ChaosFlags,
}

/// Flags that select the cluster to connect to.
#[derive(Debug, Clone, Args)]
pub struct Target {
    /// Addresses of the cluster's masters or gateways
    #[arg(long, value_name = "HOST:PORT,...", default_value = values::LOCAL_MASTER)]
    #[arg(value_parser = values::masters)]
    pub masters: Masters,
    /// How long to wait for a leader
    #[arg(long, default_value = "5secs", value_parser = duration, value_name = "DURATION")]
    pub timeout: Duration,
}

#[derive(Debug, Args)]
pub struct QueryFlags {
    #[command(flatten)]
    pub target: Target,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}

#[derive(Debug, Args)]
pub struct FormatFlag {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}

/// The ID of `-o` for a command that prints a task's data. `CAPROCK_OUTPUT` does not apply to it,
/// because scripts that set the variable still expect the data unchanged.
pub const DATA_FORMAT: &str = "data_format";

#[derive(Debug, Args)]
pub struct AuditFlags {
    #[command(flatten)]
    pub query: QueryFlags,
    /// Show only changes made within this period, such as 1h
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub since: Option<Duration>,
    /// Show only changes made by this principal
    #[arg(long, value_name = "PRINCIPAL")]
    pub who: Option<String>,
    /// Show only changes of this kind
    #[arg(long, value_enum, ignore_case = true, value_name = "KIND")]
    pub what: Option<caprock_master_api::responses::audit::Kind>,
    /// Show only changes of this team's jobs, frameworks, secrets and settings
    #[arg(long, value_parser = team_name, value_name = "NAME")]
    pub team: Option<String>,
    /// Show only changes of the jobs with this name or ID
    #[arg(long, value_name = "JOB")]
    pub job: Option<String>,
    /// Keep printing new changes as they happen, one per line
    #[arg(short, long)]
    pub follow: bool,
}

#[derive(Debug, Args)]
pub struct FrameworksFlags {
    #[command(flatten)]
    pub query: QueryFlags,
    /// Include completed frameworks
    #[arg(long)]
    pub all: bool,
}

#[derive(Debug, Args)]
pub struct TasksFlags {
    #[command(flatten)]
    pub query: QueryFlags,
    /// Include completed tasks
    #[arg(long)]
    pub all: bool,
    /// Show only the tasks of this framework, given by ID, name or ID prefix
    #[arg(long, value_name = "FRAMEWORK")]
    pub framework: Option<String>,
}

/// Mesos-compatible flags that set the IP or the port of --listen and --advertise separately.
#[derive(Debug, Default, Args)]
pub struct AddressFlags {
    /// Override the IP address of --listen
    #[arg(long, help_heading = "Mesos compatibility")]
    pub ip: Option<IpAddr>,
    /// Override the port of --listen
    #[arg(long, help_heading = "Mesos compatibility")]
    pub port: Option<u16>,
    /// Override the IP address of --advertise
    #[arg(long, help_heading = "Mesos compatibility")]
    pub advertise_ip: Option<IpAddr>,
    /// Override the port of --advertise
    #[arg(long, help_heading = "Mesos compatibility")]
    pub advertise_port: Option<u16>,
}

impl AddressFlags {
    /// Returns the address to listen on.
    pub fn listen(&self, listen: SocketAddr) -> SocketAddr {
        let ip = self.ip.unwrap_or(listen.ip());
        SocketAddr::new(ip, self.port.unwrap_or(listen.port()))
    }

    /// Returns the address to advertise, if one was configured.
    pub fn advertise(&self, advertise: Option<&String>, listen: SocketAddr) -> Option<String> {
        if advertise.is_some() || (self.advertise_ip.is_none() && self.advertise_port.is_none()) {
            return advertise.cloned();
        }
        let listen = self.listen(listen);
        let ip = self.advertise_ip.unwrap_or(listen.ip());
        let port = self.advertise_port.unwrap_or(listen.port());
        Some(SocketAddr::new(ip, port).to_string())
    }
}
