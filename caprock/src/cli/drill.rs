//! The flags of `caprock cluster drill` and `caprock dev --chaos`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, value_parser};

use super::{QueryFlags, duration};
use crate::output::Format;

const MAX_GAP: &str = "10secs";

#[derive(Debug, Args)]
pub struct DrillFlags {
    /// Shell command that breaks the master in $MASTER_HOST, $MASTER_ADDRESS and $MASTER_ID
    #[arg(long = "break", value_name = "COMMAND", requires = "repair")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub fail: Option<String>,
    /// Shell command that repairs that master; it also runs after a violation or Ctrl-C
    #[arg(long, value_name = "COMMAND", requires = "fail")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub repair: Option<String>,
    /// Keep each master broken for this time, so that timeouts expire [default: until the probes
    /// and frameworks have resumed]
    #[arg(long, value_name = "DURATION", requires = "fail", value_parser = duration)]
    pub fault_duration: Option<Duration>,
    /// Break the followers instead of the leader
    #[arg(long, requires = "fail")]
    pub followers: bool,
    /// Cause no faults, and judge the failovers that happen within this time or until Ctrl-C
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    #[arg(conflicts_with_all = ["fail", "repair", "rounds", "deadline"])]
    #[arg(conflicts_with_all = ["fault_duration", "followers"])]
    pub observe: Option<Duration>,
    /// Number of faults [default: one for each master, or for each follower]
    #[arg(long, value_parser = value_parser!(u16).range(1..))]
    pub rounds: Option<u16>,
    /// Fail if a probe has no success, or a framework is disconnected, for longer than this
    #[arg(long, value_name = "DURATION", default_value = MAX_GAP, value_parser = duration)]
    pub max_gap: Duration,
    /// Maximum time for each command, for its effect, and for the return to full health
    #[arg(long, value_name = "DURATION", default_value = "5mins", value_parser = duration)]
    pub deadline: Duration,
    /// Shell command or http(s) URL to run continuously as one more probe
    #[arg(long, value_name = "COMMAND|URL", value_parser = NonEmptyStringValueParser::new())]
    pub probe: Option<String>,
    /// Continue after a violation, as long as all masters and agents return
    #[arg(long)]
    pub keep_going: bool,
    /// User that runs the probes' jobs [default: the team's first user, or you]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Write the report with its timeline to this HTML file
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Write the report to this file as JUnit XML
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// Start without asking for confirmation
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Testing a framework")]
pub struct ChaosFlags {
    /// Kill, freeze and restart the masters once a framework has subscribed, and judge how it copes
    #[arg(long)]
    pub chaos: bool,
    /// Seed for the order of the faults and the pauses between them [default: random]
    #[arg(long, requires = "chaos")]
    pub seed: Option<u64>,
    /// Number of faults, after which the command is stopped [default: until it exits, or Ctrl-C]
    #[arg(long, requires = "chaos", value_parser = value_parser!(u16).range(1..))]
    pub rounds: Option<u16>,
    /// Fail if a probe has no success, or a framework is disconnected, for longer than this
    #[arg(long, value_name = "DURATION", default_value = MAX_GAP, value_parser = duration)]
    #[arg(requires = "chaos")]
    pub max_gap: Duration,
    /// Write the report with its timeline to this HTML file
    #[arg(long, value_name = "FILE", requires = "chaos")]
    pub html: Option<PathBuf>,
    /// Write the report to this file as JUnit XML
    #[arg(long, value_name = "FILE", requires = "chaos")]
    pub junit: Option<PathBuf>,
    /// Format of the report
    #[arg(short, long, value_enum, default_value_t, requires = "chaos")]
    pub output: Format,
    /// Command that runs the framework; it finds the masters in $CAPROCK_MASTERS
    #[arg(last = true, requires = "chaos")]
    pub command: Vec<OsString>,
}
