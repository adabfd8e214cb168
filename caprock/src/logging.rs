//! Log output of masters, agents and gateways.

use std::io::IsTerminal;

use anyhow::Context;
use caprock_process::log_fields::OneLine;
use caprock_process::log_queue;
use clap::{Args, ValueEnum};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, fmt};

/// The default filter. The Raft library logs every failed call to a member that is down.
const DEFAULT_FILTER: &str = "info,openraft=error";
/// The crates of the master, each without the prefix `caprock_master_`.
const MASTER_CRATES: [&str; 10] = [
    "access",
    "backups",
    "driver",
    "joining",
    "keys",
    "mesos_api",
    "monitoring",
    "own_api",
    "state",
    "store",
];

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

/// Applies a directive such as `caprock_master::jobs=debug` to that module in every crate of the
/// master, so that a filter does not depend on how the code is divided.
fn in_all_master_crates(filter: &str) -> String {
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        directives.push(directive.to_owned());
        if let Some(rest) = directive.trim().strip_prefix("caprock_master::") {
            directives.extend(MASTER_CRATES.map(|name| format!("caprock_master_{name}::{rest}")));
            // The name may also be that of a whole crate, such as `driver`.
            directives.push(format!("caprock_master_{rest}"));
        }
    }
    directives.join(",")
}

/// Starts logging to stderr and to the buffer that READ_LOG serves.
pub fn start(flags: &LogFlags) -> anyhow::Result<()> {
    let filter = EnvFilter::try_new(in_all_master_crates(&flags.log))
        .map_err(|error| anyhow::anyhow!("invalid --log filter '{}': {error}", flags.log))
        .map_err(crate::permanent::Permanent)?;
    log_queue::start().context("cannot start the thread that writes the log")?;
    let stderr = fmt::layer()
        .with_writer(|| log_queue::Writer)
        .with_target(false);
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
    caprock_process::doubtful_files::log_all();
    Ok(())
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn filter_can_name_a_crate_of_the_master_like_a_module() {
        let filter = in_all_master_crates("info,caprock_master::driver=debug");
        let filter: Targets = filter.parse().unwrap();
        assert!(filter.would_enable("caprock_master_driver::proposer", &Level::DEBUG));
        assert!(!filter.would_enable("caprock_master_keys::pki", &Level::DEBUG));
    }

    #[test]
    fn filter_for_a_module_of_the_master_applies_in_each_of_its_crates() {
        let filter = in_all_master_crates("info,caprock_master::jobs=debug");
        let filter: Targets = filter.parse().unwrap();
        let manifest = include_str!("../../Cargo.toml").lines();
        let packages = manifest.filter_map(|it| Some(it.split_once(" = { path")?.0));
        // caprock-master-api is shared with the gateway.
        let packages =
            packages.filter(|it| it.starts_with("caprock-master") && *it != "caprock-master-api");
        let crates = Vec::from_iter(packages.map(|it| it.replace('-', "_")));
        assert_eq!(crates.len(), MASTER_CRATES.len() + 1);
        for name in crates {
            assert!(filter.would_enable(&format!("{name}::jobs"), &Level::DEBUG));
            assert!(!filter.would_enable(&format!("{name}::pki"), &Level::DEBUG));
        }
    }
}
