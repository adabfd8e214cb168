//! `caprock job list`: lists jobs.

use std::process::ExitCode;

use caprock_jobs::view::{Counts, State, Summary};
use serde::Serialize;

use super::Client;
use crate::block_on;
use crate::cli::QueryFlags;
use crate::output::{self, Row, first_paragraph};

#[derive(Serialize)]
#[serde(transparent)]
struct JobRow(Summary);

impl Row for JobRow {
    const TITLES: &'static [&'static str] = &[
        "ID", "NAME", "KIND", "STATE", "TASKS", "USER", "AGE", "REASON",
    ];
    const TEAM_COLUMN: usize = 2;

    fn team(&self) -> Option<&str> {
        self.0.team.as_deref()
    }

    fn cells(&self) -> Vec<String> {
        let Self(job) = self;
        vec![
            job.id.to_string(),
            job.name.clone(),
            job.kind.clone(),
            word(job.state).to_owned(),
            tasks(&job.tasks),
            job.user.clone(),
            output::ago(
                job.submitted_at.0.saturating_mul(1_000_000),
                output::now_ms(),
            ),
            match (job.next_start, first_paragraph(&job.reason)) {
                (Some(next), "") => format!("next at {}", output::utc(next.0)),
                (Some(next), reason) => format!("next at {}; {reason}", output::utc(next.0)),
                (None, reason) => reason.to_owned(),
            },
        ]
    }
}

pub fn run(all: bool, flags: &QueryFlags) -> anyhow::Result<ExitCode> {
    let client = Client::new(&flags.target);
    let path = match all {
        true => "/jobs?all",
        false => "/jobs",
    };
    let jobs: Vec<Summary> = block_on(client.get(path))??;
    let rows: Vec<JobRow> = jobs.into_iter().map(JobRow).collect();
    let what = match all {
        true => "jobs",
        false => "unfinished jobs; --all also shows finished ones",
    };
    output::print(flags.output, &rows, what)?;
    Ok(ExitCode::SUCCESS)
}

pub fn word(state: State) -> &'static str {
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

/// Formats task counts, such as `3 running, 7 waiting`.
pub fn tasks(counts: &Counts) -> String {
    let parts = [
        (counts.running, "running"),
        (counts.waiting, "waiting"),
        (counts.succeeded, "succeeded"),
        (counts.failed, "failed"),
        (counts.cancelled, "cancelled"),
    ];
    let some = parts.iter().filter(|(count, _)| *count > 0);
    let some: Vec<String> = some
        .map(|(count, what)| format!("{count} {what}"))
        .collect();
    some.join(", ")
}
