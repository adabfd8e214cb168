//! Starts test containers as an agent on this machine would.

use std::path::Path;

use anyhow::Context;
use caprock_agent::{AgentConfig, LaunchCheck};

use super::{Check, Health};
use crate::block_on;

pub(super) fn check(work_dir: &Path, agent: anyhow::Result<AgentConfig>) -> Vec<Check> {
    match agent.and_then(|agent| launch(work_dir, agent)) {
        Ok(results) => results.into_iter().flat_map(describe).collect(),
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

fn launch(work_dir: &Path, agent: AgentConfig) -> anyhow::Result<Vec<LaunchCheck>> {
    // The file system matters only for images, and only root can run those.
    let parent = match rustix::process::geteuid().is_root() {
        true => std::path::absolute(work_dir)?,
        false => std::env::temp_dir(),
    };
    let parent = parent.ancestors().find(|it| it.exists()).unwrap_or(&parent);
    let scratch = tempfile::TempDir::with_prefix_in("caprock-doctor-", parent)
        .context("cannot create a work directory")?;
    let checks = caprock_agent::node::check_launches(agent, scratch.path().canonicalize()?);
    block_on(checks)?
}

fn describe(result: LaunchCheck) -> Vec<Check> {
    let (status, detail) = match result.failure {
        None => (Health::Ok, format!("{} can start", result.subject)),
        Some(cause) if result.is_essential => (Health::Critical, cause),
        Some(cause) => (Health::Warning, cause),
    };
    let advice = format!("{} cannot start: {}", result.subject, result.remedy);
    let launch = Check::new(&result.name, status, detail, &advice);
    let firewall = result.firewall.map(|tested| match tested {
        Ok(None) => Check::new("firewall", Health::Ok, "lets the bridge through".into(), ""),
        Ok(Some(found)) if found.is_only_outbound => {
            Check::note("firewall", found.cause, &found.remedy)
        }
        Ok(Some(found)) => Check::new("firewall", Health::Warning, found.cause, &found.remedy),
        // Rules that cannot be copied may well be correct.
        Err(cause) => Check::note(
            "firewall",
            format!("not tested: {cause}"),
            "try a published port from another machine, because nftables rules may block it",
        ),
    });
    [launch].into_iter().chain(firewall).collect()
}
