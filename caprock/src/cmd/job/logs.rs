//! `caprock job logs`: the output of a job's tasks, read from their sandboxes.
//!
//! Reading order: this file (the polls), `attempts` (which output), `readers` (how it is read from
//! many agents), `log` (what a failure means), `saved` (the fallback to the store).

mod attempts;
mod log;
mod readers;
mod saved;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::bail;
use caprock_client::Operator;
use caprock_jobs::view::NoLog;
use tokio::task::LocalSet;

use super::reasons::Reasons;
use super::{Client, list};
use crate::block_on;
use crate::cli::LogsFlags;
use crate::cmd::last_known;
use crate::cmd::outage::is_outage;
use crate::output::{exit_when_closed, one_line, visible};
use attempts::Tracker;
use log::{Log, Pass};
use readers::Readers;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REFRESH_WAIT: Duration = Duration::from_millis(500);
/// A larger array is polled less often, so that following it costs the leader no more.
const RUNS_PER_SECOND: usize = 10_000;

pub fn run(flags: &LogsFlags) -> anyhow::Result<ExitCode> {
    if flags.follow {
        exit_when_closed();
    }
    block_on(LocalSet::new().run_until(Box::pin(follow(flags))))?
}

async fn follow(flags: &LogsFlags) -> anyhow::Result<ExitCode> {
    let client = Client::with_failover_timeout(&flags.target);
    let find = async |operator: &Operator| {
        let client = Client::with_operator(&flags.target, operator.clone());
        client.detail_of(&flags.job, flags.index).await
    };
    let mut detail = last_known::read(&flags.target, &client.operator, find).await?;
    let job = detail.summary.id.to_string();
    let follows = flags.follow && !detail.summary.state.is_finished();
    let first = attempts::selected(&detail, flags, follows)?;
    let mut tracker = follows.then(|| Tracker::new(&detail, flags));
    let mut has_output = !first.is_empty();
    let open = first.into_iter();
    let mut open = Vec::from_iter(open.map(|it| Log::new(it, &detail, flags, flags.tail)));
    let mut readers = Readers::new(&flags.target, &detail.framework_id);
    let mut refresh = Box::pin(client.detail_of(&job, flags.index));
    let (mut refreshed_at, mut is_refreshing) = (Instant::now(), false);
    let (mut reasons, mut is_complete) = (Reasons::default(), true);
    loop {
        let pass = match follows {
            false => Pass::Only,
            true if detail.summary.state.is_finished() => Pass::AfterJob,
            true => Pass::DuringJob,
        };
        for log in &mut open {
            if let Some(tracker) = &tracker {
                tracker.update(&mut log.attempt);
            }
            log.prepare(pass);
        }
        readers.start(open);
        open = match pass {
            Pass::DuringJob => readers.print_available().await?,
            Pass::Only | Pass::AfterJob => readers.print_all().await?,
        };
        log::report_unavailable(&open);
        is_complete &= !open.iter().any(|log| log.is_done() && log.has_failed());
        open.retain(|log| !log.is_done());
        let Some(tracker) = tracker.as_mut().filter(|_| pass == Pass::DuringJob) else {
            if open.is_empty() {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        if open.iter().all(|log| log.attempt.has_ended) {
            reasons.report(&detail);
        }
        // The output of the known tasks must not wait for a leader.
        if !is_refreshing {
            tokio::time::sleep(POLL_INTERVAL).await;
            if refreshed_at.elapsed().as_secs() < (detail.runs.len() / RUNS_PER_SECOND) as u64 {
                continue;
            }
        }
        let answer = tokio::time::timeout(REFRESH_WAIT, &mut refresh).await;
        is_refreshing = answer.is_err();
        match answer {
            Ok(Ok(new)) => {
                detail = new;
                let (mut new, forgotten) = tracker.advance(&detail);
                if !forgotten.is_empty() {
                    let recovered = attempts::recover(&client.operator, &detail, forgotten);
                    let (found, has_all) = Box::pin(recovered).await;
                    is_complete &= has_all;
                    new.extend(found.into_iter().filter(|it| it.is_selected(flags)));
                }
                new.sort_by_key(attempts::Attempt::position);
                has_output |= !new.is_empty();
                // All output of a task that starts later is new.
                open.extend(new.into_iter().map(|it| Log::new(it, &detail, flags, None)));
            }
            Ok(Err(error)) if is_outage(&error) && !open.iter().all(Log::has_failed) => {
                let text = format!("cannot look for new tasks: {error:#}");
                eprintln!("warning: {}", visible(&text));
            }
            Ok(Err(error)) => return Err(error),
            Err(_) => continue,
        }
        refreshed_at = Instant::now();
        refresh.set(client.detail_of(&job, flags.index));
    }
    if detail.details_expired && detail.runs.is_empty() && !has_output {
        bail!(NoLog::Expired(detail.summary.id));
    }
    if !has_output {
        let reason = one_line(&list::cause(&detail.summary));
        let separator = if reason.is_empty() { "" } else { ": " };
        eprintln!("job {job} has no task with output{separator}{reason}");
    }
    Ok(match is_complete {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}
