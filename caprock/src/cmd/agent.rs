//! `caprock agent`: runs an agent.

use std::process::ExitCode;

use caprock_agent::Signals;

use super::resource_names::{meant_by, names_in};
use crate::cli::{AgentFlags, AgentVerb, Kind};
use crate::memory::release_after_start;
use crate::permanent::classify;

pub fn run(flags: &AgentFlags) -> anyhow::Result<ExitCode> {
    match &flags.command {
        Some(AgentVerb::List(query)) => super::agents::run(query),
        Some(AgentVerb::Disk { agent, query }) => super::agent_disk::run(agent.as_deref(), query),
        Some(AgentVerb::Manage(command)) => super::manage_agent::run(command),
        Some(AgentVerb::Explain(flags)) => super::explain::run(Kind::Agent, flags),
        None if flags.stop_tasks => stop_tasks(flags),
        None => serve(flags),
    }
}

fn stop_tasks(flags: &AgentFlags) -> anyhow::Result<ExitCode> {
    crate::logging::start(&flags.log)?;
    caprock_agent::node::stop_tasks(&flags.to_config())?;
    Ok(ExitCode::SUCCESS)
}

/// Serves until SIGTERM or Ctrl-C, which leave the tasks running, or SIGUSR1, which kills them.
fn serve(flags: &AgentFlags) -> anyhow::Result<ExitCode> {
    let config = flags.to_config();
    crate::logging::start(&flags.log)?;
    for name in names_in(config.resources.as_deref().unwrap_or_default()) {
        if let Some(meant) = meant_by(name) {
            caprock_process::log_queue::print(&format!(
                "warning: --resources: '{name}' is a custom resource: did you mean '{meant}'?"
            ));
        }
    }
    let runtime = caprock_process::threads::runtime()?;
    let agent = Box::pin(async {
        let signals = Signals::listen()?;
        crate::systemd::report_start();
        caprock_agent::run(config, signals).await
    });
    runtime
        .block_on(release_after_start(agent))
        .map_err(classify)?;
    Ok(ExitCode::SUCCESS)
}
