//! Tells users when the memory limit of a job is not enforced.

use std::collections::BTreeSet;

use caprock_jobs::Spec;
use caprock_jobs::view::Detail;
use caprock_model::AgentId;

use super::JobContext;

const AGENTS_NAMED_MAX: usize = 3;

/// Returns a note if some of these agents let the tasks of a job exceed their memory.
pub fn note<'a>(
    master: &JobContext,
    spec: &Spec,
    agents: impl Iterator<Item = &'a str>,
) -> Option<String> {
    if spec.has_root_filesystem() {
        return None;
    }
    let registry = master.published.registry();
    let unlimited: BTreeSet<&str> = agents
        .filter_map(|id| registry.agent(&AgentId::from(id)))
        .filter(|agent| master.agent_versions.limits_memory(&agent.address) == Some(false))
        .map(|agent| agent.info.hostname.as_str())
        .collect();
    let named: Vec<&str> = unlimited.iter().copied().take(AGENTS_NAMED_MAX).collect();
    let more = match unlimited.len() - named.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    (!named.is_empty()).then(|| {
        format!(
            "the memory limit is not enforced on {}{more}: run the agent as root with --isolation \
             cgroups/cpu,cgroups/mem",
            named.join(", ")
        )
    })
}

/// Adds the note for the agents on which a job runs or last ran.
pub fn annotate(master: &JobContext, detail: &mut Detail) {
    if detail.details_expired {
        return;
    }
    let agents = detail.runs.iter().filter_map(|run| run.agent.as_ref());
    let note = note(master, &detail.spec, agents.map(|agent| agent.id.as_str()));
    detail.notes.extend(note);
}
