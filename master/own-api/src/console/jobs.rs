//! `/console/jobs`: the list, and with `?id` one job and a page of its tasks.
//!
//! The list shows the runs of a schedule as part of its row. With `?runs` they have rows of their
//! own, and `?schedule` lists only the runs of that schedule. `?task` limits an array to the index
//! of the task with that ID.

use std::collections::BTreeMap;
use std::time::Duration;

use caprock_health::{is_degraded, is_troubled};
use caprock_http::{Reply, reply};
use caprock_job_runner::access::{Census, Guarded};
use caprock_jobs::view::{State, Summary, Task};
use caprock_jobs::{Index, JobId, Spec};
use caprock_master_access::admission::Kind;
use caprock_master_access::owners;
use caprock_model::job_task::JobTaskId;
use caprock_model::{AgentId, Millis, team};
use caprock_process::clock;
use caprock_registry::Registry;
use http::StatusCode;
use serde::Serialize;
use serde_json::{Value, json};

use super::listing::{self, Key, Row};
use super::{Built, Parameters, Reader, not_found, tally, tasks, versions};

/// The overview names this many jobs that need attention, and counts the rest.
const TROUBLED_SHOWN: usize = 5;
/// A job runner that hangs must not delay the other parts of a response for longer than this.
const JOBS_TIMEOUT: Duration = Duration::from_secs(5);

/// Adds to a job of a list why it waits, and its place in the queue.
type Explain<'a> = &'a dyn Fn(&Summary) -> Summary;

/// A page of jobs, or of the tasks of one job.
#[derive(Serialize)]
pub(super) struct Shown {
    #[serde(flatten)]
    page: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<ShownJob>,
}

#[derive(Serialize)]
struct ShownJob {
    #[serde(flatten)]
    others: Value,
    spec: Spec,
}

pub(super) async fn show(reader: Reader) -> Built<Shown> {
    let Some(id) = reader.parameter("id").map(str::to_owned) else {
        let (with_runs, parameters) = (reader.flag("runs")?, reader.parameters.clone());
        let (admission, principal) = (&reader.console.admission, reader.caller.principal());
        let _permit = admission.request(Kind::JobRead, principal, 0).await?;
        let page = list(&reader, move |jobs, explain| {
            listing::page(rows(&jobs, explain, &parameters, with_runs), &parameters)
        });
        let page = page.await??;
        return Ok(Shown { page, job: None });
    };
    let missing = not_found("job", &id);
    let id = match id.parse::<JobId>() {
        Ok(_) => id,
        Err(_) => reader.selection.resolve(&id),
    };
    let task = reader.parameter("task").and_then(JobTaskId::parse);
    let (index, jobs) = (task.map(|task| Index(task.index)), &reader.console.jobs);
    let detail = jobs.show_as(&reader.caller, reader.last_known, id, move |job| {
        let mut detail = job.detail_of(index)?;
        detail.summary = job.with_outlook(detail.summary);
        Ok(detail)
    });
    let mut detail = detail.await.ok_or_else(not_ready)?.map_err(|_| missing)?;
    let undone = versions::preview(&reader, &detail).await?;
    let build = move |reader: &Reader| {
        crate::jobs::limits::annotate(&reader.console.job_context, &mut detail);
        let runs = std::mem::take(&mut detail.runs);
        let registry = reader.console.published.registry_to_keep();
        let name = detail.summary.name.as_str();
        let rows = runs.iter().map(|run| RunRow::new(name, run, &registry));
        // A schedule has no tasks. On its page, the parameters belong to the list of its runs.
        let none = Parameters::new();
        let is_schedule = detail.summary.is_scheduled();
        let page = listing::page(
            rows,
            if is_schedule {
                &none
            } else {
                &reader.parameters
            },
        )?;
        let mut others = json!(detail);
        others["state"] = state(&detail.summary).into();
        let hostnames = detail.timeline.iter().filter_map(|attempt| {
            let agent = registry.agent(&AgentId::from(attempt.agent.id.as_str()))?;
            Some((agent.id.as_str(), &agent.info.hostname))
        });
        others["hostnames"] = json!(hostnames.collect::<BTreeMap<_, _>>());
        let owner = owners::of_job(&detail.summary);
        others["may_change"] = reader.may.change_job(owner).into();
        if let Some(changes) = versions::compare(reader, &registry, &detail.summary)?.or(undone) {
            others["changes"] = json!(changes);
        }
        if let Some(fields) = others.as_object_mut() {
            fields.remove("spec");
        }
        let spec = detail.spec;
        let job = Some(ShownJob { others, spec });
        Ok(Shown { page, job })
    };
    reader.build(build).await
}

fn rows<'a>(
    jobs: &'a [Summary],
    explain: Explain<'a>,
    parameters: &'a Parameters,
    with_runs: bool,
) -> impl Iterator<Item = JobRow<'a>> {
    let schedules = jobs.iter().filter(|job| job.is_scheduled());
    let mut runs: BTreeMap<JobId, Vec<&Summary>> = schedules.map(|it| (it.id, vec![])).collect();
    for job in jobs {
        if let Some(siblings) = job.started_by.and_then(|id| runs.get_mut(&id)) {
            siblings.push(job);
        }
    }
    jobs.iter().filter_map(move |job| {
        let is_shown = match (parameters.get("schedule"), job.started_by) {
            (Some(wanted), schedule) => schedule.is_some_and(|id| id.to_string() == *wanted),
            (None, Some(id)) => with_runs || !runs.contains_key(&id),
            (None, None) => true,
        };
        let runs = runs.get(&job.id).cloned().unwrap_or_default();
        is_shown.then_some(JobRow { job, runs, explain })
    })
}

/// Returns the jobs' part of the overview, or null if the job runner does not respond.
pub(super) async fn health(reader: &Reader) -> Value {
    let health = count(reader, |census, explain| {
        let (jobs, others) = (census.listed, census.others);
        let now_ms = clock::wall().0;
        let mut states = BTreeMap::<&str, usize>::new();
        let others = others.into_iter().map(|(it, count)| (name_of(it), count));
        for (name, count) in jobs.iter().map(|job| (state(job), 1)).chain(others) {
            *states.entry(name).or_default() += count;
        }
        let troubled = jobs.iter().rev().filter(|job| is_troubled(job, now_ms));
        let shown = troubled.clone().take(TROUBLED_SHOWN);
        json!({
            "states": states,
            "troubled_count": troubled.count(),
            "troubled": shown.map(|job| summary_json(&explain(job))).collect::<Value>(),
        })
    });
    health.await.unwrap_or_default()
}

/// Builds a response from the selected jobs. Only the jobs that it shows need to be explained.
async fn list<T: Send + 'static>(
    reader: &Reader,
    build: impl FnOnce(Vec<Summary>, Explain<'_>) -> T + Send + 'static,
) -> Built<T> {
    let selection = reader.selection.clone();
    let built = (reader.console.jobs).view_as(&reader.caller, reader.last_known, move |jobs| {
        build(jobs.list(|team| selection.lists(team)), &jobs.explainer())
    });
    built.await.ok_or_else(not_ready)
}

/// Does the same for a response that shows only the jobs that are in trouble.
async fn count<T: Send + 'static>(
    reader: &Reader,
    build: impl FnOnce(Census, Explain<'_>) -> T + Send + 'static,
) -> Built<T> {
    let selection = reader.selection.clone();
    let built = (reader.console.jobs).view_as(&reader.caller, reader.last_known, move |jobs| {
        build(jobs.census(|team| selection.lists(team)), &jobs.explainer())
    });
    built.await.ok_or_else(not_ready)
}

/// Counts the jobs, unless the job runner does not respond.
pub(super) async fn counted_in_time(reader: &Reader) -> Option<Census> {
    let census = tokio::time::timeout(JOBS_TIMEOUT, count(reader, |census, _| census)).await;
    census.ok().and_then(Result::ok)
}

/// Lists the jobs, unless the job runner does not respond.
pub(super) async fn listed_in_time(reader: &Reader) -> Option<Vec<Summary>> {
    let jobs = tokio::time::timeout(JOBS_TIMEOUT, list(reader, |jobs, _| jobs)).await;
    jobs.ok().and_then(Result::ok)
}

/// Reads what the caller may see of the jobs, with the runner's time.
pub(super) async fn ask<T: Send + 'static>(
    reader: &Reader,
    read: impl FnOnce(&Guarded<'_>, Millis) -> T + Send + 'static,
) -> Result<T, Box<Reply>> {
    let answer = (reader.console.jobs).read_as(&reader.caller, reader.last_known, read);
    answer.await.ok_or_else(not_ready)
}

fn not_ready() -> Box<Reply> {
    let text = "The job queue is not ready, because the leader has just changed";
    Box::new(reply::text(StatusCode::SERVICE_UNAVAILABLE, text))
}

/// Returns the job's state as in the API, except that a service in trouble is degraded.
fn state(job: &Summary) -> &'static str {
    match is_degraded(job) {
        true => "degraded",
        false => name_of(job.state),
    }
}

fn name_of(state: State) -> &'static str {
    match state {
        State::Blocked => "blocked",
        State::Queued => "queued",
        State::Running => "running",
        State::Scheduled => "scheduled",
        State::Cancelling => "cancelling",
        State::Succeeded => "succeeded",
        State::Failed => "failed",
        State::Cancelled => "cancelled",
    }
}

fn summary_json(job: &Summary) -> Value {
    let mut value = json!(job);
    value["state"] = state(job).into();
    value
}

struct JobRow<'a> {
    job: &'a Summary,
    /// The runs of a schedule, the oldest first.
    runs: Vec<&'a Summary>,
    explain: Explain<'a>,
}

impl Row for JobRow<'_> {
    const COLUMNS: &'static [&'static str] =
        &["-active", "name", "kind", "state", "user", "submitted"];

    fn state(&self) -> &str {
        state(self.job)
    }

    fn text(&self) -> String {
        let job = self.job;
        let labels = job.labels.iter();
        let labels: String = labels.map(|(name, it)| format!(" {name}={it}")).collect();
        let name = team::qualify(&job.name, job.team.as_deref());
        let submitter = job.on_behalf_of.as_ref().or(job.principal.as_ref());
        let submitter = submitter.map(|it| format!(" {it}")).unwrap_or_default();
        format!(
            "{} {name} {} {}{submitter}{labels}",
            job.id, job.kind, job.user
        )
    }

    fn key(&self, column: &str) -> Key<'_> {
        let (job, id) = (self.job, self.job.id.0 as f64);
        match column {
            // Unfinished jobs come first, and the newest first within both groups.
            "active" if job.state.is_finished() => Key::Number(-1.0 / (id + 1.0)),
            "name" => Key::text(&job.name),
            "kind" => Key::text(job.kind.as_str()),
            "state" => Key::text(state(job)),
            "user" => Key::text(&job.user),
            _ => Key::Number(id),
        }
    }

    fn to_json(&self) -> Value {
        let mut value = summary_json(&(self.explain)(self.job));
        if let Some(last) = self.runs.last() {
            value["run_states"] = tally(self.runs.iter().map(|run| state(run)));
            value["last_run"] = summary_json(&(self.explain)(last));
        }
        value
    }
}

struct RunRow<'a> {
    job_name: &'a str,
    run: &'a Task,
    /// The agent's hostname, or its address if it has left the cluster.
    hostname: &'a str,
}

impl<'a> RunRow<'a> {
    fn new(job_name: &'a str, run: &'a Task, registry: &'a Registry) -> Self {
        let hostname = run.agent.as_ref().map_or("", |agent| {
            let known = registry.agent(&AgentId::from(agent.id.as_str()));
            known.map_or(&agent.address, |known| &known.info.hostname)
        });
        Self {
            job_name,
            run,
            hostname,
        }
    }
}

impl Row for RunRow<'_> {
    const COLUMNS: &'static [&'static str] = &["index", "state", "agent", "failures"];

    fn state(&self) -> &str {
        self.run.state.as_str()
    }

    fn text(&self) -> String {
        let id = self.run.id.as_deref().unwrap_or_default();
        let name = tasks::instance_name(self.job_name, self.run.index.0);
        format!("{id} {name} {} {}", self.hostname, self.run.message)
    }

    fn key(&self, column: &str) -> Key<'_> {
        match column {
            "state" => Key::text(self.state()),
            "agent" => Key::text(self.hostname),
            "failures" => Key::Number(self.run.failures.into()),
            _ => Key::Number(self.run.index.0.into()),
        }
    }

    fn to_json(&self) -> Value {
        let mut value = json!(self.run);
        value["hostname"] = self.hostname.into();
        value
    }
}
