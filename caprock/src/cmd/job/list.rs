//! `caprock job list`: lists jobs.

use std::process::ExitCode;

use caprock_jobs::view::{JobKind, State, Summary};
use caprock_model::{Millis, team};
use serde::Serialize;

use super::{Client, encoded};
use crate::block_on;
use crate::cli::QueryFlags;
use crate::cli::job::ListFilter;
use crate::output::{self, Row, first_paragraph};

/// The words before the list of unfinished dependencies in a job's reason.
const BLOCKERS: &str = "waiting for job ";
/// The number of dependencies that are named. The rest are only counted.
const BLOCKERS_MAX: usize = 5;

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
            job.kind.to_string(),
            state(job),
            tasks(job),
            job.user.clone(),
            output::ago(
                job.submitted_at.0.saturating_mul(1_000_000),
                output::now_ms(),
            ),
            reason(job),
        ]
    }
}

/// A row of a cluster with authentication, in which colleagues may share a user.
#[derive(Serialize)]
#[serde(transparent)]
struct RowWithSubmitter(JobRow);

impl Row for RowWithSubmitter {
    const TITLES: &'static [&'static str] = &[
        "ID",
        "NAME",
        "KIND",
        "STATE",
        "TASKS",
        "USER",
        "SUBMITTER",
        "AGE",
        "REASON",
    ];
    const TEAM_COLUMN: usize = JobRow::TEAM_COLUMN;

    fn team(&self) -> Option<&str> {
        self.0.team()
    }

    fn cells(&self) -> Vec<String> {
        const POSITION: usize = 6;
        let Self(row @ JobRow(job)) = self;
        let submitter = job.on_behalf_of.as_deref().or(job.principal.as_deref());
        let mut cells = row.cells();
        cells.insert(POSITION, submitter.unwrap_or("-").to_owned());
        cells
    }
}

/// Says when a job starts and why it waits. The obstacle suffices if the start is known.
fn reason(job: &Summary) -> String {
    let next = job
        .next_start
        .map(|at| format!("next at {}", output::utc(at.0)));
    let position = job.position.map(|position| match job.expected_start {
        Some(at) => format!("position {position}, starts {}", time_until(at)),
        None => format!("position {position}"),
    });
    let obstacle = job.obstacle.as_ref().map(|it| format!("waits for {it}"));
    let is_planned =
        job.kind == JobKind::Batch && job.expected_start.is_some() && obstacle.is_some();
    let cause = (!is_planned).then(|| cause(job));
    let parts = [next, position, obstacle, cause].into_iter().flatten();
    Vec::from_iter(parts.filter(|part| !part.is_empty())).join("; ")
}

/// Returns the leader's reason for one line. A job or an update may wait for thousands of jobs.
pub fn cause(job: &Summary) -> String {
    let parts = first_paragraph(&job.reason).split("; ");
    Vec::from_iter(parts.map(count_further_blockers)).join("; ")
}

fn count_further_blockers(text: &str) -> String {
    let Some((subject, list)) = text.split_once(BLOCKERS) else {
        return text.to_owned();
    };
    let blockers = Vec::from_iter(list.split(", "));
    match blockers.split_at_checked(BLOCKERS_MAX) {
        Some((named, rest)) if rest.len() > 1 => {
            let (named, count) = (named.join(", "), rest.len());
            format!("{subject}{BLOCKERS}{named} and {count} more")
        }
        _ => text.to_owned(),
    }
}

/// Formats an expected start, such as `within 1h 05m`. Tasks rarely use their whole time limits, so
/// it is a bound and not an appointment.
pub fn time_until(at: Millis) -> String {
    let wait_ms = u64::try_from(at.0.saturating_sub(output::now_ms())).unwrap_or(0);
    let minutes = wait_ms.div_ceil(60_000);
    let hours = minutes.div_ceil(60);
    match minutes {
        ..=1 => "within a minute".to_owned(),
        2..60 => format!("within {minutes}m"),
        60..1440 => format!("within {}h {:02}m", minutes / 60, minutes % 60),
        _ => format!("within {}d {}h", hours / 24, hours % 24),
    }
}

pub fn run(
    all: bool,
    submitter: Option<&str>,
    filter: &ListFilter,
    flags: &QueryFlags,
) -> anyhow::Result<ExitCode> {
    let ListFilter { states, user, name } = filter;
    let all = all || !states.is_empty();
    let is_whole = states.is_empty() && user.is_none() && name.is_none() && submitter.is_none();
    let what = match (all, is_whole) {
        (true, true) => "jobs",
        (true, false) => "matching jobs",
        (false, true) => "unfinished jobs; --all also shows finished ones",
        (false, false) => "matching unfinished jobs; --all also shows finished ones",
    };
    let (client, scope) = (Client::new(&flags.target), all.then_some("all"));
    let jobs = block_on(select(&client, scope, submitter, filter))??;
    let has_submitters = jobs.iter().any(|job| job.principal.is_some());
    let rows = jobs.into_iter().map(JobRow);
    if has_submitters {
        let rows = Vec::from_iter(rows.map(RowWithSubmitter));
        output::print(flags.output, &rows, what)?;
    } else {
        output::print(flags.output, &Vec::from_iter(rows), what)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the jobs that meet all conditions. `scope` is the parameter `all`, `own` or `mine`.
pub async fn select(
    client: &Client,
    scope: Option<&str>,
    submitter: Option<&str>,
    ListFilter { states, user, name }: &ListFilter,
) -> anyhow::Result<Vec<Summary>> {
    let name = match name {
        Some(name) => Some(team::resolve(name, client.team().await?)),
        None => None,
    };
    let conditions = [
        ("submitter", submitter),
        ("user", user.as_deref()),
        ("name", name.as_deref()),
    ];
    let conditions = conditions.into_iter();
    let conditions = conditions.filter_map(|(name, it)| Some(format!("{name}={}", encoded(it?))));
    let conditions = conditions.chain(states.iter().map(|it| format!("state={it}")));
    let query = Vec::from_iter(conditions.chain(scope.map(str::to_owned)));
    let path = format!("/jobs?{}", query.join("&"));
    client.get(path.trim_end_matches('?')).await
}

/// Returns the state, with the word that `caprock status` and the console have for a service in
/// trouble. The state stays first, because `--state` and scripts select by it.
pub fn state(job: &Summary) -> String {
    match caprock_health::is_degraded(job) {
        true => format!("{} (degraded)", word(job.state)),
        false => word(job.state).to_owned(),
    }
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
pub fn tasks(job: &Summary) -> String {
    let (counts, unreachable) = (job.tasks, job.unreachable.unwrap_or(0));
    let parts = [
        (counts.running.saturating_sub(unreachable), "running"),
        (unreachable, "unreachable"),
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
