//! Finds the sandbox of a task that has left the masters' history, which is much shorter than the
//! life of a sandbox. The task's job may still know it, and otherwise the agents are asked.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, ensure};
use caprock_client::http::Http;
use caprock_client::{Agent, ClientError, Operator, sandbox};
use caprock_jobs::view::Detail;
use caprock_model::job_runner;
use caprock_model::job_task::JobTaskId;
use caprock_proto::mesos::v1::{Task, TaskState};
use serde::de::IgnoredAny;
use tokio::task::JoinSet;

use crate::cli::Target;
use crate::cli::operate::OneTask;
use crate::cmd::lookup::{self, FrameworkState, Named, NoMatch, State};
use crate::teams::Selection;

const REQUESTS_IN_FLIGHT: usize = 128;
/// A word that may be a mistyped name is not worth more requests than this.
const GUESSES_MAX: usize = 1000;
const AGENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Where the files of a finished task are.
#[derive(Clone, Debug)]
pub struct Sandbox {
    task: String,
    framework: String,
    agent: String,
    is_in_group: bool,
}

impl Sandbox {
    /// Returns the virtual path of the directory, with a slash at its end.
    pub fn path(&self) -> String {
        let executor = JobTaskId::main_of(&self.task).filter(|_| self.is_in_group);
        let inner = match self.is_in_group {
            true => format!("tasks/{}/", self.task),
            false => String::new(),
        };
        sandbox::path_of(&self.framework, executor.unwrap_or(&self.task), &inner)
    }

    /// Returns as much of the task as is known.
    pub fn to_task(&self) -> Task {
        Task {
            task_id: self.task.clone().into(),
            framework_id: self.framework.clone().into(),
            agent_id: self.agent.clone().into(),
            state: TaskState::TaskFinished as i32,
            ..Task::default()
        }
    }
}

/// Returns the job in `NAME.JOB`, in `NAME.JOB.INDEX` or in a whole task ID.
fn job_in(word: &str) -> Option<u64> {
    let job = |rest: &str| Some(JobTaskId::parse(&format!("{word}{rest}"))?.job);
    ["", ".0", ".0.0"].into_iter().find_map(job)
}

/// Returns whether the masters lack the tasks of a job that a word names. As a mere prefix,
/// `sweep.3.1` would then select `sweep.3.1000.1`.
pub fn is_missing(cluster: &State, word: &str) -> bool {
    let prefix = JobTaskId::parse(word).is_none().then(|| format!("{word}."));
    let is_named = |task: &Task| {
        let has_prefix = prefix.as_ref().is_some_and(|it| task.id().starts_with(it));
        has_prefix || task.id() == word || task.name() == word
    };
    job_in(word).is_some() && !word.contains('@') && !cluster.tasks.iter().any(is_named)
}

/// Looks for a finished attempt in the job that a task ID or the start of one names.
pub async fn in_job(
    operator: &Operator,
    selection: &Selection,
    cluster: &State,
    named: &OneTask,
) -> anyhow::Result<Option<Sandbox>> {
    let word = named.task.as_str();
    let Some(job) = job_in(word) else {
        return Ok(None);
    };
    let body = match operator
        .get_path(&selection.add_to(&format!("/jobs/{job}")))
        .await
    {
        Ok(body) => body,
        Err(ClientError::Status {
            status: 400..500, ..
        }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let detail: Detail = serde_json::from_slice(&body).context("cannot parse the job")?;
    let is_of_framework = named.framework.is_none()
        || frameworks(cluster, named).any(|it| it.id() == detail.framework_id);
    if !is_of_framework || !selection.lists(detail.summary.team.as_deref()) {
        return Ok(None);
    }
    let main = JobTaskId::main_of(word);
    let prefix = format!("{word}.");
    let mut found = Vec::new();
    for (task, (agent, has_sidecars)) in finished_attempts(&detail) {
        let is_sidecar = has_sidecars && main == Some(task);
        if task == word || task.starts_with(&prefix) || is_sidecar {
            found.push(Sandbox {
                task: if is_sidecar { word } else { task }.to_owned(),
                framework: detail.framework_id.clone(),
                agent: agent.to_owned(),
                is_in_group: has_sidecars,
            });
        }
    }
    Ok(only(word, found, |it| it.task.clone())?)
}

/// Returns the agent of each finished attempt, and whether it had sidecars.
fn finished_attempts(detail: &Detail) -> BTreeMap<&str, (&str, bool)> {
    let of_runs = detail.runs.iter().flat_map(|run| &run.attempts);
    let earlier = detail.timeline.iter().chain(of_runs);
    let earlier = earlier.map(|it| (it.id.as_str(), (it.agent.id.as_str(), it.has_sidecars)));
    let ended = detail.runs.iter().filter(|run| run.ended_at.is_some());
    let last = ended.filter_map(|run| {
        let place = (
            run.agent.as_ref()?.id.as_str(),
            run.has_sidecars == Some(true),
        );
        Some((run.id.as_deref()?, place))
    });
    earlier.chain(last).collect()
}

/// Returns the frameworks that the task may belong to.
fn frameworks<'a>(
    cluster: &'a State,
    named: &'a OneTask,
) -> impl Iterator<Item = &'a FrameworkState> {
    let is_of_job = JobTaskId::parse(&named.task).is_some();
    let is_candidate = move |it: &&FrameworkState| match &named.framework {
        Some(word) => it.name() == word || it.id().starts_with(word.as_str()),
        None => job_runner::is_reserved_id(it.id()) == is_of_job,
    };
    cluster.frameworks.iter().filter(is_candidate)
}

/// Asks all agents for the sandbox of a whole task ID. They show it only to a caller who may read
/// it. The directory of a task with a custom executor has another name, and is not found.
pub async fn on_agents(
    cluster: &State,
    named: &OneTask,
    target: &Target,
) -> anyhow::Result<Option<Sandbox>> {
    let word = &named.task;
    let is_guess = named.framework.is_none() && JobTaskId::parse(word).is_none();
    let requests = frameworks(cluster, named).count() * cluster.agents.len();
    if word.contains('/') || (is_guess && requests > GUESSES_MAX) {
        return Ok(None);
    }
    let (http, mut asked, mut answers) = (Http::default(), JoinSet::new(), Vec::new());
    for framework in frameworks(cluster, named) {
        for at in cluster.agents.iter().filter(|it| it.active || !is_guess) {
            if asked.len() == REQUESTS_IN_FLIGHT {
                answers.extend(asked.join_next().await.transpose()?);
            }
            let masters = target.masters.clone();
            let agent = Agent::new(http.clone(), masters, at.id(), lookup::address_of(at));
            let sandbox = Sandbox {
                task: word.clone(),
                framework: framework.id().to_owned(),
                agent: at.id().to_owned(),
                is_in_group: true,
            };
            asked.spawn(Box::pin(probe(agent, sandbox)));
        }
    }
    answers.extend(asked.join_all().await);
    let (mut found, mut silent) = (Vec::new(), BTreeSet::new());
    for answer in answers {
        match answer {
            Answer::Found(sandbox) => found.push(sandbox),
            Answer::Missing => {}
            Answer::Silent(agent) => {
                silent.insert(cluster.hostname(&agent).to_owned());
            }
        }
    }
    ensure!(
        is_guess || !found.is_empty() || silent.is_empty(),
        "the masters know no task '{word}', and these agents, which may have its sandbox, do not \
         respond: {}. Try again when they are back",
        Vec::from_iter(silent).join(", ")
    );
    let describe = |it: &Sandbox| {
        let host = cluster.hostname(&it.agent);
        format!("{word} --framework {} (on {host})", it.framework)
    };
    Ok(only(word, found, describe)?)
}

/// What an agent says about a sandbox.
enum Answer {
    Found(Sandbox),
    /// The agent lacks it, or hides it from the caller.
    Missing,
    /// The agent with this ID is unavailable.
    Silent(String),
}

/// Asks for a sandbox, first as that of a task with sidecars.
async fn probe(mut agent: Agent, mut sandbox: Sandbox) -> Answer {
    for is_in_group in [true, false] {
        sandbox.is_in_group = is_in_group;
        let path = sandbox.path();
        match tokio::time::timeout(AGENT_TIMEOUT, agent.browse::<IgnoredAny>(&path)).await {
            Ok(Ok(_)) => return Answer::Found(sandbox),
            Ok(Err(error)) if !error.is_agent_unavailable() => {}
            Ok(Err(_)) | Err(_) => return Answer::Silent(sandbox.agent),
        }
    }
    Answer::Missing
}

fn only(
    word: &str,
    mut found: Vec<Sandbox>,
    describe: impl Fn(&Sandbox) -> String,
) -> Result<Option<Sandbox>, NoMatch> {
    if found.len() > 1 {
        return Err(NoMatch::Ambiguous {
            word: word.to_owned(),
            matches: found.iter().map(describe).collect(),
        });
    }
    Ok(found.pop())
}
