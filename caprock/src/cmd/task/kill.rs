//! `caprock task kill`: kills tasks and reports each one. A failure does not stop the others.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context;
use caprock_client::{ClientError, Operator};
use caprock_model::task::is_terminal;
use caprock_proto::mesos::v1::{Task, TaskState};
use serde_json::{Value, json};

use super::{is_among, live_tasks};
use crate::cli::operate::KillFlags;
use crate::cmd::interaction::{confirm, report};
use crate::cmd::job::task_names;
use crate::cmd::lookup::{self, Intent, Named, State};
use crate::connection;
use crate::output::{self, Format, visible};
use crate::teams::Selection;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// If a kill takes longer than this, the command reports that it is waiting.
const QUIET: Duration = Duration::from_secs(2);
const DEADLINE_PASSED: u8 = 124;

/// The progress of one argument.
enum Outcome<'a> {
    Live(&'a Task),
    Killed,
    AlreadyTerminal,
    Failed(anyhow::Error),
}

/// The ID of each task, or the argument if it names none, with its outcome.
type Outcomes<'a> = Vec<(&'a str, Outcome<'a>)>;

pub async fn run(flags: &KillFlags) -> anyhow::Result<ExitCode> {
    let grace_ms = flags.grace_period.map(|it| u32::try_from(it.as_millis()));
    let grace_ms = grace_ms.transpose().ok();
    let grace_ms = grace_ms.context("the grace period is limited to 49 days")?;
    let operator = lookup::operator(&flags.query.target);
    let selection = Selection::fetch(&operator).await?;
    let cluster = State::fetch(&operator).await?;
    let mut outcomes = Outcomes::new();
    let mut victims = Vec::new();
    for word in &flags.tasks {
        let framework = flags.framework.as_deref();
        let found = task_names::resolve(&operator, (&cluster, &selection), word, framework).await;
        let found = found.and_then(|id| {
            Ok(cluster.task(Intent::Change, &selection, "task", &id, framework, |_| true)?)
        });
        outcomes.push(match found {
            Ok(task) if is_terminal(task.state()) => (task.id(), Outcome::AlreadyTerminal),
            Ok(task) => {
                let host = cluster.hostname(&task.agent_id.value);
                victims.push(format!("task {} on {host}", task.id()));
                (task.id(), Outcome::Live(task))
            }
            Err(error) => (word.as_str(), Outcome::Failed(error)),
        });
    }
    if !victims.is_empty() {
        let action = format!("kill {}", victims.join(", "));
        confirm(flags.confirmation.yes, &action)?;
    }
    for (_, outcome) in &mut outcomes {
        if let Outcome::Live(task) = *outcome {
            let sent = send(&operator, task, grace_ms).await;
            *outcome = sent.unwrap_or_else(Outcome::Failed);
        }
    }
    if let Err(error) = wait(&operator, &mut outcomes, flags.deadline).await {
        for (id, outcome) in outcomes.iter_mut().filter(|(_, it)| is_live(it)) {
            let text = format!("the kill of task {id} was accepted, but not confirmed: {error}");
            *outcome = Outcome::Failed(anyhow::anyhow!(text));
        }
    }
    report_all(flags.query.output, outcomes)
}

fn is_live(outcome: &Outcome<'_>) -> bool {
    matches!(outcome, Outcome::Live(_))
}

async fn send<'a>(
    operator: &Operator,
    task: &'a Task,
    grace_ms: Option<u32>,
) -> anyhow::Result<Outcome<'a>> {
    let request = json!({
        "framework_id": task.framework_id.value, "task_id": task.id(), "grace_period_ms": grace_ms,
    });
    match operator.post_path("/kill-task", request.to_string()).await {
        Ok(_) => Ok(Outcome::Live(task)),
        Err(ClientError::Status { status: 409, .. })
            if !is_among(task, &live_tasks(operator).await?) =>
        {
            Ok(Outcome::AlreadyTerminal)
        }
        Err(error) => Err(error).context(format!("cannot kill task {}", task.id())),
    }
}

/// Waits until no task is live, or until the deadline.
async fn wait(
    operator: &Operator,
    outcomes: &mut Outcomes<'_>,
    deadline: Duration,
) -> Result<(), ClientError> {
    let (started, mut reported) = (Instant::now(), None);
    let any_live = |outcomes: &Outcomes<'_>| outcomes.iter().any(|(_, it)| is_live(it));
    while any_live(outcomes) {
        let live = live_tasks(operator).await?;
        for (_, outcome) in outcomes.iter_mut() {
            if matches!(outcome, Outcome::Live(task) if !is_among(task, &live)) {
                *outcome = Outcome::Killed;
            }
        }
        if !any_live(outcomes) || started.elapsed() >= deadline {
            break;
        }
        let is_unreachable = |(_, outcome): &(&str, Outcome<'_>)| {
            let mut unreachable = live
                .iter()
                .filter(|it| it.state() == TaskState::TaskUnreachable);
            matches!(outcome, Outcome::Live(task)
                if unreachable.any(|it| is_among(task, std::slice::from_ref(it))))
        };
        let reason = if outcomes.iter().any(is_unreachable) {
            "waiting for the task's agent, which is unreachable"
        } else {
            "waiting for the task to exit within its grace period"
        };
        if started.elapsed() >= QUIET && reported.replace(reason) != Some(reason) {
            eprintln!("{reason}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Prints one line for each task. With several tasks, JSON is one list.
fn report_all(format: Format, outcomes: Outcomes<'_>) -> anyhow::Result<ExitCode> {
    let is_list = format == Format::Json && outcomes.len() > 1;
    let has_failure = outcomes.iter().any(|it| matches!(it.1, Outcome::Failed(_)));
    let is_late = outcomes.iter().any(|(_, it)| is_live(it));
    let mut list = Vec::<Value>::new();
    for (id, outcome) in outcomes {
        let (result, error) = match outcome {
            Outcome::Killed => ("killed", None),
            Outcome::AlreadyTerminal => ("already terminal", None),
            Outcome::Live(_) => {
                let text = format!("task {id} is not terminal yet: see `caprock task status {id}`");
                ("killing", Some(text))
            }
            Outcome::Failed(error) => ("failed", Some(format!("{:#}", connection::explain(error)))),
        };
        let mut entry = json!({"id": id, "name": id, "result": result});
        if let Some(error) = error {
            eprintln!("caprock: {}", visible(error.trim_end()));
            entry["error"] = error.into();
        } else if !is_list {
            // The exit status covers all tasks.
            let _ = report(format, id, id, result)?;
        }
        list.push(entry);
    }
    if is_list {
        output::print_one(&list)?;
    }
    Ok(match (has_failure, is_late) {
        (true, _) => ExitCode::FAILURE,
        (false, true) => ExitCode::from(DEADLINE_PASSED),
        (false, false) => ExitCode::SUCCESS,
    })
}
