//! The options of a run.

use std::path::PathBuf;
use std::time::Duration;

use caprock_tls::Mode;
use serde::Serialize;

use crate::Fault;

/// The cluster's size, its load and the faults to inject.
#[derive(Debug, Clone, Serialize)]
pub struct Options {
    /// The program that masters and gateways are started from.
    #[serde(skip)]
    pub program: PathBuf,
    /// The command line with which the running binary becomes the executor of real agents.
    #[serde(skip)]
    pub executor: &'static [&'static str],
    pub masters: usize,
    /// The number of agents.
    pub agents: usize,
    /// The number of agents that share a connection to each master. Real agents have their own.
    pub agents_per_connection: usize,
    /// The total number of long-running tasks of all frameworks.
    pub tasks: usize,
    pub frameworks: usize,
    /// Gateway processes that the frameworks share.
    pub gateways: usize,
    /// Whether the frameworks connect to the first master, which is then kept a follower.
    #[serde(skip)]
    pub behind_follower: bool,
    /// The number of faults to inject.
    pub kills: usize,
    /// The kinds of fault, used in rotation.
    pub faults: Vec<Fault>,
    /// The total number of short tasks that all frameworks launch per second.
    pub launches_per_second: f64,
    /// Whether frameworks decline unneeded offers with long filters instead of short ones.
    pub rests: bool,
    /// How long a short task runs.
    #[serde(rename = "load_task_ms", serialize_with = "as_ms")]
    pub load_task: Duration,
    /// How long a leader stays paused or isolated.
    #[serde(rename = "away_ms", serialize_with = "as_ms")]
    pub away: Duration,
    /// The delay between a recovery and the next fault.
    #[serde(rename = "settle_ms", serialize_with = "as_ms")]
    pub settle: Duration,
    /// The timeout after which a round is counted as incomplete.
    #[serde(rename = "patience_ms", serialize_with = "as_ms")]
    pub timeout: Duration,
    /// The TLS mode between masters, gateways and agents.
    #[serde(serialize_with = "as_text")]
    pub tls: Mode,
    /// More flags for the masters.
    pub master_flags: Vec<String>,
    /// The directory for logs and data. If unset, a temporary directory is used and removed.
    #[serde(skip)]
    pub dir: Option<PathBuf>,
    /// The callback for progress messages.
    #[serde(skip)]
    pub progress: fn(&str),
}

fn as_ms<S: serde::Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

fn as_text<S: serde::Serializer>(mode: &Mode, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(mode)
}

impl Options {
    /// Creates the options of a small run of this binary.
    pub fn new(program: PathBuf) -> Self {
        Self {
            program,
            executor: &["caprock", "bench", "executor"],
            masters: 3,
            agents: 50,
            rests: false,
            agents_per_connection: 1,
            tasks: 500,
            frameworks: 4,
            gateways: 2,
            behind_follower: false,
            kills: 10,
            faults: vec![Fault::Kill, Fault::Pause, Fault::Isolate],
            launches_per_second: 20.0,
            load_task: Duration::from_secs(3),
            away: Duration::from_secs(3),
            settle: Duration::from_secs(1),
            timeout: Duration::from_secs(60),
            tls: Mode::Allow,
            master_flags: Vec::new(),
            dir: None,
            progress: |_| {},
        }
    }

    /// Returns these options with another number of masters and agents.
    #[must_use]
    pub fn sized(&self, masters: usize, agents: usize) -> Self {
        Self {
            masters,
            agents,
            ..self.clone()
        }
    }

    /// Validates the options.
    ///
    /// # Errors
    /// Returns an error that names the invalid option.
    pub fn validate(&self) -> anyhow::Result<()> {
        anyhow::ensure!(self.masters >= 3, "at least three masters are needed");
        anyhow::ensure!(self.agents > 0, "at least one agent is needed");
        anyhow::ensure!(
            (1..=100).contains(&self.agents_per_connection),
            "--agents-per-connection must be between 1 and 100"
        );
        anyhow::ensure!(self.frameworks > 0, "at least one framework is needed");
        anyhow::ensure!(self.gateways > 0, "at least one gateway is needed");
        anyhow::ensure!(
            self.tls != Mode::Require || self.agents_per_connection == 1,
            "--tls require needs --agents-per-connection 1, because each agent has a certificate"
        );
        anyhow::ensure!(
            !self.faults.is_empty(),
            "at least one kind of fault is needed"
        );
        let most = self.agents * crate::agent::TASKS_MAX;
        anyhow::ensure!(
            self.tasks >= self.frameworks && self.tasks <= most,
            "{} tasks do not fit: each framework needs one, and {} agents hold {most}",
            self.tasks,
            self.agents
        );
        anyhow::ensure!(
            self.launches_per_second > 0.0 && self.launches_per_second.is_finite(),
            "the launch rate must be greater than 0: it is used to detect when launches succeed \
             again"
        );
        Ok(())
    }
}
