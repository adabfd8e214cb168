//! What the registry knows of the framework's tasks and of the agents.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_jobs::KnownTask;
use caprock_jobs::job::Agent;
use caprock_model::task::is_terminal;
use caprock_model::{FrameworkId, Millis, Quantities};
use caprock_proto::mesos::v1::{TaskState, TaskStatus};
use caprock_registry::{Registry, Task};

/// Every task of the framework that is not forgotten. One whose end is still on its way counts as
/// alive: the framework hears of it.
pub(super) fn tasks_of(registry: &Registry, framework: &FrameworkId) -> Vec<KnownTask> {
    let Some(framework) = registry.framework(framework) else {
        return Vec::new();
    };
    let known = |task: &Arc<Task>, state: TaskState| {
        let agent = registry.agent(&task.agent_id);
        let is = |state| move |status: &&Arc<TaskStatus>| status.state() == state;
        let running = task.statuses.iter().find(is(TaskState::TaskRunning));
        // Of each state the last status is kept, and health checks bring new ones that say RUNNING.
        // A command is STARTING when its process is there.
        let starting = task.statuses.iter().find(is(TaskState::TaskStarting));
        let since = running.and_then(|running| starting.unwrap_or(running).timestamp);
        let last = task.statuses.last();
        KnownTask {
            info: Arc::new(task.info.whole()),
            agent: Agent {
                id: task.agent_id.to_string(),
                address: agent.map_or_else(String::new, |agent| agent.address.to_string()),
            },
            state,
            message: last
                .and_then(|last| last.message.clone())
                .unwrap_or_default(),
            launched_at: task.launched_at,
            running_since: since.map(Millis::from_seconds_f64),
            healthy: last.and_then(|last| last.healthy),
        }
    };
    let live = framework.tasks.values().map(|task| known(task, task.state));
    let unreachable = framework.unreachable_tasks.values();
    let unreachable = unreachable.map(|task| known(task, TaskState::TaskUnreachable));
    let completed = framework.completed_tasks.iter();
    let completed = completed.filter(|task| is_terminal(task.state));
    let completed = completed.map(|task| known(task, task.state));
    live.chain(unreachable).chain(completed).collect()
}

/// What frameworks of this role could have of each agent that takes tasks.
pub(super) fn agents(registry: &Registry, role: &str) -> BTreeMap<String, Quantities> {
    let agents = registry.agents();
    let usable = agents.filter(|agent| agent.is_reachable() && !agent.deactivated);
    let total = |resources: &caprock_model::Resources| resources.available_to(role).quantities();
    usable
        .map(|agent| (agent.id.to_string(), total(&agent.total)))
        .collect()
}
