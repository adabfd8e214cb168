//! `caprock master`: runs a master.

use std::process::ExitCode;

use super::version::{IS_OPTIMIZED, NOT_OPTIMIZED};
use crate::cli::MasterFlags;
use crate::memory::release_after_start;
use crate::permanent::classify;
use crate::stop::server_stop_signal;

/// Serves until SIGTERM or Ctrl-C. A leader transfers leadership before it exits.
pub fn run(flags: &MasterFlags) -> anyhow::Result<ExitCode> {
    let config = flags.to_config()?;
    crate::logging::start(&flags.log)?;
    let runtime = caprock_process::threads::runtime()?;
    // The master reloads its files itself.
    let stop = || server_stop_signal(|| {});
    let master = Box::pin(async { caprock_master::run(config, warn_until(stop()?)).await });
    runtime
        .block_on(release_after_start(master))
        .map_err(classify)?;
    Ok(ExitCode::SUCCESS)
}

/// Warns about an unoptimized binary, and then waits for `stop`. The master first polls this future
/// when it has started, so a failed start still prints only its error.
async fn warn_until(stop: impl Future<Output = ()>) {
    if !IS_OPTIMIZED {
        tracing::warn!("{NOT_OPTIMIZED}");
    }
    stop.await;
}
