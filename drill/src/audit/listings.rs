//! The agents and tasks of a cluster, reduced to what the audit compares.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use caprock_client::Operator;
use caprock_model::job_runner;
use caprock_model::job_task::{JobTask, JobTaskId};
use caprock_model::task::is_terminal;
use caprock_proto::mesos::v1::master::call;
use caprock_proto::mesos::v1::{self, TaskState};
use caprock_verdict::drill::{Life, Task};

use crate::probes::NAME;

/// Returns the host names of the active agents, by their IDs.
pub async fn active_agents(operator: &Operator) -> Result<BTreeMap<String, String>> {
    let agents = Box::pin(operator.get(call::Type::GetAgents))
        .await?
        .get_agents;
    let active = agents
        .unwrap_or_default()
        .agents
        .into_iter()
        .filter(|it| it.active);
    Ok(active
        .filter_map(|it| Some((it.agent_info.id?.value, it.agent_info.hostname)))
        .collect())
}

/// Returns the tasks that belong to no drill, and the IDs of the registered frameworks.
pub async fn tasks(operator: &Operator) -> Result<(Vec<Task>, BTreeSet<String>)> {
    let listed = operator
        .get(call::Type::GetTasks)
        .await?
        .get_tasks
        .unwrap_or_default();
    let frameworks = operator
        .get(call::Type::GetFrameworks)
        .await?
        .get_frameworks;
    let frameworks = frameworks.unwrap_or_default().frameworks.into_iter();
    let frameworks = frameworks.filter_map(|it| Some((it.framework_info.id.clone()?.value, it)));
    let frameworks = BTreeMap::from_iter(frameworks);
    let live = listed.tasks.iter().map(|it| {
        let framework = frameworks.get(&it.framework_id.value);
        let is_of_job = framework.is_some_and(|it| job_runner::describes(&it.framework_info));
        // A scheduler that is away receives no updates.
        let is_connected = framework.is_some_and(|it| it.connected);
        Task {
            place: is_of_job.then(|| place(it)).flatten(),
            unacknowledged: waiting_update(it).filter(|_| is_connected),
            ..task(it, Life::Live)
        }
    });
    let others = listed
        .completed_tasks
        .iter()
        .chain(&listed.unreachable_tasks);
    let all = live.chain(others.map(|it| task(it, Life::Completed)));
    let all = all.filter(|it| !it.key.1.starts_with(NAME)).collect();
    Ok((all, frameworks.into_keys().collect()))
}

fn task(task: &v1::Task, unless_lost: Life) -> Task {
    use TaskState::{TaskDropped, TaskGone, TaskLost, TaskUnreachable};
    Task {
        key: (task.framework_id.value.clone(), task.task_id.value.clone()),
        life: match task.state() {
            state @ (TaskLost | TaskDropped | TaskGone | TaskUnreachable) => {
                Life::Lost(state.as_str_name())
            }
            _ => unless_lost,
        },
        place: None,
        unacknowledged: None,
    }
}

/// An acknowledgement moves a terminal task to the history, and lets any other send its next state.
fn waiting_update(task: &v1::Task) -> Option<&'static str> {
    let sent = task
        .status_update_uuid
        .as_ref()
        .map(|_| task.status_update_state())?;
    (is_terminal(sent) || sent != task.state()).then(|| sent.as_str_name())
}

/// The instances of a service are left out, because they overlap during an update.
fn place(task: &v1::Task) -> Option<(u64, u32)> {
    let id = JobTaskId::parse_main(&task.task_id.value)?;
    let is_batch = !JobTask::decode(task.labels.as_ref()).is_instance();
    (is_batch && task.state() == TaskState::TaskRunning).then_some((id.job, id.index))
}
