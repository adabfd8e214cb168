//! Log output of masters, agents and gateways.

use std::io::IsTerminal;

use caprock_process::log_fields::OneLine;
use clap::{Args, ValueEnum};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, fmt};

/// The default filter. The Raft library logs every failed call to a member that is down.
const DEFAULT_FILTER: &str = "info,openraft=error";

#[derive(Debug, Args)]
pub struct LogFlags {
    /// Log level or filter, such as debug or info,caprock_master=trace
    #[arg(long, default_value = DEFAULT_FILTER, value_name = "FILTER")]
    log: String,
    /// Format of the log on stderr
    #[arg(long, default_value = "text", value_name = "FORMAT")]
    log_format: Format,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    /// One line of text per event
    Text,
    /// One JSON object per line, with timestamp, level, message and the fields of the event
    Json,
}

/// Starts logging to stderr and to the buffer that READ_LOG serves.
pub fn start(flags: &LogFlags) -> anyhow::Result<()> {
    let filter = EnvFilter::try_new(&flags.log)
        .map_err(|error| anyhow::anyhow!("invalid --log filter '{}': {error}", flags.log))?;
    let stderr = fmt::layer().with_writer(std::io::stderr).with_target(false);
    let stderr = match flags.log_format {
        Format::Text => {
            let is_terminal = std::io::stderr().is_terminal();
            stderr.with_ansi(is_terminal).fmt_fields(OneLine).boxed()
        }
        Format::Json => stderr.json().flatten_event(true).boxed(),
    };
    // The copy for READ_LOG has no colours, because its readers are not at this terminal.
    let kept = fmt::layer()
        .fmt_fields(OneLine)
        .with_writer(|| caprock_process::log_tail::Writer)
        .with_ansi(false)
        .with_target(false);
    tracing_subscriber::registry()
        .with(filter)
        .with(kept)
        .with(stderr)
        .init();
    Ok(())
}
