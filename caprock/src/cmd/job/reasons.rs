//! Reports why a command still waits for a job, with the facts that `caprock job status` shows.

use caprock_jobs::view::{Detail, RunState, Task};

use super::{list, name_of};
use crate::output::{self, first_paragraph};

const PREVIOUS: &str = "previous attempt: ";

/// The reasons that were printed last. Each is printed again only after it has changed.
#[derive(Clone, Debug, Default)]
pub struct Reasons {
    of_job: String,
    of_task: String,
}

impl Reasons {
    /// Prints what is new to stderr.
    pub fn report(&mut self, detail: &Detail) {
        let job = &detail.summary;
        let print = |text: &str| {
            let name = name_of(job);
            let line = format!("job {} ({name}): {text}", job.id);
            eprintln!("{}", output::one_line(&line));
        };
        let reason = of_job(detail);
        if !reason.is_empty() && reason != self.of_job {
            // The expected start drifts, so it is no cause for another line.
            let start = job.expected_start.map(list::time_until);
            let start = start.map(|it| format!("; expected to start {it}"));
            print(&format!("{reason}{}", start.unwrap_or_default()));
            self.of_job = reason;
        }
        // The tasks of a job usually share their problem, so one stands for all.
        let mut runs = detail.runs.iter();
        if let Some((index, problem)) = runs.find_map(|it| Some((it.index, of_task(it)?)))
            && problem != self.of_task
            && !self.of_job.contains(problem.trim_start_matches(PREVIOUS))
        {
            print(&format!("task {index}: {problem}"));
            self.of_task = problem;
        }
    }
}

fn of_job(detail: &Detail) -> String {
    let reason = list::cause(&detail.summary);
    match &detail.summary.obstacle {
        Some(obstacle) if reason.is_empty() => format!("waits for {obstacle}"),
        Some(obstacle) => format!("{reason}; waits for {obstacle}"),
        None => reason,
    }
}

/// Returns what keeps a task from becoming ready or finishing. An ordinary start is no problem.
fn of_task(task: &Task) -> Option<String> {
    let is_cause = |it: &&str| ![RunState::Starting.as_str(), task.state.as_str()].contains(it);
    if let Some(cause) = task.unready_message.as_deref().filter(is_cause) {
        return Some(first_paragraph(cause).to_owned());
    }
    let failure = match task.state {
        RunState::Unreachable => return Some("no contact with its agent".to_owned()),
        _ if task.failures == 0 || task.ready == Some(true) => return None,
        RunState::Waiting => &task.message,
        RunState::Starting | RunState::Running => &task.attempts.last()?.message,
        _ => return None,
    };
    let failure = first_paragraph(failure);
    (!failure.is_empty()).then(|| format!("{PREVIOUS}{failure}"))
}
