//! Adapts sandbox paths for a Mesos agent, which has a virtual path only for the latest run of an
//! executor.

use std::collections::BTreeMap;

use caprock_model::{AgentId, FrameworkId};
use caprock_registry::Registry;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::permission::{runs_in, sandbox_of};

/// The position of the run in `/frameworks/ID/executors/ID/runs/RUN`.
const RUN_AT: usize = 6;

/// Returns the query for the agent. It is encoded again, so that the agent reads the same path that
/// the ACLs were applied to.
pub(super) fn query(
    registry: &Registry,
    agent: &AgentId,
    mut parameters: BTreeMap<String, String>,
) -> String {
    if let Some(path) = parameters.get_mut("path")
        && names_latest_run(registry, agent, path)
    {
        let mut parts: Vec<&str> = path.split('/').collect();
        parts[RUN_AT] = "latest";
        *path = parts.join("/");
    }
    let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let pairs = parameters.iter();
    let pairs = pairs.map(|(name, value)| format!("{}={}", encode(name), encode(value)));
    pairs.collect::<Vec<String>>().join("&")
}

fn names_latest_run(registry: &Registry, agent: &AgentId, path: &str) -> bool {
    let Some((framework, executor, Some(run))) = sandbox_of(path) else {
        return false;
    };
    let id = FrameworkId::from(framework);
    let framework = registry.framework(&id);
    let Some(framework) = framework.or_else(|| registry.completed_framework(&id)) else {
        return false;
    };
    let tasks = framework.completed_tasks.iter();
    let newest = tasks
        .chain(framework.tasks.values())
        .filter(|task| task.agent_id == *agent && task.executor_id.as_str() == executor)
        .max_by_key(|task| (!task.has_ended(), task.launch_index));
    newest.is_some_and(|task| runs_in(task, run))
}
