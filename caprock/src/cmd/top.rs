//! `caprock task top`: the CPU, memory and GPUs that containers use, measured by their agents.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use caprock_client::http::Http;
use caprock_client::{Agent, ClientError};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::lookup::{self, AgentState, Intent, Named, Owners, State};
use crate::block_on;
use crate::cli::operate::{TopFlags, Usage};
use crate::output::{self, Row, number};
use crate::teams::Selection;

/// CPU use is the difference between two samples that are this far apart.
const INTERVAL: Duration = Duration::from_secs(1);
/// How many agents are sampled concurrently.
const CONCURRENCY: usize = 64;
const BYTES_PER_MB: f64 = 1_048_576.0;

/// An entry of `/containers`.
#[derive(Deserialize)]
struct Container {
    container_id: String,
    framework_id: String,
    executor_id: String,
    statistics: Option<Statistics>,
    #[serde(default)]
    gpus: Gpus,
}

/// The use of a container's GPUs. Agents measure only NVIDIA's, and under MIG only their memory.
#[derive(Default, Deserialize)]
struct Gpus {
    used: Option<f64>,
    mem_used_bytes: Option<f64>,
    mem_total_bytes: Option<f64>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Statistics {
    timestamp: f64,
    cpus_user_time_secs: f64,
    cpus_system_time_secs: f64,
    cpus_soft_limit: f64,
    mem_rss_bytes: f64,
    mem_limit_bytes: f64,
}

#[derive(Serialize)]
struct UsageRow {
    /// The id of the task, or of the executor that runs several.
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    team: Option<String>,
    framework_id: String,
    framework_name: String,
    agent_id: String,
    hostname: String,
    /// None for a container that started between the samples.
    cpus_used: Option<f64>,
    cpus_allocated: f64,
    mem_used_mb: f64,
    mem_limit_mb: f64,
    gpus_allocated: f64,
    /// The utilization of each GPU, from 0 to 1, added up.
    gpus_used: Option<f64>,
    gpu_mem_used_mb: Option<f64>,
    gpu_mem_total_mb: Option<f64>,
}

impl Row for UsageRow {
    const TITLES: &'static [&'static str] = &[
        "TASK",
        "FRAMEWORK",
        "AGENT",
        "CPUS USED",
        "ALLOCATED",
        "MEMORY (MB)",
        "LIMIT (MB)",
        "GPUS",
        "GPU USE",
        "GPU MEMORY (MB)",
    ];
    const OPTIONAL_COLUMNS: usize = 3;

    fn team(&self) -> Option<&str> {
        self.team.as_deref()
    }

    fn cells(&self) -> Vec<String> {
        let cpus = self.cpus_used.map(|cpus| format!("{cpus:.2}"));
        let gpus = self.gpus_allocated;
        let of_gpus = |text: Option<String>| {
            if gpus > 0.0 {
                text.unwrap_or_else(|| "-".to_owned())
            } else {
                String::new()
            }
        };
        let busy = self
            .gpus_used
            .map(|used| format!("{:.0}%", 100.0 * used / gpus));
        let memory = self.gpu_mem_used_mb.zip(self.gpu_mem_total_mb);
        let memory = memory.map(|(used, total)| format!("{used:.0} of {total:.0}"));
        vec![
            self.id.clone(),
            self.framework_name.clone(),
            self.hostname.clone(),
            cpus.unwrap_or_else(|| "-".to_owned()),
            number(self.cpus_allocated),
            format!("{:.1}", self.mem_used_mb),
            number(self.mem_limit_mb),
            of_gpus(Some(number(gpus))),
            of_gpus(busy),
            of_gpus(memory),
        ]
    }
}

pub fn run(flags: &TopFlags) -> anyhow::Result<ExitCode> {
    block_on(top(flags))?
}

async fn top(flags: &TopFlags) -> anyhow::Result<ExitCode> {
    let target = &flags.query.target;
    let operator = lookup::operator(target);
    let selection = Selection::if_named(&operator).await?;
    let cluster = State::fetch(&operator).await?;
    // The allocated resources omit the roles that the caller may not see.
    let with_tasks = cluster.live_tasks().map(|it| it.agent_id.value.as_str());
    let with_tasks: BTreeSet<&str> = with_tasks.collect();
    let is_busy = |agent: &&AgentState| {
        !agent.allocated_resources.is_empty() || with_tasks.contains(agent.id())
    };
    let mut waiting: Vec<&AgentState> = match &flags.agent {
        Some(word) => vec![lookup::find(Intent::Read, "agent", word, &cluster.agents)?],
        None => cluster.agents.iter().filter(is_busy).collect(),
    };
    let task_cpus = command_task_cpus(&cluster);
    let http = Http::default();
    let mut sampling = JoinSet::new();
    let mut rows = Vec::new();
    let mut code = ExitCode::SUCCESS;
    loop {
        while sampling.len() < CONCURRENCY
            && let Some(agent) = waiting.pop()
        {
            let (id, direct) = (agent.id().to_owned(), lookup::address_of(agent));
            let agent = Agent::new(http.clone(), target.masters.clone(), &id, direct);
            sampling.spawn(async move { (id, sample(agent).await) });
        }
        let Some(sampled) = sampling.join_next().await else {
            break;
        };
        match sampled? {
            (id, Ok([before, after])) => {
                let usage = |now: &Container| row(&cluster, &task_cpus, &id, &before, now);
                rows.extend(after.iter().filter_map(usage));
            }
            (id, Err(error)) => {
                let text = format!("no statistics from {}: {error}", cluster.hostname(&id));
                eprintln!("caprock: {}", output::visible(&text));
                code = ExitCode::FAILURE;
            }
        }
    }
    let (teams, gpus) = (teams_of_executors(&cluster), gpus_of_executors(&cluster));
    for row in &mut rows {
        let key = (row.framework_id.as_str(), row.id.as_str());
        row.team = teams.get(&key).map(|team| (*team).to_owned());
        let key = (row.agent_id.as_str(), key.0, key.1);
        row.gpus_allocated = gpus.get(&key).copied().unwrap_or_default();
    }
    rows.retain(|row| selection.lists(row.team()));
    let key = |row: &UsageRow| match flags.sort {
        Usage::Cpu => row.cpus_used.unwrap_or_default(),
        Usage::Memory => row.mem_used_mb,
    };
    rows.sort_by(|a, b| key(b).total_cmp(&key(a)).then_with(|| a.id.cmp(&b.id)));
    output::print(flags.query.output, &rows, "running tasks")?;
    Ok(code)
}

async fn sample(mut agent: Agent) -> Result<[Vec<Container>; 2], ClientError> {
    let before = agent.get_json("/containers").await?;
    tokio::time::sleep(INTERVAL).await;
    Ok([before, agent.get_json("/containers").await?])
}

/// Returns the teams by framework id and executor id. The default team's executors are missing.
fn teams_of_executors(cluster: &State) -> BTreeMap<(&str, &str), &str> {
    let owners = Owners::new(&cluster.frameworks);
    let teams = cluster.tasks.iter().filter_map(|task| {
        let executor = task.executor_id.as_ref().map_or(task.id(), |id| &id.value);
        Some((
            (task.framework_id.value.as_str(), executor),
            owners.team_of(task)?,
        ))
    });
    teams.collect()
}

/// Returns the GPUs of the tasks by agent id, framework id and executor id.
fn gpus_of_executors(cluster: &State) -> BTreeMap<(&str, &str, &str), f64> {
    let mut all = BTreeMap::new();
    for task in cluster.live_tasks() {
        let executor = task.executor_id.as_ref().map_or(task.id(), |id| &id.value);
        let key = (&*task.agent_id.value, &*task.framework_id.value, executor);
        for gpus in task.resources.iter().filter(|it| it.name == "gpus") {
            *all.entry(key).or_default() += gpus.scalar.map_or(0.0, |it| it.value);
        }
    }
    all
}

/// CPUs by framework id and task id.
type TaskCpus<'a> = BTreeMap<(&'a str, &'a str), f64>;

/// Returns the CPUs allocated to each command task. As in Mesos, its container's limit also
/// includes an allowance for the executor, which is not part of the allocation.
fn command_task_cpus(cluster: &State) -> TaskCpus<'_> {
    let mut all = TaskCpus::new();
    for task in cluster.live_tasks().filter(|it| it.executor_id.is_none()) {
        let cpus = task.resources.iter().filter(|it| it.name == "cpus");
        let cpus = cpus.filter_map(|it| Some(it.scalar.as_ref()?.value)).sum();
        all.insert((task.framework_id.value.as_str(), task.id()), cpus);
    }
    all
}

fn row(
    cluster: &State,
    task_cpus: &TaskCpus<'_>,
    agent: &str,
    before: &[Container],
    now: &Container,
) -> Option<UsageRow> {
    let used = now.statistics.as_ref()?;
    let before = before.iter().find(|it| it.container_id == now.container_id);
    let before = before.and_then(|before| before.statistics.as_ref());
    let before = before.filter(|before| before.timestamp < used.timestamp);
    let seconds = |of: &Statistics| of.cpus_user_time_secs + of.cpus_system_time_secs;
    let of_task = task_cpus.get(&(now.framework_id.as_str(), now.executor_id.as_str()));
    Some(UsageRow {
        id: now.executor_id.clone(),
        team: None,
        framework_id: now.framework_id.clone(),
        framework_name: cluster.framework_name(&now.framework_id).to_owned(),
        agent_id: agent.to_owned(),
        hostname: cluster.hostname(agent).to_owned(),
        cpus_used: before.map(|before| {
            (seconds(used) - seconds(before)).max(0.0) / (used.timestamp - before.timestamp)
        }),
        cpus_allocated: *of_task.unwrap_or(&used.cpus_soft_limit),
        mem_used_mb: used.mem_rss_bytes / BYTES_PER_MB,
        mem_limit_mb: used.mem_limit_bytes / BYTES_PER_MB,
        gpus_allocated: 0.0,
        gpus_used: now.gpus.used,
        gpu_mem_used_mb: now.gpus.mem_used_bytes.map(|it| it / BYTES_PER_MB),
        gpu_mem_total_mb: now.gpus.mem_total_bytes.map(|it| it / BYTES_PER_MB),
    })
}
