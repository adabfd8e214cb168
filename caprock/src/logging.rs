//! Where the log lines go, and how many there are.

use std::io::IsTerminal;

use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, fmt};

/// Logs to stderr. `CAPROCK_LOG` takes filters such as `debug` or `caprock_master=trace`.
pub fn start(filter: &str) -> anyhow::Result<()> {
    let filter = EnvFilter::try_new(filter)
        .map_err(|e| anyhow::anyhow!("--log '{filter}' is not a filter: {e}"))?;
    let stderr = fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .with_target(false);
    // Whoever calls READ_LOG is not at that terminal.
    let kept = fmt::layer()
        .with_writer(|| caprock_http::own_log::Writer)
        .with_ansi(false)
        .with_target(false);
    tracing_subscriber::registry()
        .with(filter)
        .with(kept)
        .with(stderr)
        .init();
    Ok(())
}
