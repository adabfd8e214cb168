//! `/console/overview`: counts and capacity.

use caprock_master_access::reads::Snapshot;
use serde_json::{Value, json};

use super::{Amounts, Reader, frameworks, tally, tasks};

/// The browser measures actual use on at most this many agents.
const SAMPLED_AGENTS_MAX: usize = 32;

pub(super) fn show(reader: &Reader, jobs: Value) -> Value {
    let snapshot = &reader.snapshot();
    let (mut total, mut allocated) = (Amounts::default(), Amounts::default());
    for agent in snapshot.reachable_agents() {
        total.add(Amounts::of(&agent.total));
        allocated.add(Amounts::of(&agent.used.non_revocable()));
    }
    let task_states = (snapshot.frameworks().chain(snapshot.completed_frameworks()))
        .flat_map(|framework| tasks::all_of(snapshot, framework))
        .filter(|row| tasks::is_listed(reader, row.framework, row.task))
        .map(|row| row.shown_state());
    let task_states = tally(task_states);
    let listed = snapshot.frameworks();
    let listed = listed.filter(|it| frameworks::is_listed(reader, it));
    let mut overview = json!({
        "is_filtered": reader.is_filtered(),
        "agents": tally(snapshot.registry.agents().map(|it| snapshot.agent_state(it))),
        "frameworks": tally(listed.map(|it| frameworks::state(snapshot, it))),
        "tasks": task_states,
        "total": total,
        "allocated": allocated,
        "sample": sample(snapshot),
    });
    overview["jobs"] = jobs;
    overview
}

/// Returns an evenly spaced sample of the agents that run tasks.
fn sample(snapshot: &Snapshot) -> Value {
    let busy = snapshot.reachable_agents();
    let busy: Vec<_> = busy.filter(|agent| !agent.used.is_empty()).collect();
    let step = busy.len().div_ceil(SAMPLED_AGENTS_MAX).max(1);
    let chosen = busy.iter().step_by(step);
    let chosen = chosen.filter(|agent| snapshot.is_attached(agent));
    let chosen = chosen.map(|it| {
        let allocated = Amounts::of(&it.used.non_revocable());
        json!({"id": it.id.as_str(), "allocated": allocated})
    });
    json!({ "busy_agents": busy.len(), "agents": chosen.collect::<Value>() })
}
