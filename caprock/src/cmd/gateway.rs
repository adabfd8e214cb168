//! `caprock gateway`: runs a gateway.

use std::process::ExitCode;

use crate::cli::GatewayFlags;
use crate::memory::release_after_start;
use crate::permanent::classify;
use crate::stop::server_stop_signal;

/// Serves until SIGTERM or Ctrl-C.
pub fn run(flags: &GatewayFlags) -> anyhow::Result<ExitCode> {
    crate::logging::start(&flags.log)?;
    let runtime = caprock_process::threads::runtime()?;
    let on_reload = || tracing::info!("received SIGHUP; a gateway has no files to reload");
    let stop = || server_stop_signal(on_reload);
    let gateway = Box::pin(async { caprock_gateway::run(flags.to_config(), stop()?).await });
    runtime
        .block_on(release_after_start(gateway))
        .map_err(classify)?;
    Ok(ExitCode::SUCCESS)
}
