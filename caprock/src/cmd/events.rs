//! `caprock cluster events`: what happened in the cluster.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::Context;
use caprock_client::failover::{Failures, Request, Retries};
use caprock_client::http::{Http, body_of, expect_status};
use caprock_client::lines::Lines;
use caprock_client::retry_after::RetryAfter;
use caprock_client::{ClientError, Failover};
use caprock_master_api::responses::events::{Event, Incomplete, Page};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::lookup::{self, Intent, Named};
use super::retry::PAUSE;
use crate::block_on;
use crate::cli::Target;
use crate::cli::diagnose::EventsFlags;
use crate::output::{self, Format, visible};

/// How many events are shown without `--since` and `--after`.
const RECENT: usize = 100;
/// How long a stream may be silent. Masters send a heartbeat every 2 seconds.
const SILENCE_MAX: Duration = Duration::from_secs(7);
const TITLES: [&str; 4] = ["TIME", "KIND", "SEVERITY", "MESSAGE"];

pub fn run(flags: &EventsFlags) -> anyhow::Result<ExitCode> {
    block_on(Box::pin(show(flags)))??;
    Ok(ExitCode::SUCCESS)
}

async fn show(flags: &EventsFlags) -> anyhow::Result<()> {
    let format = flags.query.output;
    let history = history(flags).await?;
    history.incomplete.iter().for_each(warn_of_evictions);
    if !history.has_leader {
        let member = history.member;
        eprintln!(
            "warning: no reachable master has a leader; showing the events of member {member}"
        );
    }
    if history.more {
        eprintln!(
            "showing the last {} events; use --since for more",
            history.events.len()
        );
    }
    if history.events.is_empty() && history.has_leader {
        warn_about_unknown_agent(flags).await;
    }
    match format {
        Format::Json if !flags.follow => return output::print_one(&history.events),
        Format::Table if !flags.follow && history.events.is_empty() => eprintln!("no events"),
        Format::Table => output::write_out(line(TITLES).as_bytes())?,
        Format::Json => {}
    }
    print(format, &history.events)?;
    match flags.follow {
        true => follow(flags, history).await,
        false => Ok(()),
    }
}

/// Explains an empty result, if `--agent` is not what the events call an agent.
async fn warn_about_unknown_agent(flags: &EventsFlags) {
    let Some(word) = &flags.agent else {
        return;
    };
    // This is only advice on a result that is already complete, so a failure is not an error.
    let Ok(agents) = lookup::agents(&lookup::operator(&flags.query.target)).await else {
        return;
    };
    let warning = match lookup::find(Intent::Read, "reachable agent", word, &agents) {
        Ok(agent) if agent.name() == word || agent.id().starts_with(word) => return,
        Ok(agent) => format!("events call this agent '{}'", agent.name()),
        Err(no_match) => no_match.to_string(),
    };
    eprintln!("warning: {}", visible(&warning));
}

/// Formats one line. The columns have fixed widths, so that later lines align with it.
fn line([time, kind, severity, message]: [&str; 4]) -> String {
    let (kind, message) = (visible(kind), visible(message));
    format!(" {time:<23}  {kind:<11}  {severity:<8}  {message}\n")
}

fn print(format: Format, events: &[Event]) -> anyhow::Result<()> {
    let mut text = String::new();
    for event in events {
        let mut message = event.message.clone();
        // An agent's principal is its ID.
        if !event.who.is_empty() && event.attributes.get("agent_id") != Some(&event.who) {
            message += &format!(" (by {})", event.who);
        }
        let (time, severity) = (output::utc(event.time_ms), event.severity.to_string());
        text += &match format {
            Format::Json => serde_json::to_string(event)? + "\n",
            Format::Table => line([&time, &event.kind, &severity, &message]),
        };
    }
    output::write_out(text.as_bytes())
}

fn warn_of_evictions(
    Incomplete {
        kind, before_ms, ..
    }: &Incomplete,
) {
    let (kind, time) = (visible(kind), output::utc(*before_ms));
    eprintln!("warning: {kind} events before {time} may be missing: the history is full");
}

/// Builds the path of a request from the user's filters and these parameters.
fn path(flags: &EventsFlags, mut parameters: Vec<String>) -> String {
    let age = |age: Duration| format!("{}ms", age.as_millis());
    let (job, team) = match flags.job.as_deref().and_then(|it| it.rsplit_once('@')) {
        Some((job, team)) => (Some(job), Some(team)),
        None => (flags.job.as_deref(), crate::teams::named()),
    };
    let filters = [
        (
            "kind",
            Some(flags.kind.join(",")).filter(|it| !it.is_empty()),
        ),
        ("severity", flags.severity.map(|it| it.to_string())),
        ("until", flags.until.map(age)),
        ("agent", flags.agent.clone()),
        ("framework", flags.framework.clone()),
        ("task", flags.task.clone()),
        ("job", job.map(str::to_owned)),
        ("team", team.map(str::to_owned)),
        ("search", flags.search.clone()),
    ];
    for (name, value) in filters {
        let encoded = value
            .iter()
            .map(|it| utf8_percent_encode(it, NON_ALPHANUMERIC));
        parameters.extend(encoded.map(|value| format!("{name}={value}")));
    }
    format!("/events?{}", parameters.join("&"))
}

/// Fetches all requested events up to now, and returns them as one page.
async fn history(flags: &EventsFlags) -> anyhow::Result<Page> {
    let target = &flags.query.target;
    if flags.since.is_none() && flags.after.is_none() {
        return read(target, &path(flags, vec![format!("limit={RECENT}")])).await;
    }
    let mut whole = Page {
        index: flags.after.unwrap_or(0),
        more: true,
        ..Page::default()
    };
    while whole.more {
        let mut parameters = vec![format!("after={}&limit=10000", whole.index)];
        parameters.extend(flags.since.map(|it| format!("since={}ms", it.as_millis())));
        let mut page = read(target, &path(flags, parameters)).await?;
        whole.events.append(&mut page.events);
        whole.incomplete.append(&mut page.incomplete);
        let mut seen = BTreeSet::new();
        whole.incomplete.retain(|it| seen.insert(it.kind.clone()));
        (page.events, page.incomplete) = (whole.events, whole.incomplete);
        whole = page;
    }
    Ok(whole)
}

/// Reads a page from a master that has a leader. If none has one, returns the page with the highest
/// log index.
async fn read(target: &Target, path: &str) -> anyhow::Result<Page> {
    let failover = &Failover::new(target.masters.clone(), Http::default());
    let retries = &Retries {
        timeout: target.timeout,
        ..Retries::default()
    };
    let page_of = |address: String| async move {
        match get(failover, &address, path, &retries.retry_after).await {
            Ok(body) => Ok(parse(&address, &body)),
            Err(error) if is_passing(&error) => Err(error),
            Err(error) => Ok(Err(error.into())),
        }
    };
    let (outdated, pages) = mpsc::channel();
    let outdated = &outdated;
    let current_page_of = |address: String| async move {
        match page_of(address.clone()).await? {
            Ok(page) if !page.has_leader => {
                outdated
                    .send(page)
                    .expect("the receiver outlives the attempts");
                let reason = "it has no leader".to_owned();
                Err(ClientError::BadAnswer { address, reason })
            }
            result => Ok(result),
        }
    };
    let once = Retries {
        timeout: Duration::ZERO,
        ..retries.clone()
    };
    if let Ok(result) = failover.ask(&once, current_page_of).await {
        return result;
    }
    if let Some(page) = pages.try_iter().max_by_key(|it| it.index) {
        return Ok(page);
    }
    let any = failover.ask(retries, page_of).await;
    any.map_err(Failures::most_specific)
        .context("cannot reach any master")?
}

async fn get(
    failover: &Failover,
    address: &str,
    path: &str,
    retry_after: &RetryAfter,
) -> Result<bytes::Bytes, ClientError> {
    let request = Request::get(path);
    let response = tokio::time::timeout(SILENCE_MAX, failover.send(address, &request)).await;
    let (address, response) = response.map_err(|_| ClientError::Broken {
        address: address.to_owned(),
        reason: "the request timed out".to_owned(),
    })??;
    retry_after.note(&address, &response);
    let response = expect_status(&address, response, &[http::StatusCode::OK]).await?;
    body_of(&address, response).await
}

fn parse(address: &str, body: &[u8]) -> anyhow::Result<Page> {
    serde_json::from_slice(body).with_context(|| format!("cannot parse the events of {address}"))
}

/// Returns whether the request may succeed at another master.
fn is_passing(error: &ClientError) -> bool {
    error.is_retryable() && error.access_problem().is_none()
}

/// Prints new events, and continues at another master whenever a stream ends or its master is lost.
async fn follow(flags: &EventsFlags, mut last: Page) -> anyhow::Result<()> {
    output::exit_when_closed();
    // An outage is reported once. A master that was down from the start is not reported.
    let (mut is_current, mut has_streamed) = (last.has_leader, false);
    let failover = Failover::new(flags.query.target.masters.clone(), Http::default());
    let retries = &Retries {
        timeout: Duration::MAX,
        ..Retries::default()
    };
    loop {
        let position = format!("follow&after={}&epoch={}", last.index, last.epoch);
        let path = &path(flags, vec![position]);
        let open = |address: String| async move {
            match Lines::reopen(&address, path, SILENCE_MAX, &retries.retry_after).await {
                Err(error) if is_passing(&error) => Err(error),
                lines => Ok((address, lines)),
            }
        };
        let opened = failover.ask(retries, open).await;
        let (address, lines) = opened.map_err(Failures::most_specific)?;
        let (address, mut lines) = (&address, lines?);
        let mut lost = Box::pin(failover.lost(address));
        let error = loop {
            let line = tokio::select! {
                line = lines.next() => line,
                error = &mut lost => Err(error),
            };
            match line {
                Ok(Some(line)) => last = parse(address, &line)?,
                Ok(None) => break None,
                Err(error) => break Some(error),
            }
            if last.has_leader && !std::mem::replace(&mut is_current, true) {
                eprintln!("continuing with member {}", last.member);
            }
            has_streamed = true;
            last.incomplete.iter().for_each(warn_of_evictions);
            print(flags.query.output, &last.events)?;
            if output::is_closed() {
                return Ok(());
            }
        };
        let cause = match error {
            Some(error) if !is_passing(&error) => return Err(error.into()),
            Some(error) => error.to_string(),
            None => format!("{address} closed the stream"),
        };
        if has_streamed && std::mem::take(&mut is_current) {
            eprintln!("reconnecting: {}", visible(&cause));
        }
        failover.avoid(address);
        tokio::time::sleep(PAUSE).await;
    }
}
