//! The commands and flags of `caprock bench`, which `caprock-load` shares.

mod measurement;

use std::path::PathBuf;
use std::time::Duration;

use caprock_process::durations::duration;
use caprock_tls::Mode;
use clap::builder::RangedU64ValueParser;
use clap::{Args, Subcommand, ValueEnum};

pub use self::measurement::Measurement;
use crate::{Fault, Options};

#[derive(Debug, Args)]
pub struct BenchFlags {
    #[command(subcommand)]
    pub command: Command,
    #[command(flatten)]
    pub format: FormatFlag,
}

#[derive(Debug, Args)]
pub struct FormatFlag {
    /// Output format
    #[arg(
        short,
        long,
        value_enum,
        default_value_t,
        global = true,
        display_order = 100
    )]
    pub output: Format,
}

/// The values of `-o`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Columns for a terminal.
    #[default]
    Table,
    /// One JSON document on stdout.
    Json,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Fail the leader repeatedly and measure the impact on frameworks
    ///
    /// Starts the masters and several gateways with default settings on real disks, connects
    /// simulated agents and frameworks, and then kills, pauses or isolates the current leader.
    /// After each fault, it measures the time until a new leader is elected, an offer arrives, a
    /// launched task is running, RECONCILE is answered correctly, and all agents have reregistered.
    /// For a kill, it also times the steps of the election. It then verifies every task. Exits with
    /// status 1 if a task was lost or started twice, or if a framework's event stream broke.
    ///
    /// To measure a large cluster in less than 10 minutes: caprock bench failover --agents 1000
    /// --tasks 10000 --frameworks 20 --kills 100
    #[command(verbatim_doc_comment)]
    Failover(Box<FailoverFlags>),
    /// Measure how a cluster scales with the number of agents
    ///
    /// For each size, starts three masters, connects simulated agents and runs tasks on each.
    /// Reports how long the agents take to register, the memory and CPU usage of the idle masters,
    /// the failover time, and the latency of writes during a snapshot. A run with 20,000 agents
    /// takes ten minutes and needs about 10 GB of memory and, without --agents-per-connection,
    /// 61,000 open files (ulimit -Hn).
    ///
    ///   caprock bench scale --agents 1000,5000,20000 --svg scale.svg
    #[command(verbatim_doc_comment)]
    Scale(ScaleFlags),
    #[command(flatten)]
    Measure(Measurement),
    /// Run the executor of the benchmarks with real agents (internal)
    #[command(hide = true)]
    Executor,
}

/// The flags of every benchmark that starts a single cluster.
#[derive(Debug, Args)]
pub struct ClusterFlags {
    /// Number of masters
    #[arg(long, default_value_t = 3, value_parser = positive(), value_name = "NUMBER")]
    pub masters: usize,
    /// TLS mode between masters, gateways and agents: off (plaintext), allow (TLS) or require (TLS
    /// with certificates of the cluster)
    #[arg(long, default_value = "allow", value_name = "off|allow|require")]
    pub tls: Mode,
    /// Extra flag for the masters, such as --master-flag=--heartbeat-interval=25ms; may be repeated
    #[arg(long = "master-flag", value_name = "FLAG", allow_hyphen_values = true)]
    pub master_flags: Vec<String>,
    /// Directory in which to keep the cluster's data and logs; by default they are deleted on exit
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

impl ClusterFlags {
    /// Applies the flags to these options.
    pub fn to_options(&self, base: Options) -> Options {
        Options {
            masters: self.masters,
            tls: self.tls,
            master_flags: self.master_flags.clone(),
            dir: self.data_dir.clone(),
            ..base
        }
    }
}

/// `--tls` for a benchmark with several clusters, or with clients that have no certificate.
#[derive(Debug, Args)]
pub struct TlsFlag {
    /// TLS mode between masters and agents: off (plaintext) or allow (TLS)
    #[arg(long, default_value = "allow", value_name = "off|allow")]
    #[arg(value_parser = without_certificates)]
    pub tls: Mode,
}

impl TlsFlag {
    /// Applies the flag to these options.
    pub fn to_options(&self, base: Options) -> Options {
        Options {
            tls: self.tls,
            ..base
        }
    }
}

/// The flags of `bench scale` that have no effect with `--queued`.
const OTHER_SCALE_MODES: [&str; 5] = ["svg", "json", "tasks_per_agent", "jobs", "baseline"];

#[derive(Debug, Args)]
pub struct ScaleFlags {
    /// Cluster sizes to measure, as numbers of agents
    #[arg(long, default_value = "100,500,1000", value_delimiter = ',')]
    pub agents: Vec<usize>,
    /// Number of agents that share one connection; raise it if the open file limit is too low
    #[arg(long, default_value_t = 1, value_name = "NUMBER")]
    pub agents_per_connection: usize,
    /// Number of long-running tasks on each agent
    #[arg(long, default_value_t = 10)]
    pub tasks_per_agent: usize,
    /// Number of times to kill the leader at each size; 0 measures only the idle cluster
    #[arg(long, default_value_t = 3)]
    pub kills: usize,
    /// Measure jobs instead of frameworks: how soon one starts, and the rate for this many tasks
    #[arg(long, value_name = "TASKS", conflicts_with_all = ["svg", "tasks_per_agent"])]
    pub jobs: Option<usize>,
    /// Compare an empty cluster with a full one, in which each of these numbers of jobs waits
    #[arg(long, value_name = "JOBS", value_delimiter = ',', value_parser = positive())]
    #[arg(conflicts_with_all = OTHER_SCALE_MODES)]
    pub queued: Vec<usize>,
    /// Number of teams in the full cluster
    #[arg(long, default_value_t = 200, value_parser = positive(), requires = "queued")]
    #[arg(conflicts_with_all = OTHER_SCALE_MODES)]
    pub teams: usize,
    /// Number of services in the full cluster, each with two instances and a route
    #[arg(long, default_value_t = 1000, requires = "queued")]
    #[arg(conflicts_with_all = OTHER_SCALE_MODES)]
    pub services: usize,
    /// Number of finished jobs in the full cluster
    #[arg(
        long,
        default_value_t = 20_000,
        value_name = "JOBS",
        requires = "queued"
    )]
    #[arg(conflicts_with_all = OTHER_SCALE_MODES)]
    pub history: usize,
    /// Number of open consoles in the empty and the full cluster
    #[arg(long, default_value_t = 10, requires = "queued")]
    #[arg(conflicts_with_all = OTHER_SCALE_MODES)]
    pub consoles: usize,
    /// Another caprock binary, such as an earlier release, whose masters are measured in turn
    #[arg(long, value_name = "FILE")]
    pub baseline: Option<PathBuf>,
    /// Write the results as JSON to this file
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write a plot to this file
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
}

impl ScaleFlags {
    /// Returns the options shared by runs of all sizes. The launch rate is low enough that the
    /// cluster is nearly idle.
    pub fn to_options(&self, base: Options) -> Options {
        Options {
            agents_per_connection: self.agents_per_connection,
            kills: self.kills,
            faults: vec![Fault::Kill],
            launches_per_second: 1.0,
            rests: true,
            ..base
        }
    }
}

#[derive(Debug, Args)]
pub struct FailoverFlags {
    #[command(flatten)]
    pub cluster: ClusterFlags,
    /// Number of simulated agents, each with 8 CPUs and a session to every master
    #[arg(long, default_value_t = 50)]
    pub agents: usize,
    /// Number of agents that share one connection; raise it if the open file limit is too low
    #[arg(long, default_value_t = 1, value_name = "NUMBER")]
    pub agents_per_connection: usize,
    /// Number of long-running tasks
    #[arg(long, default_value_t = 500)]
    pub tasks: usize,
    /// Number of frameworks, each in its own role
    #[arg(long, default_value_t = 4)]
    pub frameworks: usize,
    /// Number of gateways to spread the frameworks over
    #[arg(long, default_value_t = 2)]
    pub gateways: usize,
    /// Number of faults to inject
    #[arg(long, default_value_t = 10)]
    pub kills: usize,
    /// Faults to apply to the leader in rotation: kill (SIGKILL), pause (SIGSTOP), isolate
    /// (partition it from the other members, but not from agents and gateways), stop (SIGTERM)
    #[arg(long, default_value = "kill,pause,isolate", value_delimiter = ',')]
    pub faults: Vec<Fault>,
    /// Number of additional short tasks to launch per second
    #[arg(long, default_value_t = 20.0)]
    pub launches: f64,
    /// Minimum time that a leader stays paused or isolated
    #[arg(long, default_value = "3secs", value_parser = duration, value_name = "DURATION")]
    pub away: Duration,
    /// Delay between a recovery and the next fault
    #[arg(long, default_value = "1secs", value_parser = duration, value_name = "DURATION")]
    pub settle: Duration,
    /// Write the report as JSON to this file
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write a plot to this file
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
    /// Write the verdict with the plot to this HTML file
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

impl FailoverFlags {
    /// Returns the options of the run.
    pub fn to_options(&self, base: Options) -> Options {
        Options {
            agents: self.agents,
            tasks: self.tasks,
            frameworks: self.frameworks,
            gateways: self.gateways,
            agents_per_connection: self.agents_per_connection,
            kills: self.kills,
            faults: self.faults.clone(),
            launches_per_second: self.launches,
            away: self.away,
            settle: self.settle,
            ..self.cluster.to_options(base)
        }
    }
}

fn positive() -> RangedU64ValueParser<usize> {
    (1..).into()
}

fn without_certificates(text: &str) -> anyhow::Result<Mode> {
    match text {
        "off" => Ok(Mode::Off),
        "allow" => Ok(Mode::Allow),
        _ => anyhow::bail!("this benchmark uses no certificates: expected off or allow"),
    }
}
