//! Uses the cluster as its users do, and records how long each success takes.

pub mod custom;
pub mod framework;
pub mod jobs;

use std::time::Duration;

use anyhow::Result;
use caprock_client::{ErrorCode, Operator};
use caprock_findings::drill::{Election, Probe};
use caprock_master_api::responses::events::Page;
use futures::FutureExt;
use futures::future::join_all;

use crate::context::{Context, get, is_outage, until};
use custom::Custom;
use framework::Framework;
use jobs::Jobs;

/// The name of the framework, and the prefix and label of the jobs.
pub const NAME: &str = "caprock-drill";
const ELECTION_POLL: Duration = Duration::from_millis(50);

/// The result of an attempt that has not failed.
pub enum Attempt {
    Succeeded,
    /// The probe cannot run now, for this reason.
    Skipped(String),
}

/// Runs all probes until it is dropped.
pub async fn run(cx: &Context, framework: &Framework, jobs: &Jobs, custom: Option<&Custom>) {
    let (reader, resolver) = (cx.settings.operator(), cx.settings.operator());
    let mut probes = vec![
        repeat(cx, Probe::Write, async || framework.write().await).boxed_local(),
        repeat(cx, Probe::Read, async || framework.read(cx, &reader).await).boxed_local(),
        repeat(cx, Probe::Job, async || jobs.start_one(cx).await).boxed_local(),
        repeat(cx, Probe::Stream, async || framework.echo().await).boxed_local(),
        repeat(cx, Probe::Lookup, async || look_up(&resolver).await).boxed_local(),
        // Any master lists events, even one that is cut off. The reader leaves such a master.
        follow_elections(cx, &reader).boxed_local(),
    ];
    if let Some(custom) = custom {
        let attempt = async move || custom.attempt(cx).await;
        probes.push(repeat(cx, Probe::Custom, attempt).boxed_local());
    }
    join_all(probes).await;
}

async fn repeat(cx: &Context, probe: Probe, attempt: impl AsyncFn() -> Result<Attempt>) {
    loop {
        cx.record.borrow_mut().probe(probe).begin(cx.now_ms());
        let result = Box::pin(attempt()).await;
        let ended_ms = cx.now_ms();
        match result {
            Ok(Attempt::Succeeded) => cx.record.borrow_mut().probe(probe).succeed(ended_ms),
            Ok(Attempt::Skipped(reason)) => cx.record.borrow_mut().probe(probe).skip(reason),
            Err(error) => cx
                .record
                .borrow_mut()
                .probe(probe)
                .fail(format!("{error:#}")),
        }
        until(|| cx.record.borrow().is_due(probe, ended_ms, cx.now_ms())).await;
    }
}

/// Looks up a name. A service of the drill's own would outlive a drill that is killed, so the
/// answer that there is no such service counts.
async fn look_up(operator: &Operator) -> Result<Attempt> {
    match operator.get_path(&format!("/services/{NAME}")).await {
        Err(error) if error.code() != Some(ErrorCode::ServiceNotFound) => Err(error.into()),
        _ => Ok(Attempt::Succeeded),
    }
}

async fn follow_elections(cx: &Context, operator: &Operator) {
    let mut index = cx.first_index;
    loop {
        tokio::time::sleep(ELECTION_POLL).await;
        let page: Page = match get(operator, &format!("/events?kind=election&after={index}")).await
        {
            Ok(page) => page,
            // The probes report an outage.
            Err(error) if is_outage(&error) => continue,
            Err(error) => return cx.give_up(format!("cannot read the elections: {error:#}")),
        };
        index = index.max(page.index);
        let elected = page.events.iter().filter(|it| it.action == "elected");
        let elections = elected.filter_map(|event| {
            let number = |name: &str| event.attributes.get(name)?.parse().ok();
            Some(Election {
                at_ms: cx.now_ms(),
                member: number("member")?,
                leaderless_ms: number("leaderless_ms"),
            })
        });
        cx.record.borrow_mut().elections.extend(elections);
    }
}
