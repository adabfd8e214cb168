//! Shows the last lines of a failed task, for `job status` and the commands that wait for a job.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use caprock_client::http::Http;
use caprock_client::{Agent, ClientError, sandbox};
use caprock_jobs::timeline::{self, EndReason};
use caprock_jobs::view::{Attempt, AttemptState, Detail, RunState, State};

use super::Client;
use crate::cmd::run::output::Output;
use crate::output;

/// The number of lines of each stream, and the bytes in which they are looked for.
const LINES: usize = 10;
const BYTES: u64 = 4096;
/// An agent that does not respond must not delay the result for long.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A command that waits for many jobs shows the output of this many.
const REPORTS_MAX: usize = 3;

static REPORTS: AtomicUsize = AtomicUsize::new(0);

/// The task whose output explains a failure.
struct Culprit<'a> {
    id: &'a str,
    agent: &'a timeline::Agent,
    has_sidecars: bool,
}

/// Prints the end of the output of a failed task to stderr. It prints nothing if no task has run,
/// and the failure to read it is no error of the command.
pub async fn report(client: &Client, detail: &Detail) {
    if let Some(task) = culprit(detail)
        && REPORTS.fetch_add(1, Ordering::Relaxed) < REPORTS_MAX
    {
        print(client, detail, task).await;
    }
}

/// Works like [`report`], if the job has failed or is a service that is down after a failure.
pub async fn report_if_failing(client: &Client, detail: &Detail) {
    let (job, last) = (&detail.summary, detail.timeline.last());
    let has_stopped_itself =
        |it: &Attempt| it.state != AttemptState::Killed || it.reason == EndReason::FailedCheck;
    let is_down = job.is_service() && job.tasks.waiting > 0;
    let is_failing = job.state == State::Failed
        || job.crashes.is_some()
        || (is_down && last.is_some_and(has_stopped_itself));
    if let Some(task) = culprit(detail).filter(|_| is_failing) {
        print(client, detail, task).await;
    }
}

async fn print(client: &Client, detail: &Detail, task: Culprit<'_>) {
    let (masters, at) = (client.masters.clone(), task.agent);
    let mut agent = Agent::new(Http::default(), masters, &at.id, Some(&at.address));
    let id = output::visible(task.id);
    let printing = async {
        for stream in ["stdout", "stderr"] {
            let file = match task.has_sidecars {
                true => format!("tasks/{}/{stream}", task.id),
                false => stream.to_owned(),
            };
            let path = sandbox::path_of(&detail.framework_id, task.id, &file);
            let bytes = read_end(&mut agent, &path).await?;
            let lines = last_lines(&bytes);
            if !lines.is_empty() {
                eprintln!("the {stream} of task {id} ends with:\n{lines}");
            }
        }
        Ok::<(), ClientError>(())
    };
    match tokio::time::timeout(TIMEOUT, Box::pin(printing)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => eprintln!("{}", Output::describe_failure(task.id, &error)),
        Err(_) => {
            eprintln!("the agent of task {id} does not respond: try 'caprock task logs {id}'");
        }
    }
}

/// Returns the first failed task of a batch job. For a service it is the last instance of its
/// newest version that has failed, or else one that is not ready.
fn culprit(detail: &Detail) -> Option<Culprit<'_>> {
    if matches!(detail.summary.state, State::Cancelling | State::Cancelled) {
        return None;
    }
    let newest = detail.history.last().map(|it| it.version);
    let attempts = detail.timeline.iter().filter(|_| newest.is_some());
    let attempts = attempts.filter(|it| it.version == newest && it.started_at.is_some());
    // An instance that never became ready is stopped by the rollback.
    let attempt = attempts.max_by_key(|it| (it.reason != EndReason::Rollback, it.ended_at));
    if let Some(attempt) = attempt {
        return Some(Culprit {
            id: &attempt.id,
            agent: &attempt.agent,
            has_sidecars: attempt.has_sidecars,
        });
    }
    let runs = detail.runs.iter();
    let mut runs = runs.flat_map(|run| [run].into_iter().chain(run.replaces.as_deref()));
    let run = runs.find(|it| it.state == RunState::Failed || it.ready == Some(false))?;
    run.started_at?;
    Some(Culprit {
        id: run.id.as_deref()?,
        agent: run.agent.as_ref()?,
        has_sidecars: run.has_sidecars == Some(true),
    })
}

/// Reads the last [`BYTES`] of a log, which may span two rotated files.
async fn read_end(agent: &mut Agent, path: &str) -> Result<Vec<u8>, ClientError> {
    let size = agent.size(path).await?;
    let (mut bytes, mut offset) = (Vec::new(), size.saturating_sub(BYTES));
    while offset < size {
        let chunk = agent.read(path, offset).await?;
        if chunk.data.is_empty() {
            break;
        }
        offset = chunk.offset + chunk.data.len() as u64;
        bytes.extend_from_slice(&chunk.data);
    }
    Ok(bytes)
}

/// Returns the last lines, indented and without the characters that a terminal would interpret.
fn last_lines(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let lines: Vec<&str> = text.trim_end().lines().collect();
    let last = lines[lines.len().saturating_sub(LINES)..].iter();
    let last = last.map(|line| format!("  {}", output::visible(&line.replace('\t', "    "))));
    last.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_lines_are_shown_and_cannot_control_the_terminal() {
        assert_eq!(last_lines(b"\n"), "");
        let text = format!("{}\tat main\n\x1b[2J\n\n", "early\n".repeat(20));
        let shown = last_lines(text.as_bytes());
        assert_eq!(shown.lines().count(), LINES);
        assert!(shown.contains("      at main\n") && !shown.contains('\x1b'));
    }
}
