//! Every command with its flags. Each flag is also an environment variable: `--data-dir`
//! is `CAPROCK_DATA_DIR`.

mod agent;
mod bench;
mod context;
mod explain;
mod gateway;
mod identity;
mod job;
mod master;
pub mod operate;
mod own_id;
mod quorum;
mod snapshot;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use caprock_client::Masters;
use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;

pub use agent::AgentFlags;
pub use bench::{BenchCommand, BenchFlags, FailoverFlags, ScaleFlags};
pub use context::{ContextCommand, ContextFlags, SetContextFlags};
pub use explain::{ExplainFlags, Kind, QuotaCommand, QuotaFlags, SimulateFlags};
pub use gateway::GatewayFlags;
pub use identity::{
    CertCommand, CertFlags, CreateTokenFlags, LoginFlags, TokenCommand, TokenFlags,
};
pub use job::{JobCommand, JobFlags, JobTarget, LogsFlags, Policy, SubmitFlags};
pub use master::MasterFlags;
pub use quorum::{AddFlags, QuorumCommand, QuorumFlags, RecoverFlags};
pub use snapshot::{RestoreFlags, SaveFlags, SnapshotCommand, SnapshotFlags};

use crate::output::Format;

/// Shares a cluster between Mesos v1 frameworks. The master is a quorum of three or five
/// members that replicate everything they accept; when the leader dies, agents, tasks and
/// schedulers go on with the next one.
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
  caprock dev                                      three masters and an agent
  caprock run --name hello --command 'echo hi'     a task on them, with its output
  caprock job submit --command date --count 50     a job for the queue
  caprock quorum status                            who leads

Every flag can be set in the environment (--masters is CAPROCK_MASTERS) and, for master, agent
and gateway, in a TOML file named with --config. A flag wins over the environment, which wins
over the file.";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run one member of the master quorum
    ///
    /// Without --quorum it is a cluster of one, ready at once. With --quorum the members that
    /// start together form the cluster. Any member answers any client: followers forward to
    /// the leader.
    Master(Box<MasterFlags>),
    /// Run an agent, which offers this machine's resources and runs tasks, or manage one
    ///
    /// Its work directory holds its identity and what it runs: started again with it, it is
    /// the same agent, and its tasks have gone on meanwhile. SIGTERM stops it and leaves the
    /// tasks running; SIGUSR1 makes it end its tasks, unregister and exit.
    Agent(Box<AgentFlags>),
    /// Run a gateway beside a scheduler: a fixed address that follows the leader
    ///
    /// It holds the scheduler's event stream open while leaders come and go. Every follower is
    /// a gateway too; this is for schedulers that know one address only.
    Gateway(Box<GatewayFlags>),
    /// Run a whole cluster on this machine, to try things out
    ///
    /// Each member is a process of its own, so that one can be killed. The cluster ends with
    /// Ctrl-C; its data is in a temporary directory unless --data-dir names one.
    Dev(DevFlags),
    /// Run a command on the cluster and wait for it
    ///
    /// A one-off framework: it takes offers, launches the command, shows progress and the
    /// command's output, and exits with 0 if every instance finished.
    Run(RunFlags),
    /// Queue batch jobs, and keep services running
    ///
    /// The framework that comes with Caprock. It runs in the leading master, and its queue is in
    /// the cluster's log: when the leader dies, the next one goes on where it was.
    Job(JobFlags),
    /// The quorum of masters: who leads, and handing over
    Quorum(QuorumFlags),
    /// Get a certificate for yourself, which every command then uses
    ///
    /// With a token of `caprock token create --role operator`; on a master's machine with nothing
    /// but the right to read its data.
    Login(LoginFlags),
    /// Save the masters and the login of clusters under names, and switch between them
    Context(ContextFlags),
    /// Make tokens with which processes join the cluster
    Token(TokenFlags),
    /// List and revoke certificates, and replace the authority that signs them
    Cert(CertFlags),
    /// List who changed what, from where and through which member
    ///
    /// For example: caprock audit --since 1h --what quota
    Audit(AuditFlags),
    /// Save the state of the cluster, look into such a file, start a cluster from it
    Snapshot(SnapshotFlags),
    /// List the agents
    Agents(QueryFlags),
    /// List the frameworks
    Frameworks(FrameworksFlags),
    /// List the tasks
    Tasks(TasksFlags),
    /// Show whether the cluster is healthy
    ///
    /// The exit status is that of a monitoring check: 0 healthy, 1 warning, 2 critical, 3 unknown.
    Status(QueryFlags),
    /// Show the CPU and memory that running tasks actually use
    Top(operate::TopFlags),
    /// Inspect or kill a task, and read its logs and files
    Task(operate::TaskFlags),
    /// Remove a framework
    Framework(operate::FrameworkFlags),
    /// Schedule, start and finish the maintenance of machines
    Maintenance(operate::MaintenanceFlags),
    /// List or set the weights of roles
    Weight(operate::WeightFlags),
    /// Reserve resources of an agent for a role
    ///
    /// For example: caprock reserve node7 --role db --resources 'cpus:2;disk:10240'
    Reserve(operate::ReserveFlags),
    /// Release resources that are reserved for a role
    Unreserve(operate::UnreserveFlags),
    /// List, create and destroy persistent volumes
    Volume(operate::VolumeFlags),
    /// Run a command where a task runs: in its container, with its files and its network
    ///
    /// For example: caprock exec -it web /bin/sh
    Exec(ExecFlags),
    /// Measure a cluster on this machine
    Bench(BenchFlags),
    /// List the roles with their weights
    Roles(QueryFlags),
    /// List the offers that frameworks have not answered
    Offers(QueryFlags),
    /// List the quotas of roles, or change one
    Quota(QuotaFlags),
    /// Explain why somebody gets offers or does not
    Explain(ExplainFlags),
    /// Show who would be offered what if something were different
    Simulate(SimulateFlags),
    /// Print the version
    Version,
    /// Print a completion script for a shell
    ///
    /// For example: caprock completions bash > /etc/bash_completion.d/caprock
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Write the manual pages to a directory
    ///
    /// For example: caprock man /usr/local/share/man/man1
    Man {
        /// The directory
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
}

impl Command {
    /// Whether it is one for operators and frameworks of a cluster that is there.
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
                | Self::Version
                | Self::Completions { .. }
                | Self::Man { .. }
        )
    }
}

#[derive(Debug, Args)]
pub struct DevFlags {
    /// How many masters: 1, 3 or 5
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=5))]
    pub masters: u16,
    /// How many agents
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(0..=50))]
    pub agents: u16,
    /// Port of the first master; the others are 100 apart, and the agents at the ports after it
    #[arg(long, default_value_t = 5050)]
    pub port: u16,
    /// Speak TLS only, with certificates that the cluster makes for itself
    #[arg(long)]
    pub tls: bool,
    /// Where the cluster keeps its data; kept afterwards, and found again
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

/// Where the cluster is.
#[derive(Debug, Clone, Args)]
pub struct Target {
    /// Masters or gateways of the cluster
    #[arg(long, value_name = "HOST:PORT,...", default_value = "127.0.0.1:5050")]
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
pub struct AuditFlags {
    #[command(flatten)]
    pub query: QueryFlags,
    /// Only changes that are no older than this, such as 1h
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub since: Option<Duration>,
    /// Only changes of this principal
    #[arg(long, value_name = "PRINCIPAL")]
    pub who: Option<String>,
    /// Only changes of this kind
    #[arg(long, value_enum, ignore_case = true, value_name = "KIND")]
    pub what: Option<caprock_master::audit::Kind>,
    /// Go on with changes as they come, one line each
    #[arg(short, long)]
    pub follow: bool,
}

#[derive(Debug, Args)]
pub struct FrameworksFlags {
    #[command(flatten)]
    pub query: QueryFlags,
    /// Also those that have ended
    #[arg(long)]
    pub all: bool,
}

#[derive(Debug, Args)]
pub struct TasksFlags {
    #[command(flatten)]
    pub query: QueryFlags,
    /// Also those that have ended
    #[arg(long)]
    pub all: bool,
    /// Only tasks of this framework, by id or name
    #[arg(long, value_name = "FRAMEWORK")]
    pub framework: Option<String>,
}

#[derive(Debug, Args)]
pub struct ExecFlags {
    #[command(flatten)]
    pub target: Target,
    /// Pass standard input to the command
    #[arg(short, long)]
    pub interactive: bool,
    /// Allocate a terminal for the command
    #[arg(short, long)]
    pub tty: bool,
    /// Id or name of the framework, if several have such a task
    #[arg(long, value_name = "FRAMEWORK")]
    pub framework: Option<String>,
    /// Id, name or unique id prefix of the task
    #[arg(value_name = "TASK")]
    pub task: String,
    /// The program and its arguments
    #[arg(
        value_name = "COMMAND",
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    #[arg(default_value = "/bin/sh")]
    pub command: Vec<String>,
}

#[derive(Debug, Args)]
pub struct RunFlags {
    #[command(flatten)]
    pub target: Target,
    /// Name of the framework and prefix of its task ids
    #[arg(long)]
    pub name: String,
    /// Shell command to run
    #[arg(long)]
    pub command: String,
    /// Container image to run it in, such as debian:13
    #[arg(long)]
    pub image: Option<String>,
    /// How many instances
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub instances: u32,
    /// CPUs of each
    #[arg(long, default_value_t = 0.1)]
    pub cpus: f64,
    /// Memory of each, in MB
    #[arg(long, default_value_t = 32.0)]
    pub mem: f64,
    /// Disk of each, in MB
    #[arg(long, default_value_t = 0.0)]
    pub disk: f64,
    /// Role that the resources are offered to
    #[arg(long, default_value = "*")]
    pub role: String,
    /// User to run as; by default yourself
    #[arg(long)]
    pub user: Option<String>,
    /// A variable of the command's environment; may be repeated
    #[arg(long = "env", value_name = "NAME=VALUE")]
    pub environment: Vec<String>,
    /// A file or archive to fetch into the sandbox first; may be repeated
    #[arg(long = "uri", value_name = "URI")]
    pub uris: Vec<String>,
    /// Give up after this time and kill what runs
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub deadline: Option<Duration>,
    /// Print neither progress nor output, only use the exit status
    #[arg(short, long)]
    pub quiet: bool,
}

/// Mesos' flags for what --listen and --advertise say at once.
#[derive(Debug, Default, Args)]
pub struct AddressFlags {
    /// Address of --listen by itself
    #[arg(long, help_heading = "Address")]
    pub ip: Option<IpAddr>,
    /// Port of --listen by itself
    #[arg(long, help_heading = "Address")]
    pub port: Option<u16>,
    /// Address of --advertise by itself
    #[arg(long, help_heading = "Address")]
    pub advertise_ip: Option<IpAddr>,
    /// Port of --advertise by itself
    #[arg(long, help_heading = "Address")]
    pub advertise_port: Option<u16>,
}

impl AddressFlags {
    /// Where to listen.
    pub fn listen(&self, listen: SocketAddr) -> SocketAddr {
        let ip = self.ip.unwrap_or(listen.ip());
        SocketAddr::new(ip, self.port.unwrap_or(listen.port()))
    }

    /// What others are told, if that was said.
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

/// `200ms`, `10secs`, `5mins`, and the short forms `10s`, `5m`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let parsed = caprock_model::parse_duration(text).map_err(|e| e.to_string())?;
    let ms = u64::try_from(parsed.0).map_err(|_| "a duration cannot be negative".to_owned())?;
    Ok(Duration::from_millis(ms))
}
