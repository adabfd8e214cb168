//! `caprock-chaos`: injects faults into a cluster of real processes, and checks what its clients
//! saw.
//!
//! ```text
//!   schedulers, operators, pymesos ──► gateways ──► proxies ──► masters ◄── proxies ◄── agents
//!        │ every call and event                       ▲            ▲                     ▲
//!        ▼                                            └─ nemeses ──┴─────────────────────┘
//!   history.jsonl ──► checkers, one per promise ──► verdict ──► report.json, report.html
//! ```
//!
//! Reading order: [`settings`], [`history`], [`net`], [`nodes`], [`disk`], [`security`], [`world`];
//! [`work`] (what clients do); [`nemesis`] (what goes wrong) and [`upgrade`]; [`wide_area`];
//! [`run`]; [`check`]; [`report`]. The profile in [`operator`] has its own cluster and checkers.

mod check;
mod clock;
mod disk;
mod executor;
mod history;
mod http;
mod nemesis;
mod net;
mod nodes;
mod operator;
mod report;
mod run;
mod security;
mod settings;
mod time_shift;
mod upgrade;
mod wide_area;
mod work;
mod world;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use caprock_process::durations::{duration_or_minutes, duration_or_seconds};
use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::nemesis::Kind;
use crate::settings::{Profile, Settings, TlsMode};

/// Inject faults into a local cluster of real processes and check what its clients saw
///
/// A run starts masters, agents, gateways and schedulers, injects faults under load, waits until
/// the cluster is idle, and writes a history of every call and event. Checkers then verify the
/// history, and the report plots faults against latency. Exits with status 1 if a property was
/// violated.
///
///   caprock-chaos run --minutes 5 --dir /tmp/chaos
///   caprock-chaos run --minutes 1 --nemesis kill-leader,pause --seed 7 --dir /tmp/chaos7
///   caprock-chaos run --minutes 20 --profile wide-area --dir /tmp/chaos-wan
///   caprock-chaos run --minutes 20 --profile operator --dir /tmp/chaos-operator
///   caprock-chaos check /tmp/chaos
///   caprock-chaos report /tmp/chaos       (then open /tmp/chaos/report.html)
///
/// As root, each master gets its own file system, so that disks can be made full or slow. Clock
/// jumps need libfaketime.
#[derive(Debug, Parser)]
#[command(name = "caprock-chaos", version, verbatim_doc_comment)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run, check and report
    Run(Box<RunFlags>),
    /// Check the history of an earlier run again
    Check {
        /// The run's directory
        dir: PathBuf,
    },
    /// Write report.json and report.html of a run again
    Report {
        /// The run's directory
        dir: PathBuf,
    },
    /// Run the workload's executor (internal)
    #[command(hide = true)]
    Executor {
        #[arg(long)]
        starts: PathBuf,
    },
}

#[derive(Debug, Args)]
struct RunFlags {
    /// How long faults are injected
    #[arg(long, default_value = "5", value_parser = duration_or_minutes)]
    #[arg(value_name = "DURATION")]
    minutes: Duration,
    /// Faults to choose from: all short ones, the long ones, or a list
    #[arg(
        long,
        default_value = "all",
        value_delimiter = ',',
        value_name = "all|long|KIND,..."
    )]
    nemesis: Vec<String>,
    /// Length of a long fault, which always runs to its end; the default outlasts every timeout
    #[arg(long, default_value = "660", value_parser = duration_or_seconds)]
    #[arg(value_name = "DURATION")]
    outage_seconds: Duration,
    /// New or empty directory for the run's history, logs, data and report
    #[arg(long)]
    dir: PathBuf,
    /// Seed for the order of faults and launches; by default a random one, which is printed
    #[arg(long)]
    seed: Option<u64>,
    /// Layout of the cluster, and what happens to it
    #[arg(long, value_enum, default_value_t = Profile::Local)]
    #[arg(conflicts_with_all = ["masters", "netns", "upgrade_to"])]
    profile: Profile,
    /// Size of the state in the wide-area profile
    #[arg(long, default_value = "100", value_parser = state_size, value_name = "SIZE")]
    state_megabytes: u64,
    /// Number of masters: three or five
    #[arg(long, default_value_t = 3)]
    masters: usize,
    #[arg(long, default_value_t = 3)]
    agents: usize,
    /// Launches per second of each of the five schedulers
    #[arg(long, default_value_t = 4.0)]
    rate: f64,
    /// Number of weight and quota reads and writes per second
    #[arg(long, default_value_t = 20.0)]
    register_rate: f64,
    /// TLS mode of masters, agents and gateways
    #[arg(long, value_enum, default_value_t = TlsMode::Allow, conflicts_with = "upgrade_to")]
    tls: TlsMode,
    /// Add batch jobs, services, gangs, evictions, workspaces and results to the workload
    #[arg(long)]
    jobs: bool,
    /// Binary under test; by default the `caprock` next to this one
    #[arg(long, env = "CAPROCK")]
    caprock: Option<PathBuf>,
    /// Upgrade all processes to this binary instead of injecting faults. The masters then return to
    /// the old binary, and are upgraded again
    #[arg(long, value_name = "PROGRAM", conflicts_with_all = ["minutes", "nemesis"])]
    #[arg(requires = "old_manual")]
    upgrade_to: Option<PathBuf>,
    /// Directory with the old binary's manual and examples. Its job files, and commands of both
    /// CLIs, must give the same results as before the upgrade
    #[arg(long, value_name = "DIR", requires = "upgrade_to")]
    old_manual: Option<PathBuf>,
    /// Pin this log revision during the first upgrade
    #[arg(long, value_name = "REVISION", requires = "upgrade_to")]
    pin_revision: Option<u32>,
    /// Python interpreter with pymesos, for a third-party scheduler (not with --tls require)
    #[arg(long, env = "CAPROCK_TEST_PYTHON")]
    python: Option<PathBuf>,
    /// Do not give masters their own file systems, even as root
    #[arg(long)]
    shared_disk: bool,
    /// Partition with network namespaces and nftables instead of proxies (root only)
    #[arg(long)]
    netns: bool,
    /// Maximum seconds without an acknowledged write during a fault that leaves a majority
    #[arg(long, default_value = "5", value_parser = duration_or_seconds)]
    #[arg(value_name = "DURATION")]
    stall_limit: Duration,
    /// Additional flag for each master, such as --master-flag=--election-timeout-max=500ms
    #[arg(long, allow_hyphen_values = true)]
    master_flag: Vec<String>,
}

fn state_size(text: &str) -> Result<u64> {
    let megabytes = caprock_model::units::parse_whole_megabytes(text)?;
    anyhow::ensure!(megabytes <= 500, "the state can have at most 500MB");
    Ok(megabytes.into())
}

impl RunFlags {
    fn settings(self) -> Result<Settings> {
        let all = self.nemesis.iter().any(|name| name == "all");
        let is_operator = self.profile == Profile::Operator;
        anyhow::ensure!(
            all || !is_operator,
            "the operator profile injects no faults: omit --nemesis"
        );
        let nemeses = if self.upgrade_to.is_some() || is_operator {
            Vec::new()
        } else if all && self.profile == Profile::WideArea {
            wide_area::NEMESES.to_vec()
        } else if all {
            let kinds = Kind::value_variants().iter().copied();
            kinds
                .filter(|kind| *kind != Kind::ZoneLoss && !Kind::LONG.contains(kind))
                .collect()
        } else if self.nemesis == ["long"] {
            Kind::LONG.to_vec()
        } else {
            let of = |name: &String| {
                Kind::from_str(name, true).map_err(|_| {
                    let known: Vec<String> =
                        Kind::value_variants().iter().map(|k| k.name()).collect();
                    anyhow::anyhow!("unknown nemesis {name}; available: {}", known.join(", "))
                })
            };
            self.nemesis.iter().map(of).collect::<Result<_>>()?
        };
        let caprock = match self.caprock {
            Some(path) => path,
            None => std::env::current_exe()?.with_file_name("caprock"),
        };
        for program in [Some(&caprock), self.upgrade_to.as_ref()]
            .into_iter()
            .flatten()
        {
            anyhow::ensure!(
                program.exists(),
                "{} does not exist: build it, or name it with --caprock or --upgrade-to",
                program.display()
            );
        }
        let upgrade_to = self.upgrade_to.map(|program| program.canonicalize());
        let (caprock, upgrade_to) = (caprock.canonicalize()?, upgrade_to.transpose()?);
        std::fs::create_dir_all(&self.dir)?;
        Ok(Settings {
            dir: self.dir.canonicalize()?,
            seed: self.seed.unwrap_or_else(rand::random),
            seconds: self.minutes.as_secs(),
            profile: self.profile,
            state_megabytes: self.state_megabytes,
            masters: match self.profile {
                Profile::Local | Profile::Operator => self.masters,
                Profile::WideArea => wide_area::MASTERS,
            },
            agents: self.agents,
            rate: self.rate,
            register_rate: self.register_rate,
            nemeses,
            outage_seconds: self.outage_seconds.as_secs(),
            tls: self.tls,
            jobs: self.jobs,
            caprock,
            upgrade_to,
            pin_revision: self.pin_revision,
            old_manual: self.old_manual,
            // pymesos does not support TLS.
            python: self.python.filter(|_| self.tls != TlsMode::Require),
            own_disks: !self.shared_disk,
            netns: self.netns,
            stall_limit: self.stall_limit.as_secs_f64(),
            master_flags: self.master_flag,
        })
    }
}

fn main() -> Result<ExitCode> {
    let cli = Cli::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    match cli.command {
        Command::Run(flags) => {
            let settings = flags.settings()?;
            let dir = settings.dir.clone();
            eprintln!("seed {}, directory {}", settings.seed, dir.display());
            runtime.block_on(run::run(settings))?;
            judge(&dir)
        }
        Command::Check { dir } => {
            let verdict = check::check(&history::read(&dir)?);
            print!("{verdict}");
            Ok(exit_code(&verdict))
        }
        Command::Report { dir } => judge(&dir),
        Command::Executor { starts } => {
            runtime.block_on(executor::run(&starts))?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn judge(dir: &std::path::Path) -> Result<ExitCode> {
    let records = history::read(dir)?;
    let verdict = check::check(&records);
    let events = operator::check::events(&records);
    if events.is_empty() {
        let report = report::Report::of(&records, &verdict);
        report.write(dir)?;
        print!("{report}{verdict}");
    } else {
        print!("{}{verdict}", operator::check::counts(&events));
    }
    Ok(exit_code(&verdict))
}

fn exit_code(verdict: &check::Verdict) -> ExitCode {
    if verdict.is_clean() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
