//! `caprock task`: the status, output and files of one task, and killing it.

mod files;
mod forgotten;
mod kill;
mod logs;

use std::process::ExitCode;

use caprock_client::{Agent, ClientError, Operator};
use caprock_jobs::job_of_task;
use caprock_jobs::timeline::EndReason;
use caprock_model::job_runner;
use caprock_model::job_task::JobTaskId;
use caprock_model::task::is_terminal;
use caprock_proto::mesos::v1::master::call;
use caprock_proto::mesos::v1::{Task, TaskState, TaskStatus};
use serde::Serialize;

use super::agents::summary;
use super::job::task_names;
use super::lookup::{self, Intent, Named, NoMatch, Owners, State, container_of};
use super::run::output::{Output, is_not_found};
use crate::block_on;
use crate::cli::operate::{OneTask, TaskCommand, TaskFlags};
use crate::cli::{Kind, QueryFlags, Target};
use crate::output::{self, Fact, Format, Row};
use crate::teams::Selection;

pub fn run(flags: &TaskFlags) -> anyhow::Result<ExitCode> {
    match &flags.command {
        TaskCommand::Run(flags) => super::run::run(flags.as_ref().clone()),
        TaskCommand::List(flags) => super::tasks::run(flags),
        TaskCommand::Exec(flags) => super::exec::run(flags),
        TaskCommand::Top(flags) => super::top::run(flags),
        TaskCommand::Explain(flags) => super::explain::run(Kind::Task, flags),
        TaskCommand::Status { task, query } => block_on(status(task, query))?,
        TaskCommand::Logs(flags) => block_on(logs::run(flags))?,
        TaskCommand::Kill(flags) => block_on(kill::run(flags))?,
        TaskCommand::Files {
            task,
            directory,
            query,
        } => block_on(files::list(task, directory.as_deref(), query))?,
        TaskCommand::Cp {
            task,
            file,
            destination,
            output,
            target,
        } => {
            let request = super::copy::Request {
                path: file,
                destination,
                format: *output,
            };
            block_on(files::copy(task, request, target))?
        }
    }
}

/// The task that a command names, with its cluster and a client of its agent.
struct Found {
    cluster: State,
    task: Task,
    agent: Agent,
    /// The virtual path of its sandbox, with a slash at its end.
    sandbox: String,
}

impl Found {
    async fn new(named: &OneTask, target: &Target) -> anyhow::Result<Box<Self>> {
        let operator = lookup::operator(target);
        let selection = Selection::fetch(&operator).await?;
        let cluster = State::fetch(&operator).await?;
        let named = &with_task_of_job(&operator, (&cluster, &selection), named).await?;
        let task = remembered(&cluster, &selection, named)?;
        Ok(Self::of(cluster, sandbox_of(&task), task, target))
    }

    fn of(cluster: State, sandbox: String, task: Task, target: &Target) -> Box<Self> {
        Box::new(Self {
            agent: cluster.agent_of(&task, target),
            task,
            cluster,
            sandbox,
        })
    }

    /// Finds a task for reading its sandbox, which any master serves without a leader.
    async fn even_without_leader(named: &OneTask, target: &Target) -> anyhow::Result<Box<Self>> {
        let find = async |operator: &Operator| Self::through(operator, named, target).await;
        super::last_known::read(target, &lookup::operator(target), find).await
    }

    /// Also finds a task that the masters have forgotten.
    async fn through(
        operator: &Operator,
        named: &OneTask,
        target: &Target,
    ) -> anyhow::Result<Box<Self>> {
        let selection = Selection::fetch(operator).await?;
        let cluster = State::fetch(operator).await?;
        let named = &with_task_of_job(operator, (&cluster, &selection), named).await?;
        let is_remembered = cluster.tasks.iter().any(|it| it.id() == named.task);
        let is_missing = forgotten::is_missing(&cluster, &named.task);
        let known = (!is_missing).then(|| remembered(&cluster, &selection, named));
        let mut sandbox = None;
        if let None | Some(Err(NoMatch::Unknown { .. } | NoMatch::InOtherTeam { .. })) = known {
            sandbox = Box::pin(forgotten::in_job(operator, &selection, &cluster, named)).await?;
            if sandbox.is_none() && !is_remembered {
                sandbox = Box::pin(forgotten::on_agents(&cluster, named, target)).await?;
            }
        }
        if let Some(sandbox) = sandbox {
            return Ok(Self::of(cluster, sandbox.path(), sandbox.to_task(), target));
        }
        let task = known.unwrap_or_else(|| remembered(&cluster, &selection, named))?;
        Ok(Self::of(cluster, sandbox_of(&task), task, target))
    }

    /// Returns the virtual path of a file in the task's sandbox.
    fn path_of(&self, file: &str) -> String {
        format!("{}{}", self.sandbox, file.trim_start_matches('/'))
    }

    /// Builds the error for a file that cannot be read.
    fn unreadable(&self, file: &str, error: ClientError) -> anyhow::Error {
        let id = self.task.id();
        if !is_not_found(&error) {
            return anyhow::Error::new(error).context(format!("cannot read {file} of task {id}"));
        }
        anyhow::anyhow!(self.why_not_started().unwrap_or_else(|| format!(
            "there is no '{file}' in the sandbox of task {id}, or the agent has no such sandbox"
        )))
    }

    /// Explains why the task has no output, if it has not run.
    fn why_not_started(&self) -> Option<String> {
        let (task, id) = (&self.task, self.task.id());
        if task.state() == TaskState::TaskStaging {
            return Some(format!("task {id} has not started yet"));
        }
        let mut states = task.statuses.iter().map(TaskStatus::state);
        let has_run =
            states.any(|it| matches!(it, TaskState::TaskRunning | TaskState::TaskFinished));
        let last = task.statuses.last()?;
        (is_terminal(task.state()) && !has_run)
            .then(|| Output::describe_never_started(id, last.message()))
    }
}

/// Replaces the name or the ID of a job with the ID of its task.
async fn with_task_of_job(
    operator: &Operator,
    known: (&State, &Selection),
    named: &OneTask,
) -> anyhow::Result<OneTask> {
    let framework = named.framework.clone();
    let task = task_names::resolve(operator, known, &named.task, framework.as_deref()).await?;
    Ok(OneTask { task, framework })
}

/// Returns the task that a command names, among those that the masters remember.
fn remembered(cluster: &State, selection: &Selection, named: &OneTask) -> Result<Task, NoMatch> {
    let (word, framework) = (&named.task, named.framework.as_deref());
    let task = cluster.task(Intent::Read, selection, "task", word, framework, |_| true);
    task.cloned()
}

fn sandbox_of(task: &Task) -> String {
    let framework = &task.framework_id.value;
    let executor = task.executor_id.as_ref().map_or(task.id(), |id| &id.value);
    // If the framework has reused the executor's ID, the latest run may belong to another task.
    let run = match container_of(task) {
        Some(own) => match &own.parent {
            Some(pod) => format!("{}/containers/{}", pod.value, own.value),
            None => own.value.clone(),
        },
        None => "latest".to_owned(),
    };
    format!("/frameworks/{framework}/executors/{executor}/runs/{run}/")
}

/// Returns the tasks that are not terminal.
async fn live_tasks(operator: &Operator) -> Result<Vec<Task>, ClientError> {
    let response = operator.get(call::Type::GetTasks).await?;
    let tasks = response.get_tasks.unwrap_or_default();
    let all = tasks.tasks.into_iter().chain(tasks.unreachable_tasks);
    Ok(all.filter(|task| !is_terminal(task.state())).collect())
}

/// Returns whether a list has this task, and not just a later one with the same ID.
fn is_among(task: &Task, all: &[Task]) -> bool {
    let container = container_of(task);
    all.iter().any(|other| {
        other.task_id == task.task_id
            && other.framework_id == task.framework_id
            && (container.is_none() || container_of(other) == container)
    })
}

#[derive(Serialize)]
struct StatusRow<'a> {
    time_ms: Option<i64>,
    state: &'static str,
    reason: Option<&'static str>,
    healthy: Option<bool>,
    message: &'a str,
}

impl<'a> StatusRow<'a> {
    fn new(status: &'a TaskStatus) -> Self {
        Self {
            time_ms: status.timestamp.map(|seconds| (seconds * 1000.0) as i64),
            state: status.state().as_str_name(),
            reason: status.reason.map(|_| status.reason().as_str_name()),
            healthy: status.healthy,
            message: status.message(),
        }
    }
}

impl Row for StatusRow<'_> {
    const TITLES: &'static [&'static str] = &["TIME", "STATE", "HEALTHY", "REASON", "MESSAGE"];

    fn cells(&self) -> Vec<String> {
        let healthy = self.healthy.map(|is| if is { "yes" } else { "no" });
        vec![
            self.time_ms.map_or_else(|| "-".to_owned(), output::utc),
            self.state.to_owned(),
            healthy.unwrap_or("-").to_owned(),
            self.reason.unwrap_or("-").to_owned(),
            output::first_paragraph(self.message).to_owned(),
        ]
    }
}

/// Returns what the timeline of its job says about a terminal task.
async fn ending(task: &Task, target: &Target) -> Vec<(&'static str, String)> {
    let has_ended =
        is_terminal(task.state()) && job_runner::is_reserved_id(&task.framework_id.value);
    let Some((_, job)) = job_of_task(task.id()).filter(|_| has_ended) else {
        return Vec::new();
    };
    let client = super::job::Client::for_cluster(target);
    let index = JobTaskId::parse(task.id()).map(|it| it.index);
    let detail = match Box::pin(client.detail_of(&job.to_string(), index)).await {
        Ok(detail) => detail,
        Err(error) => {
            let error = format!("{error:#}");
            let error = output::visible(error.trim_end());
            eprintln!("caprock: cannot read from job {job} why the task has ended: {error}");
            return Vec::new();
        }
    };
    let ending = detail.attempt(task.id());
    let Some(ending) = ending.filter(|it| it.reason != EndReason::Unknown) else {
        return Vec::new();
    };
    let mut facts = vec![
        ("reason", ending.reason.name()),
        ("message", ending.message.to_owned()),
    ];
    facts.extend(
        ending
            .requested_by
            .map(|it| ("requested_by", it.to_owned())),
    );
    facts
}

async fn status(named: &OneTask, query: &QueryFlags) -> anyhow::Result<ExitCode> {
    let found = Found::new(named, &query.target).await?;
    let (task, cluster) = (&found.task, &found.cluster);
    let history: Vec<StatusRow<'_>> = task.statuses.iter().map(StatusRow::new).collect();
    let (framework, agent) = (&*task.framework_id.value, &*task.agent_id.value);
    let resources = summary(&task.resources);
    let ending = ending(task, &query.target).await;
    let mut facts = vec![
        ("id", task.id()),
        ("name", task.name()),
        ("state", task.state().as_str_name()),
        ("framework_name", cluster.framework_name(framework)),
        ("framework_id", framework),
        ("hostname", cluster.hostname(agent)),
        ("agent_id", agent),
        ("resources", &resources),
    ];
    let team = Owners::new(&cluster.frameworks).team_of(task);
    facts.extend(team.map(|team| ("team", team)));
    facts.extend(ending.iter().map(|(name, value)| (*name, value.as_str())));
    if query.output == Format::Json {
        let mut document = serde_json::json!({ "history": history });
        for (name, value) in facts {
            document[name] = value.into();
        }
        output::print_one(&document)?;
        return Ok(ExitCode::SUCCESS);
    }
    let fact = |(name, value): (&str, &str)| Fact::new(&name.replace('_', " "), value);
    let facts: Vec<Fact> = facts.into_iter().map(fact).collect();
    output::print(Format::Table, &facts, "facts")?;
    output::write_out(b"\n")?;
    output::print(Format::Table, &history, "status updates")?;
    Ok(ExitCode::SUCCESS)
}
