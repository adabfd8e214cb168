//! Flags of the diagnostic commands: `events`, `debug` and `doctor`.

use std::path::PathBuf;
use std::time::Duration;

use caprock_master::events;
use caprock_master_api::responses::events::Severity;
use clap::builder::PossibleValuesParser;
use clap::{Args, ValueEnum};

use super::{QueryFlags, duration};

#[derive(Debug, Args)]
pub struct EventsFlags {
    /// Show all events of this period, such as 12h [default: the last 100 events]
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub since: Option<Duration>,
    /// Omit events that are newer than this, such as 8h
    #[arg(long, value_parser = duration, value_name = "DURATION", conflicts_with = "follow")]
    pub until: Option<Duration>,
    /// Show all events after this log index, to continue where an earlier command stopped
    #[arg(long, value_name = "INDEX")]
    pub after: Option<u64>,
    /// Show only these kinds, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(events::kinds()))]
    pub kind: Vec<String>,
    /// Show only events of at least this severity
    #[arg(long, value_enum)]
    pub severity: Option<Severity>,
    /// Show only events about this agent, by host name, id or id prefix
    #[arg(long)]
    pub agent: Option<String>,
    /// Show only events about this framework, by name, id or id prefix
    #[arg(long)]
    pub framework: Option<String>,
    /// Show only events about this task, by name or id
    #[arg(long)]
    pub task: Option<String>,
    /// Show only events about this job or service, by name or id
    #[arg(long)]
    pub job: Option<String>,
    /// Show only events that contain this text, ignoring case
    #[arg(long, value_name = "TEXT")]
    pub search: Option<String>,
    /// Keep printing new events, also across elections. With -o json, one object per line
    #[arg(short, long)]
    pub follow: bool,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Args)]
pub struct DebugFlags {
    /// File to create [default: caprock-debug-TIME.tar.gz]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Purpose {
    Master,
    Agent,
}

/// The directory in which the packaged services keep their data.
pub const STATE_DIR: &str = "/var/lib/caprock";

#[derive(Debug, Args)]
pub struct DoctorFlags {
    /// Type of process to check this machine for [default: both]
    #[arg(value_enum)]
    pub purpose: Option<Purpose>,
    /// Data directory of the master or work directory of the agent; it need not exist yet
    #[arg(long, default_value = STATE_DIR, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Skip the checks that contact masters
    #[arg(long)]
    pub offline: bool,
    #[command(flatten)]
    pub query: QueryFlags,
}
