//! The agents and tasks of a cluster, reduced to what the audit compares.

use std::collections::BTreeMap;

use anyhow::Result;
use caprock_client::Operator;
use caprock_findings::drill::{JobTask, Life, Listing, Task};
use caprock_model::job_task::{self, JobTaskId};
use caprock_model::task::is_terminal;
use caprock_model::{job_runner, team};
use caprock_proto::mesos::v1::master::call;
use caprock_proto::mesos::v1::{self, TaskState};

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

/// Returns the tasks that belong to no drill, and the registered frameworks.
pub async fn tasks(operator: &Operator) -> Result<Listing> {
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
    let task = |it: &v1::Task, unless_lost: Life| {
        let framework = frameworks.get(&it.framework_id.value);
        let is_of_job = framework.is_some_and(|it| job_runner::describes(&it.framework_info));
        // A scheduler that is away receives no updates.
        let is_connected = framework.is_some_and(|it| it.connected);
        let key = (it.framework_id.value.clone(), it.task_id.value.clone());
        Task {
            job: is_of_job.then(|| job(it)).flatten(),
            unacknowledged: waiting_update(it)
                .filter(|_| is_connected && unless_lost == Life::Live),
            ..Task::new(key, &it.agent_id.value, life(it, unless_lost))
        }
    };
    let live = listed.tasks.iter().map(|it| task(it, Life::Live));
    let others = listed
        .completed_tasks
        .iter()
        .chain(&listed.unreachable_tasks);
    let all = live.chain(others.map(|it| task(it, Life::Completed)));
    let schedulers = frameworks.iter().filter_map(|(id, it)| {
        let info = &it.framework_info;
        let is_own = job_runner::describes(info) || info.name.starts_with(NAME);
        // A line break would let the name forge a line of the report.
        (!is_own).then(|| (id.clone(), info.name.replace('\n', "\\n")))
    });
    Ok(Listing {
        tasks: all.filter(|it| !it.key.1.starts_with(NAME)).collect(),
        schedulers: schedulers.collect(),
        frameworks: frameworks.keys().cloned().collect(),
    })
}

fn life(task: &v1::Task, unless_lost: Life) -> Life {
    use TaskState::{TaskDropped, TaskGone, TaskLost, TaskUnreachable};
    match task.state() {
        state @ (TaskLost | TaskDropped | TaskGone | TaskUnreachable) => {
            Life::Lost(state.as_str_name())
        }
        _ => unless_lost,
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

fn job(task: &v1::Task) -> Option<JobTask> {
    let id = JobTaskId::parse_main(&task.task_id.value)?;
    let labels = job_task::JobTask::decode(task.labels.as_ref());
    let is_healthy = task.statuses.iter().rev().find_map(|it| it.healthy);
    Some(JobTask {
        id: id.job,
        index: id.index,
        name: team::qualify(id.name, labels.team.as_deref()),
        is_service: labels.is_instance(),
        works: task.state() == TaskState::TaskRunning && is_healthy != Some(false),
    })
}
