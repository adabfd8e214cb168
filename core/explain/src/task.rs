//! Explains a task's state and what it is waiting for.

use caprock_allocator::AgentCondition;
use caprock_model::{AgentId, FrameworkId};

use crate::answer::TaskAnswer;
use crate::framework;
use crate::view::ClusterView;

/// The registry's data about a task.
#[derive(Debug, Clone, Default)]
pub struct TaskFacts {
    pub task_id: String,
    pub name: String,
    pub framework: FrameworkId,
    pub agent: AgentId,
    /// The latest state, such as `TASK_RUNNING`.
    pub state: String,
    pub is_terminal: bool,
    pub role: String,
    pub resources: String,
    /// Its framework asked to have it killed.
    pub kill_requested: bool,
    /// A terminal state that the framework has not acknowledged yet.
    pub is_unacknowledged: bool,
}

pub(crate) fn explain(cluster: &ClusterView, facts: &TaskFacts) -> TaskAnswer {
    let condition = cluster
        .agents
        .get(&facts.agent)
        .map(|agent| agent.condition);
    TaskAnswer {
        task_id: facts.task_id.clone(),
        name: facts.name.clone(),
        summary: summary(facts, condition),
        state: facts.state.clone(),
        role: facts.role.clone(),
        resources: facts.resources.clone(),
        agent_id: facts.agent.to_string(),
        hostname: cluster.host_of(&facts.agent),
        agent_condition: condition.map_or_else(|| "removed".to_owned(), |c| c.to_string()),
        framework: framework::explain(cluster, &facts.framework),
    }
}

fn summary(facts: &TaskFacts, condition: Option<AgentCondition>) -> String {
    let state = &facts.state;
    if facts.is_terminal {
        return if facts.is_unacknowledged {
            format!(
                "It is over ({state}); the framework has not acknowledged that, so it is kept. \
                 Its resources are free again."
            )
        } else {
            format!("It is over ({state}) and acknowledged.")
        };
    }
    let place = match condition {
        None => "its agent was removed".to_owned(),
        Some(AgentCondition::Active) => "its agent is active".to_owned(),
        Some(condition) => format!("its agent is {condition}"),
    };
    let waits = match (state.as_str(), condition, facts.kill_requested) {
        (_, Some(AgentCondition::NotAttached | AgentCondition::Unreachable), true) => {
            " The kill is given to the agent as soon as it is back."
        }
        (_, _, true) => " It was asked to end; the agent has not reported that it did.",
        (_, Some(AgentCondition::Draining), _) => {
            " The agent kills it because it is being drained."
        }
        ("TASK_STAGING", Some(AgentCondition::NotAttached), _) => {
            " The launch is in the log and is ordered as soon as the agent attaches."
        }
        ("TASK_STAGING", ..) => {
            " It was ordered; the agent fetches what it needs, or its executor has not answered."
        }
        ("TASK_STARTING", ..) => " It waits for its executor to say that it runs.",
        ("TASK_UNREACHABLE", ..) => " Whether it still runs is known when the agent is back.",
        _ => "",
    };
    format!("It is {state}, and {place}.{waits}")
}
