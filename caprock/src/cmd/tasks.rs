//! `caprock task list`: lists the tasks.

use std::collections::BTreeMap;
use std::process::ExitCode;

use caprock_client::Operator;
use caprock_proto::mesos::v1::Task;
use caprock_proto::mesos::v1::master::call;
use serde::Serialize;

use crate::block_on;
use crate::cli::TasksFlags;
use crate::cmd::agents::summary;
use crate::cmd::lookup::{self, FrameworkState, Named, Owners};
use crate::output::{self, Row, first_paragraph};
use crate::teams::Selection;

/// One task in the output.
#[derive(Debug, Serialize)]
struct TaskRow {
    id: String,
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    team: Option<String>,
    framework_id: String,
    framework_name: String,
    agent_id: String,
    /// Absent if the agent is unreachable or removed.
    hostname: Option<String>,
    state: &'static str,
    resources: String,
    message: Option<String>,
}

impl Row for TaskRow {
    const TITLES: &'static [&'static str] = &[
        "TASK",
        "FRAMEWORK",
        "AGENT",
        "STATE",
        "RESOURCES",
        "MESSAGE",
    ];

    fn team(&self) -> Option<&str> {
        self.team.as_deref()
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.id.clone(),
            self.framework_name.clone(),
            self.hostname.as_ref().unwrap_or(&self.agent_id).clone(),
            self.state.to_owned(),
            self.resources.clone(),
            first_paragraph(self.message.as_deref().unwrap_or_default()).to_owned(),
        ]
    }
}

pub fn run(flags: &TasksFlags) -> anyhow::Result<ExitCode> {
    let operator = lookup::operator(&flags.query.target);
    let (selection, found) = block_on(async {
        let selection = Selection::if_named(&operator).await?;
        anyhow::Ok((selection, fetch(&operator, flags.all).await?))
    })??;
    let (tasks, frameworks, hosts) = found;
    let names = frameworks
        .iter()
        .map(|it| (it.id().into(), it.name().into()));
    let (names, owners): (Names, _) = (names.collect(), Owners::new(&frameworks));
    let wanted = |row: &TaskRow| match &flags.framework {
        Some(f) => match names.iter().any(|(id, name)| id == f || name == f) {
            true => *f == row.framework_id || *f == row.framework_name,
            false => row.framework_id.starts_with(f),
        },
        None => true,
    };
    let rows: Vec<TaskRow> = tasks
        .iter()
        .map(|t| row(t, owners.team_of(t), &names, &hosts))
        .filter(|row| wanted(row) && selection.lists(row.team()))
        .collect();
    output::print(flags.query.output, &rows, "tasks")?;
    Ok(ExitCode::SUCCESS)
}

/// Names by id.
type Names = BTreeMap<String, String>;

/// Fetches the tasks, their frameworks, and the host names of their agents.
async fn fetch(
    operator: &Operator,
    all: bool,
) -> Result<(Vec<Task>, Vec<FrameworkState>, Names), caprock_client::ClientError> {
    let state = operator
        .get(call::Type::GetState)
        .await?
        .get_state
        .unwrap_or_default();
    let found = state.get_tasks.unwrap_or_default();
    let mut tasks = found.tasks;
    tasks.extend(found.unreachable_tasks);
    if all {
        tasks.extend(found.completed_tasks);
    }
    let found = state.get_frameworks.unwrap_or_default();
    let mut frameworks = found.frameworks;
    frameworks.extend(found.completed_frameworks);
    let agents = state.get_agents.unwrap_or_default();
    let infos = agents.agents.into_iter().map(|agent| agent.agent_info);
    let infos = infos.chain(agents.recovered_agents);
    let hosts = infos.filter_map(|info| Some((info.id?.value, info.hostname)));
    Ok((tasks, frameworks, hosts.collect()))
}

fn row(task: &Task, team: Option<&str>, names: &Names, hosts: &Names) -> TaskRow {
    let framework_id = task.framework_id.value.clone();
    let message = task.statuses.last().and_then(|s| s.message.clone());
    TaskRow {
        id: task.task_id.value.clone(),
        name: task.name.clone(),
        team: team.map(str::to_owned),
        framework_name: names.get(&framework_id).unwrap_or(&framework_id).clone(),
        framework_id,
        agent_id: task.agent_id.value.clone(),
        hostname: hosts.get(&task.agent_id.value).cloned(),
        state: task.state().as_str_name(),
        resources: summary(&task.resources),
        message: message.filter(|m| !m.is_empty()),
    }
}
