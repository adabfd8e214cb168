//! Shows which GPUs an agent on this machine offers, and what keeps it from offering them.

use std::path::Path;

use caprock_agent::AgentConfig;
use caprock_agent::node::{GpuCheck, check_gpus};

use super::{Check, Health};
use crate::block_on;

const NAME: &str = "GPUs";

/// Returns nothing for a machine without GPUs.
pub(super) fn check(work_dir: &Path, agent: &AgentConfig) -> Option<Check> {
    match ask(work_dir, agent) {
        Ok(found) => found.map(describe),
        Err(error) => {
            let advice = "correct the agent's settings, and run this as the user of the service";
            Some(Check::new(
                NAME,
                Health::Unknown,
                format!("{error:#}"),
                advice,
            ))
        }
    }
}

fn ask(work_dir: &Path, agent: &AgentConfig) -> anyhow::Result<Option<GpuCheck>> {
    let mut config = agent.clone();
    config.work_dir = work_dir.to_owned();
    block_on(check_gpus(config))?
}

fn describe(found: GpuCheck) -> Check {
    let advice = found.advice.unwrap_or_default();
    if found.is_problem {
        Check::new(NAME, Health::Warning, found.detail, &advice)
    } else {
        Check::note(NAME, found.detail, &advice)
    }
}
