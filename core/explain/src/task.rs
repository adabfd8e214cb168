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
    /// Whether its framework has requested a kill.
    pub kill_requested: bool,
    /// Whether the state is terminal and the framework has not acknowledged it yet.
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
                "The task is terminal ({state}) and its resources are free. It is kept until the \
                 framework acknowledges the update."
            )
        } else {
            format!("The task is terminal ({state}) and has been acknowledged.")
        };
    }
    let place = match condition {
        None => "its agent was removed".to_owned(),
        Some(AgentCondition::Active) => "its agent is active".to_owned(),
        Some(condition) => format!("its agent is {condition}"),
    };
    let waits = match (state.as_str(), condition, facts.kill_requested) {
        (_, Some(AgentCondition::NotAttached | AgentCondition::Unreachable), true) => {
            " The kill request will be sent as soon as the agent returns."
        }
        (_, _, true) => " A kill was requested, but the agent has not confirmed it yet.",
        (_, Some(AgentCondition::Draining), _) => {
            " The task is being killed because the agent is draining."
        }
        ("TASK_STAGING", Some(AgentCondition::NotAttached), _) => {
            " The launch is committed and will be sent as soon as the agent attaches."
        }
        ("TASK_STAGING", ..) => {
            " The launch was sent; the agent is fetching files, or waiting for the executor or \
             for evicted tasks to exit."
        }
        ("TASK_STARTING", ..) => " The executor has not reported TASK_RUNNING yet.",
        ("TASK_UNREACHABLE", ..) => {
            " Whether it is still running is unknown until the agent returns."
        }
        _ => "",
    };
    format!("The task is {state}, and {place}.{waits}")
}
