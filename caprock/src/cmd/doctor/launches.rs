//! Starts test containers as an agent on this machine would.

use std::ffi::OsString;
use std::path::Path;

use anyhow::{Context, bail};
use caprock_agent::{AgentConfig, LaunchCheck};

use super::{Check, Health};
use crate::block_on;
use crate::cli::Command;
use crate::config_file::{Failure, parse_with_file};

/// The file that the packaged service reads.
const CONFIG: &str = "/etc/caprock/agent.toml";

pub(super) fn check(work_dir: &Path) -> Vec<Check> {
    match launch(work_dir) {
        Ok(results) => results.into_iter().map(describe).collect(),
        Err(error) => {
            let advice = "correct the agent's settings, and run this as the user of the service";
            vec![Check::new(
                "launches",
                Health::Unknown,
                format!("{error:#}"),
                advice,
            )]
        }
    }
}

fn launch(work_dir: &Path) -> anyhow::Result<Vec<LaunchCheck>> {
    // The file system matters only for images, and only root can run those.
    let parent = match rustix::process::geteuid().is_root() {
        true => std::path::absolute(work_dir)?,
        false => std::env::temp_dir(),
    };
    let parent = parent.ancestors().find(|it| it.exists()).unwrap_or(&parent);
    let scratch = tempfile::TempDir::with_prefix_in("caprock-doctor-", parent)
        .context("cannot create a work directory")?;
    let checks = caprock_agent::node::check_launches(settings()?, scratch.path().canonicalize()?);
    block_on(checks)?
}

/// Reads the environment and the configuration file as `caprock agent` does.
fn settings() -> anyhow::Result<AgentConfig> {
    let mut arguments = vec!["caprock", "agent"];
    let is_service = rustix::process::geteuid().is_root() && Path::new(CONFIG).exists();
    if is_service && std::env::var_os("CAPROCK_CONFIG").is_none() {
        arguments.extend(["--config", CONFIG]);
    }
    let parse = |more: &[&str]| parse_with_file(arguments.iter().chain(more).map(OsString::from));
    // The packaged file names no masters until the machine is set up. None is contacted.
    let parsed = parse(&[]).or_else(|_| parse(&["--masters=localhost:5050"]));
    match parsed.map(|cli| cli.command) {
        Ok(Command::Agent(flags)) => Ok(flags.to_config()),
        Ok(_) => bail!("cannot read the settings of the agent"),
        Err(Failure::File(error)) => Err(error),
        Err(Failure::Usage(error)) => {
            bail!("{}", error.to_string().lines().next().unwrap_or_default())
        }
    }
}

fn describe(result: LaunchCheck) -> Check {
    let (status, detail) = match result.failure {
        None => (Health::Ok, format!("{} can start", result.subject)),
        Some(cause) if result.is_essential => (Health::Critical, cause),
        Some(cause) => (Health::Warning, cause),
    };
    let advice = format!("{} cannot start: {}", result.subject, result.remedy);
    Check::new(&result.name, status, detail, &advice)
}
