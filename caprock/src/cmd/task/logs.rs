//! `caprock task logs`: prints the output of a task.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use caprock_client::Operator;
use caprock_client::sandbox::LogChunk;
use caprock_model::task::is_terminal;
use caprock_proto::mesos::v1::{Task, TaskState};

use super::{Found, is_among, live_tasks};
use crate::cli::operate::{OneTask, TaskLogsFlags};
use crate::cmd::lookup::{self, Named};
use crate::cmd::outage::Outage;
use crate::cmd::run::output::{is_not_found, start_of_tail, warn_if_skipped};
use crate::json_lines::JsonLines;
use crate::output::{self, Format};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between polls of the task's state. It is long, because listing all tasks costs the
/// leader more than reading a file costs the agent.
const STATE_INTERVAL: Duration = Duration::from_secs(2);
/// How long `--follow` waits for an agent that restarts, or for any master.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

pub async fn run(flags: &TaskLogsFlags) -> anyhow::Result<ExitCode> {
    if flags.follow {
        output::exit_when_closed();
    }
    let mut found = Found::even_without_leader(&flags.task, &flags.target).await?;
    let mut end = Box::pin(until_terminal(
        lookup::operator(&flags.target),
        found.task.clone(),
    ));
    let file = if flags.stderr { "stderr" } else { "stdout" };
    let path = found.path_of(file);
    // The agent may not have created the sandbox yet, and then there is nothing to skip.
    let is_staging = found.task.state() == TaskState::TaskStaging;
    let mut offset = match flags.tail {
        Some(lines) => match start_of_tail(&mut found.agent, &path, lines).await {
            Err(error) if !(is_staging && is_not_found(&error)) => {
                return Err(found.unreadable(file, error));
            }
            start => start.unwrap_or_default(),
        },
        None => 0,
    };
    let mut is_last_pass = !flags.follow || is_terminal(found.task.state());
    let mut failing_since = None;
    let mut lines = (flags.output == Format::Json).then(|| JsonLines::new(found.task.id(), file));
    while !output::is_closed() {
        match found.agent.read(&path, offset).await {
            Ok(LogChunk {
                offset: start,
                data,
            }) if !data.is_empty() => {
                warn_if_skipped(offset, start);
                offset = start + data.len() as u64;
                failing_since = None;
                match &mut lines {
                    Some(lines) => output::write_out(lines.convert(&data).as_bytes())?,
                    None => output::write_out(&data)?,
                }
                continue;
            }
            Ok(_) if is_last_pass => break,
            Ok(_) => failing_since = None,
            Err(error) if is_last_pass || error.access_problem().is_some() => {
                return Err(found.unreadable(file, error));
            }
            Err(error) if is_staging && offset == 0 && is_not_found(&error) => {}
            Err(error) => {
                let error = found.unreadable(file, error);
                let since = failing_since.get_or_insert_with(|| {
                    let text = format!("{error:#}");
                    eprintln!("caprock: {}; retrying", output::visible(&text));
                    Instant::now()
                });
                if since.elapsed() > OUTAGE_MAX {
                    return Err(error);
                }
            }
        }
        // The output must not wait for a leader.
        if let Ok(ended) = tokio::time::timeout(POLL_INTERVAL, &mut end).await {
            ended?;
            is_last_pass = true;
            if is_staging && offset == 0 {
                read_outcome(&mut found.task, flags).await;
            }
        }
    }
    // With --follow, the task may have started since it was read.
    let is_current = !flags.follow || is_terminal(found.task.state());
    if let Some(reason) = found
        .why_not_started()
        .filter(|_| offset == 0 && is_current)
    {
        eprintln!("caprock: {}", output::one_line(&reason));
    }
    if let Some(lines) = lines {
        output::write_out(lines.finish().as_bytes())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads a task again after it has become terminal, to learn whether it has ever started.
async fn read_outcome(task: &mut Task, flags: &TaskLogsFlags) {
    let named = OneTask {
        task: task.id().to_owned(),
        framework: Some(task.framework_id.value.clone()),
    };
    match Box::pin(Found::even_without_leader(&named, &flags.target)).await {
        Ok(found) => *task = found.task,
        Err(error) => {
            let text = format!("cannot read the task's last state: {error:#}");
            eprintln!("warning: {}", output::visible(&text));
        }
    }
}

async fn until_terminal(operator: Operator, task: Task) -> anyhow::Result<()> {
    let mut outage = Outage::default();
    loop {
        tokio::time::sleep(STATE_INTERVAL).await;
        match live_tasks(&operator).await {
            Ok(live) if is_among(&task, &live) => outage.end(),
            Ok(_) => return Ok(()),
            Err(error) => outage.tolerate(error.into(), None).await?,
        }
    }
}
