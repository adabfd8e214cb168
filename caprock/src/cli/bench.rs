//! Flags of `caprock bench`.

use std::path::PathBuf;
use std::time::Duration;

use caprock_bench::{Fault, Options};
use clap::{Args, Subcommand};

use super::duration;
use crate::output::Format;

#[derive(Debug, Args)]
pub struct BenchFlags {
    #[command(subcommand)]
    pub command: BenchCommand,
}

#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Take the leader from a cluster again and again, and measure what frameworks notice
    ///
    /// Starts three masters and some gateways with default settings and real disks, connects
    /// simulated agents and frameworks to them, and then kills, pauses or isolates whoever
    /// leads. After each fault it measures how long it takes until there is a new leader, an
    /// offer, a launched task that runs, a truthful answer to RECONCILE, and until all agents
    /// are attached; for a kill also the steps before the new leader. Then it looks after every
    /// single task. Exits with 1 if a task was lost or started twice, or a framework's event
    /// stream broke.
    ///
    /// The figures of a large cluster, in less than 10 minutes:
    ///   caprock bench failover --agents 1000 --tasks 10000 --frameworks 20 --kills 100
    #[command(verbatim_doc_comment)]
    Failover(Box<FailoverFlags>),
    /// Measure clusters of several sizes: what grows with the number of agents, and how
    ///
    /// For each size it starts three masters, connects simulated agents to them, lets tasks run
    /// on each, and tells how long the agents take to attach, what memory and CPU the masters
    /// need at rest, and how long a failover takes. 20,000 agents take ten minutes, some 10 GB of
    /// memory and, without --agents-per-connection, 61,000 open files (ulimit -Hn).
    ///
    ///   caprock bench scale --agents 1000,5000,20000 --svg scale.svg
    #[command(verbatim_doc_comment)]
    Scale(ScaleFlags),
}

#[derive(Debug, Args)]
pub struct ScaleFlags {
    /// Numbers of agents, one cluster for each
    #[arg(long, default_value = "100,500,1000", value_delimiter = ',')]
    pub agents: Vec<usize>,
    /// Let so many agents share a connection, if the machine allows too few open files
    #[arg(long, default_value_t = 1, value_name = "NUMBER")]
    pub agents_per_connection: usize,
    /// Tasks that run on each agent all the time
    #[arg(long, default_value_t = 10)]
    pub tasks_per_agent: usize,
    /// How often the leader is killed at each size
    #[arg(long, default_value_t = 3)]
    pub kills: usize,
    /// Write the figures as JSON to this file
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write a plot to this file
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}

impl ScaleFlags {
    /// The options of each run but for its size. A launch now and then is next to rest.
    pub fn to_options(&self, program: PathBuf) -> Options {
        Options {
            agents_per_connection: self.agents_per_connection,
            kills: self.kills,
            faults: vec![Fault::Kill],
            launches_per_second: 1.0,
            rests: true,
            ..Options::new(program)
        }
    }
}

#[derive(Debug, Args)]
pub struct FailoverFlags {
    /// Simulated agents, each with 8 CPUs and a session to every master
    #[arg(long, default_value_t = 50)]
    pub agents: usize,
    /// Let so many agents share a connection, if the machine allows too few open files
    #[arg(long, default_value_t = 1, value_name = "NUMBER")]
    pub agents_per_connection: usize,
    /// Tasks that run all the time
    #[arg(long, default_value_t = 500)]
    pub tasks: usize,
    /// Frameworks, each in a role of its own
    #[arg(long, default_value_t = 4)]
    pub frameworks: usize,
    /// Gateways that the frameworks are spread over
    #[arg(long, default_value_t = 2)]
    pub gateways: usize,
    /// How often the leader is taken away
    #[arg(long, default_value_t = 10)]
    pub kills: usize,
    /// What is done to the leader, in turns: kill (SIGKILL), pause (SIGSTOP), isolate (cut off
    /// from the other members, while agents and gateways still reach it), stop (SIGTERM)
    #[arg(long, default_value = "kill,pause,isolate", value_delimiter = ',')]
    pub faults: Vec<Fault>,
    /// Short tasks launched per second beside the others
    #[arg(long, default_value_t = 20.0)]
    pub launches: f64,
    /// How long a paused or isolated leader is away, at least
    #[arg(long, default_value = "3secs", value_parser = duration, value_name = "DURATION")]
    pub away: Duration,
    /// Time from one recovery to the next fault
    #[arg(long, default_value = "1secs", value_parser = duration, value_name = "DURATION")]
    pub settle: Duration,
    /// Whether masters, gateways and agents speak TLS with each other (allow) or plain text (off)
    #[arg(long, default_value = "allow", value_name = "allow|off")]
    pub tls: caprock_tls::Mode,
    /// A flag for the masters, such as --master-flag=--heartbeat-interval=25ms; may be repeated
    #[arg(long = "master-flag", value_name = "FLAG", allow_hyphen_values = true)]
    pub master_flags: Vec<String>,
    /// Keep data and logs of the cluster here; by default they are removed at the end
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Write the report as JSON to this file
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write a plot to this file
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}

impl FailoverFlags {
    /// The options of the run; masters and gateways are started from this program.
    pub fn to_options(&self, program: PathBuf) -> Options {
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
            tls: self.tls,
            master_flags: self.master_flags.clone(),
            dir: self.data_dir.clone(),
            ..Options::new(program)
        }
    }
}
