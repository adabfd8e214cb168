//! The earlier attempts that `caprock job status` shows below the tasks.

use caprock_jobs::view::{Attempt, Detail};
use serde::Serialize;

use crate::output::{self, Format, Row, first_paragraph};

/// The number of attempts in the table. JSON has more.
const ROWS_MAX: usize = 10;

#[derive(Serialize)]
#[serde(transparent)]
struct AttemptRow<'a>(&'a Attempt);

impl Row for AttemptRow<'_> {
    const TITLES: &'static [&'static str] = &[
        "EARLIER ATTEMPT",
        "AGENT",
        "STARTED",
        "ENDED",
        "REASON",
        "MESSAGE",
    ];

    fn cells(&self) -> Vec<String> {
        let Self(attempt) = self;
        let started = attempt.started_at.map(|at| output::utc(at.0));
        vec![
            attempt.id.clone(),
            attempt.agent.address.clone(),
            started.unwrap_or_default(),
            output::utc(attempt.ended_at.0),
            attempt.reason.name(),
            first_paragraph(&attempt.message).to_owned(),
        ]
    }
}

/// Prints the most recent attempts that have no row among the tasks.
pub fn print(detail: &Detail) -> anyhow::Result<()> {
    let has_row = |it: &Attempt| {
        detail
            .runs
            .iter()
            .any(|run| run.id.as_ref() == Some(&it.id))
    };
    let earlier = detail.timeline.iter().filter(|it| !has_row(it));
    let rows: Vec<AttemptRow<'_>> = earlier.map(AttemptRow).collect();
    if !rows.is_empty() {
        output::write_out(b"\n")?;
        let recent = &rows[rows.len().saturating_sub(ROWS_MAX)..];
        output::print(Format::Table, recent, "attempts")?;
    }
    Ok(())
}
