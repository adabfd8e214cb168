//! `caprock agent`: runs an agent.

use std::process::ExitCode;

use caprock_agent::Signals;

use crate::cli::AgentFlags;

/// Serves until SIGTERM or Ctrl-C, which leave the tasks running, or SIGUSR1, which kills them.
pub fn run(flags: &AgentFlags) -> anyhow::Result<ExitCode> {
    if let Some(command) = &flags.command {
        return super::manage_agent::run(command);
    }
    let config = flags.to_config();
    crate::logging::start(&flags.log)?;
    let runtime = caprock_process::threads::runtime()?;
    runtime.block_on(async { caprock_agent::run(config, Signals::listen()?).await })?;
    Ok(ExitCode::SUCCESS)
}
