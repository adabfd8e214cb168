//! `caprock job wait`: waits for batch jobs to finish and for services to be rolled out.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::task::Poll;
use std::time::{Duration, Instant};

use caprock_jobs::view::{Detail, RolloutState, State, Summary};

use super::{Client, list, name_of};
use crate::block_on;
use crate::cli::{QueryFlags, Target};
use crate::output::{self, Format, first_paragraph};

/// Up to this many jobs are awaited with blocking queries, each of which needs a connection. More
/// are polled, as they are at an older leader.
const BLOCKING_MAX: usize = 16;
/// The time between two reads is at least this fraction of the time waited so far, so that short
/// jobs return quickly.
const POLL_DIVISOR: u32 = 20;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// The exit status when the deadline passes first.
const TIMED_OUT: u8 = 124;

/// By position on the command line, each job as last seen and, once known, whether it succeeded.
type Seen = BTreeMap<usize, (Summary, Option<bool>)>;

pub fn run(
    jobs: &[String],
    deadline: Option<Duration>,
    flags: &QueryFlags,
) -> anyhow::Result<ExitCode> {
    until_finished(jobs, deadline, &flags.target, |over| match flags.output {
        Format::Json => output::print_one(&over),
        Format::Table => Ok(()),
    })
}

/// Waits for all jobs, reports each result on stderr, and passes the results to `show`.
pub fn until_finished(
    jobs: &[String],
    deadline: Option<Duration>,
    target: &Target,
    show: impl FnOnce(Vec<Summary>) -> anyhow::Result<()>,
) -> anyhow::Result<ExitCode> {
    let client = Client::with_failover_timeout(target);
    let mut seen = Seen::new();
    let followed = block_on(async {
        let following = follow(&client, jobs, &mut seen);
        match deadline {
            Some(deadline) => tokio::time::timeout(deadline, following).await.ok(),
            None => Some(following.await),
        }
    })?;
    let status = match followed.transpose()? {
        Some(()) if seen.values().all(|(_, result)| *result == Some(true)) => ExitCode::SUCCESS,
        Some(()) => ExitCode::FAILURE,
        None => {
            let is_open = |position| {
                seen.get(&position)
                    .is_none_or(|(_, result)| result.is_none())
            };
            let open = jobs
                .iter()
                .enumerate()
                .filter(|(position, _)| is_open(*position));
            let open: Vec<&str> = open.map(|(_, job)| job.as_str()).collect();
            eprintln!(
                "caprock: the --deadline has passed; the jobs keep running: {}",
                output::visible(&open.join(", "))
            );
            ExitCode::from(TIMED_OUT)
        }
    };
    show(seen.into_values().map(|(job, _)| job).collect())?;
    Ok(status)
}

/// Returns whether the job succeeded and a word for its result, or `None` if it has no result yet.
fn result(detail: &Detail) -> anyhow::Result<Option<(bool, &'static str)>> {
    let Summary { id, state, .. } = &detail.summary;
    let name = name_of(&detail.summary);
    if state.is_finished() {
        return Ok(Some((*state == State::Succeeded, list::word(*state))));
    }
    match (detail.rollout.as_ref(), detail.summary.kind.as_str()) {
        (Some(_), _) if *state == State::Cancelling => Ok(None),
        (Some(rollout), _) => Ok(match rollout.state {
            RolloutState::Complete => Some((true, "is ready")),
            RolloutState::Canary => Some((true, "waits for promotion")),
            RolloutState::Failed => Some((false, "failed to roll out")),
            RolloutState::Blocked | RolloutState::Progressing => None,
        }),
        (None, "batch") => Ok(None),
        (None, "service") => anyhow::bail!(
            "cannot wait for service {id} ({name}): the leader runs an older release that does \
             not report rollouts"
        ),
        (None, _) => anyhow::bail!(
            "job {id} ({name}) is a schedule and never finishes: wait for one of its runs"
        ),
    }
}

async fn follow(client: &Client, jobs: &[String], seen: &mut Seen) -> anyhow::Result<()> {
    let mut open: BTreeMap<usize, String> = jobs.iter().cloned().enumerate().collect();
    let mut reported: BTreeMap<usize, String> = BTreeMap::new();
    let started = Instant::now();
    while !open.is_empty() {
        let mut changes = Vec::new();
        for (position, job) in open.clone() {
            let (detail, tag) = client.tagged_detail(&job).await?;
            let (id, name) = (detail.summary.id, name_of(&detail.summary));
            let reason = output::visible(first_paragraph(&detail.summary.reason)).into_owned();
            if let Some((succeeded, word)) = result(&detail)? {
                let separator = if reason.is_empty() { "" } else { ": " };
                eprintln!("job {id} ({name}) {word}{separator}{reason}");
                open.remove(&position);
                seen.insert(position, (detail.summary, Some(succeeded)));
                continue;
            }
            seen.insert(position, (detail.summary, None));
            changes.extend(tag.map(|tag| Box::pin(client.changed(id, tag))));
            // Use the ID from now on, because a newer job may take the name.
            open.insert(position, id.to_string());
            if !reason.is_empty() && reported.get(&position) != Some(&reason) {
                eprintln!("job {id} ({name}): {reason}");
                reported.insert(position, reason);
            }
        }
        if !open.is_empty() {
            let interval = started.elapsed() / POLL_DIVISOR;
            let pause = tokio::time::sleep(interval.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
            if changes.len() == open.len() && open.len() <= BLOCKING_MAX {
                let any = std::future::poll_fn(|context| {
                    let mut polled = changes.iter_mut().map(|it| it.as_mut().poll(context));
                    polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
                });
                any.await?;
            }
            pause.await;
        }
    }
    Ok(())
}
