//! `caprock job logs`: the output of a job's tasks, read from their sandboxes.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use caprock_client::http::Http;
use caprock_client::{Agent, Operator};
use caprock_jobs::Index;
use caprock_jobs::timeline::EndReason;
use caprock_jobs::view::{Detail, NoLog, Task};
use caprock_model::job_task::JobTaskId;

use super::reasons::Reasons;
use super::{Client, list};
use crate::block_on;
use crate::cli::LogsFlags;
use crate::cmd::last_known;
use crate::cmd::outage::is_outage;
use crate::cmd::run::output::{Output, is_not_found};
use crate::output::{Format, exit_when_closed, one_line};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REFRESH_WAIT: Duration = Duration::from_millis(500);

pub fn run(flags: &LogsFlags) -> anyhow::Result<ExitCode> {
    if flags.follow {
        exit_when_closed();
    }
    block_on(follow(flags))?
}

/// The output of one task.
struct Log {
    output: Output,
    /// The task is terminal, and its output was read or is lost.
    is_done: bool,
    /// The sidecar that ended the task. The containers after it may never have started.
    failed_sidecar: Option<String>,
    /// The last message of a task that is terminal and has never run.
    never_started: Option<String>,
    /// The agent could not launch the task, so any output is the agent's.
    is_launch_failure: bool,
    /// The last attempt to read failed.
    has_failed: bool,
}

async fn follow(flags: &LogsFlags) -> anyhow::Result<ExitCode> {
    let client = Client::with_failover_timeout(&flags.target);
    let http = Http::default();
    let find = async |operator: &Operator| {
        let client = Client::with_operator(&flags.target, operator.clone());
        client.detail(&flags.job).await
    };
    let mut detail = last_known::read(&flags.target, &client.operator, find).await?;
    let job = detail.summary.id.to_string();
    let (mut refresh, mut is_refreshing) = (Box::pin(client.detail(&job)), false);
    let mut logs: BTreeMap<String, Log> = BTreeMap::new();
    let mut tail = flags.tail;
    let mut reasons = Reasons::default();
    loop {
        let tasks = selected(&detail, flags)?;
        // A task may have been replaced by a new attempt since the last poll. Print its remaining
        // output.
        for (id, log) in &mut logs {
            if !log.is_done && !tasks.iter().any(|task| task.id.as_ref() == Some(id)) {
                log.print(id, true, false).await?;
            }
        }
        for task in &tasks {
            let (Some(id), Some(agent)) = (&task.id, &task.agent) else {
                continue;
            };
            let log = logs.entry(id.clone()).or_insert_with(|| {
                let masters = flags.target.masters.clone();
                let agent = Agent::new(http.clone(), masters, &agent.id, Some(&agent.address));
                let several = detail.runs.len() > 1;
                let (framework, sidecar) = (&detail.framework_id, flags.sidecar.as_ref());
                let mut output = Output::new(agent, framework, id, several);
                if task.has_sidecars == Some(true) {
                    let member =
                        sidecar.map_or_else(|| id.clone(), |name| JobTaskId::of_sidecar(id, name));
                    output = output.in_group(framework, id, &member);
                }
                if let Some(lines) = tail {
                    output.keep_last_lines(lines);
                }
                if flags.stderr {
                    output.keep_only_stderr();
                }
                if flags.output == Format::Json {
                    output.write_as_json(id);
                }
                Log {
                    output,
                    is_done: false,
                    failed_sidecar: None,
                    never_started: None,
                    is_launch_failure: false,
                    has_failed: false,
                }
            });
            let has_ended = task.ended_at.is_some();
            log.failed_sidecar = failed_sidecar(task)
                .filter(|name| flags.sidecar.as_deref() != Some(name))
                .map(str::to_owned);
            log.never_started = never_started(&detail, task).then(|| task.message.clone());
            log.is_launch_failure = task.reason == Some(EndReason::LaunchFailure);
            let is_starting = !has_ended && task.started_at.is_none();
            log.print(id, has_ended, is_starting).await?;
            if is_starting && !flags.follow && log.output.is_empty() {
                eprintln!("task {} has not started yet", one_line(id));
            }
        }
        // All output of a task that starts later is new.
        tail = None;
        if !flags.follow || detail.summary.state.is_finished() {
            break;
        }
        if logs.values().all(|log| log.is_done) {
            reasons.report(&detail);
        }
        // The output of the known tasks must not wait for a leader.
        if !is_refreshing {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let answer = tokio::time::timeout(REFRESH_WAIT, &mut refresh).await;
        is_refreshing = answer.is_err();
        let is_readable = logs.values().any(|log| !log.is_done && !log.has_failed);
        match answer {
            Ok(Ok(new)) => detail = new,
            Ok(Err(error)) if is_readable && is_outage(&error) => {
                let text = format!("cannot look for new tasks: {error:#}");
                eprintln!("warning: {}", crate::output::visible(&text));
            }
            Ok(Err(error)) => return Err(error),
            Err(_) => continue,
        }
        refresh.set(client.detail(&job));
    }
    if logs.is_empty() {
        let reason = one_line(&list::cause(&detail.summary));
        let separator = if reason.is_empty() { "" } else { ": " };
        eprintln!("job {job} has no task with output{separator}{reason}");
    }
    for log in logs.values_mut() {
        for piece in log.output.rest() {
            piece.write().context("cannot write the output")?;
        }
    }
    Ok(match logs.values().any(|log| log.has_failed) {
        true => ExitCode::FAILURE,
        false => ExitCode::SUCCESS,
    })
}

/// Returns whether a task is terminal and its command has not run. A job whose details have expired
/// may lack the start time of a task that has run.
fn never_started(detail: &Detail, task: &Task) -> bool {
    let is_known = !detail.details_expired || task.reason == Some(EndReason::LaunchFailure);
    let has_exited = task.end.exit_code.is_some() || task.reason == Some(EndReason::Completed);
    // A sidecar that has failed has output of its own.
    let has_run = task.started_at.is_some() || has_exited || failed_sidecar(task).is_some();
    task.ended_at.is_some() && is_known && !has_run
}

/// Returns the tasks whose output the user asked for.
fn selected(detail: &Detail, flags: &LogsFlags) -> anyhow::Result<Vec<Task>> {
    let job = detail.summary.id;
    if detail.details_expired && detail.runs.is_empty() {
        bail!(NoLog::Expired(job));
    }
    let is_missing = |index: &Index| detail.runs.iter().all(|task| task.index != *index);
    if let Some(index) = flags.index.map(Index).filter(is_missing) {
        bail!(NoLog::Index(job, index));
    }
    let is_selected = |task: &&Task| flags.index.is_none_or(|index| index == task.index.0);
    let runs = detail.runs.iter().filter(is_selected);
    let mut tasks = match flags.previous {
        true => previous_attempts(runs),
        false => runs.cloned().collect(),
    };
    if flags.previous && tasks.is_empty() {
        bail!("job {job} has no previous attempt");
    }
    let Some(name) = &flags.sidecar else {
        return Ok(tasks);
    };
    // During an update and after a rollback, tasks may have other sidecars than the definition.
    tasks.retain(|task| task.has_sidecars == Some(true));
    let has_other_version = |task: &Task| task.version != Some(detail.version);
    let may_have_it = detail.history.len() > 1 && tasks.iter().any(has_other_version);
    if may_have_it || detail.spec.sidecars.iter().any(|it| it.name == *name) {
        return Ok(tasks);
    }
    let mut attempts = detail.runs.iter().filter_map(|task| task.attempts.last());
    if !flags.previous && detail.history.len() > 1 && attempts.any(|it| it.has_sidecars) {
        bail!(
            "the current version of job {job} has no sidecar '{name}': add --previous for the \
             attempt of an update that was rolled back"
        );
    }
    bail!("job {job} has no sidecar '{name}': see 'caprock job status {job}'")
}

fn previous_attempts<'a>(runs: impl Iterator<Item = &'a Task>) -> Vec<Task> {
    let previous = |task: &Task| {
        let attempt = task.attempts.last()?;
        Some(Task {
            id: Some(attempt.id.clone()),
            agent: Some(attempt.agent.clone()),
            started_at: attempt.started_at,
            ended_at: Some(attempt.ended_at),
            reason: Some(attempt.reason),
            message: attempt.message.clone(),
            end: attempt.end.clone(),
            has_sidecars: Some(attempt.has_sidecars),
            version: None,
            ..task.clone()
        })
    };
    runs.filter_map(previous).collect()
}

/// Returns the name of the sidecar that has ended a task.
fn failed_sidecar(task: &Task) -> Option<&str> {
    task.end.failed_sidecar.as_deref().or_else(|| {
        // The records of tasks that ended under 0.6.0 or earlier name it only in the message.
        let (id, _) = task.message.strip_prefix("Sidecar ")?.split_once(' ')?;
        let is_own = JobTaskId::main_of(id) == task.id.as_deref();
        JobTaskId::parse(id)?.sidecar.filter(|_| is_own)
    })
}

impl Log {
    /// Prints what the task wrote since the last call. An unreachable agent is reported once, and
    /// does not hide the output of other tasks.
    async fn print(&mut self, id: &str, has_ended: bool, is_starting: bool) -> anyhow::Result<()> {
        if self.is_done {
            return Ok(());
        }
        self.is_done = has_ended;
        let failure = loop {
            match self.output.read_next().await {
                Ok(Some(piece)) => piece.write().context("cannot write the output")?,
                Ok(None) => break None,
                // The agent has not created the sandbox yet, so all later output is new.
                Err(error) if is_starting && is_not_found(&error) => {
                    self.output.keep_all_lines();
                    break None;
                }
                Err(error) if error.access_problem().is_some() => {
                    return Err(error).context(format!("cannot read the output of {id}"));
                }
                Err(error) => break Some(error),
            }
        };
        let has_no_own_output = self.is_launch_failure || self.output.is_empty();
        let is_absent = has_no_own_output && failure.as_ref().is_none_or(is_not_found);
        if let Some(message) = self.never_started.as_ref().filter(|_| is_absent) {
            let text = Output::describe_never_started(id, message);
            eprintln!("caprock: {}", one_line(&text));
        } else if let Some(error) = failure.as_ref().filter(|_| !self.has_failed) {
            let text = match self.failed_sidecar.as_ref().filter(|_| is_not_found(error)) {
                Some(name) => format!(
                    "{id} has no such output, because the sidecar '{name}' failed first: see its \
                     output with --sidecar {name}"
                ),
                None => Output::describe_failure(id, error),
            };
            eprintln!("caprock: {}", crate::output::visible(&text));
        }
        self.has_failed = failure.is_some();
        Ok(())
    }
}
