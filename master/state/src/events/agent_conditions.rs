//! The alarms for the conditions of agents, named `agent_condition/AGENT_ID/KIND`.

use std::collections::BTreeMap;

use caprock_leader::LeaderView;
use caprock_model::AgentId;
use caprock_proto::caprock::registry::event_details::Severity;
use caprock_registry::Registry;

use super::alarms::Problems;

const PREFIX: &str = "agent_condition/";
/// The maximum number of such alarms at a time. More would push other alarms out of the history.
const RAISED_MAX: usize = 50;

/// Returns the ID of the agent that an alarm is about.
pub(super) fn agent_of(alarm: &str) -> Option<&str> {
    Some(alarm.strip_prefix(PREFIX)?.split_once('/')?.0)
}

/// Returns the current conditions. `raised` has the message of each raised alarm.
pub fn problems(
    registry: &Registry,
    view: &LeaderView,
    raised: &BTreeMap<String, String>,
) -> Problems {
    let mut current = Problems::new();
    for (id, health) in &view.agent_health {
        let hostname = registry.agent(id).map_or("", |agent| &agent.info.hostname);
        for condition in &health.conditions {
            let message = format!("agent {hostname} is not offered: {}", condition.message);
            let name = format!("{PREFIX}{id}/{}", condition.kind);
            current.insert(name, (Severity::Warning, message));
        }
    }
    let mut problems = Problems::new();
    for (name, message) in raised {
        // The conditions of an agent are unknown until it has attached to this leader.
        let is_unknown = agent_of(name).map(AgentId::from).is_some_and(|id| {
            registry.agent(&id).is_some() && !view.connected_agents.contains_key(&id)
        });
        if current.remove(name).is_some() || is_unknown {
            problems.insert(name.clone(), (Severity::Warning, message.clone()));
        }
    }
    let room = RAISED_MAX.saturating_sub(problems.len());
    problems.extend(current.into_iter().take(room));
    problems
}
