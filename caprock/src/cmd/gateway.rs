//! `caprock gateway`: runs a gateway.

use std::process::ExitCode;

use crate::cli::GatewayFlags;
use crate::stop::server_stop_signal;

/// Serves until SIGTERM or Ctrl-C.
pub fn run(flags: &GatewayFlags) -> anyhow::Result<ExitCode> {
    crate::logging::start(&flags.log)?;
    let runtime = caprock_process::threads::runtime()?;
    let on_reload = || tracing::info!("received SIGHUP; a gateway has no files to reload");
    let stop = || server_stop_signal(on_reload);
    runtime.block_on(async { caprock_gateway::run(flags.to_config(), stop()?).await })?;
    Ok(ExitCode::SUCCESS)
}
