//! `caprock master`: runs a master.

use std::process::ExitCode;

use crate::cli::MasterFlags;
use crate::stop::stop_signal;

/// Serves until SIGTERM or Ctrl-C. A leader transfers leadership before it exits.
pub fn run(flags: &MasterFlags) -> anyhow::Result<ExitCode> {
    let config = flags.to_config()?;
    crate::logging::start(&flags.log)?;
    let runtime = caprock_process::threads::runtime()?;
    runtime.block_on(async { caprock_master::run(config, stop_signal()?).await })?;
    Ok(ExitCode::SUCCESS)
}
