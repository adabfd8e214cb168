//! `caprock job wait` and `--wait`: waits for batch jobs to finish and for deployments to end.

mod verdict;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::task::Poll;
use std::time::{Duration, Instant};

use caprock_jobs::JobId;
use caprock_jobs::deployment::DeploymentState;
use caprock_jobs::view::Summary;

use super::reasons::Reasons;
use super::{Client, WAIT_TIMEOUT, last_output, name_of};
use crate::block_on;
use crate::cli::{QueryFlags, Target};
use crate::cmd::outage::{OUTAGE_MAX, Outage, UnknownResult};
use crate::output::{self, Format, first_paragraph};

/// Up to this many jobs are awaited with blocking queries, each of which needs a connection. More
/// are polled.
const BLOCKING_MAX: usize = 16;
/// The time between two reads is at least this fraction of the time waited so far, so that short
/// jobs return quickly.
const POLL_DIVISOR: u32 = 20;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// How long the report after a failure may take to read the present versions.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The exit status when the deadline passes first.
const TIMED_OUT: u8 = 124;
/// The exit status that a shell reports for SIGINT.
const INTERRUPTED: u8 = 130;

/// A job to wait for.
#[derive(Clone, Debug)]
pub struct Awaited {
    /// Its ID or its name.
    job: String,
    /// The deployment whose result counts. Without one, it is the one that is open at the first
    /// read, or else the state of the job.
    deployment: Option<u32>,
    /// The job as last seen.
    summary: Option<Summary>,
    has_succeeded: Option<bool>,
    /// Whether this command has changed the job, so that its caller has to promote any canaries.
    is_own: bool,
    /// Whether it continues only after such a promotion.
    needs_promotion: bool,
    reasons: Reasons,
}

impl Awaited {
    /// Waits for the job that a request has changed, and for the deployment that it has begun.
    pub fn change(id: JobId, deployment: Option<u32>) -> Self {
        Self {
            deployment,
            is_own: true,
            ..Self::named(id.to_string())
        }
    }

    fn named(job: String) -> Self {
        Self {
            job,
            deployment: None,
            summary: None,
            has_succeeded: None,
            is_own: false,
            needs_promotion: false,
            reasons: Reasons::default(),
        }
    }
}

pub fn run(
    jobs: &[String],
    deadline: Option<Duration>,
    flags: &QueryFlags,
) -> anyhow::Result<ExitCode> {
    let mut jobs: Vec<Awaited> = jobs.iter().cloned().map(Awaited::named).collect();
    let status = until_finished(&mut jobs, deadline, &flags.target)?;
    if matches!(flags.output, Format::Json) {
        output::print_one(&Vec::from_iter(
            jobs.into_iter().filter_map(|it| it.summary),
        ))?;
    }
    Ok(status)
}

/// Waits for all jobs, and reports each result on stderr.
pub fn until_finished(
    jobs: &mut [Awaited],
    deadline: Option<Duration>,
    target: &Target,
) -> anyhow::Result<ExitCode> {
    let (client, mut outage) = (Client::new(target), Outage::default());
    block_on(async {
        let following = async {
            let following = async {
                while let Err(error) = follow(&client, jobs, &mut outage).await {
                    // If no master has ever answered, the address may be wrong.
                    let is_known = |it: &Awaited| it.summary.is_some() || it.deployment.is_some();
                    let limit = match jobs.iter().any(is_known) {
                        true => OUTAGE_MAX,
                        false => WAIT_TIMEOUT,
                    };
                    outage
                        .tolerate(error, deadline.is_none().then_some(limit))
                        .await?;
                }
                anyhow::Ok(())
            };
            match deadline {
                Some(deadline) => tokio::time::timeout(deadline, following).await.ok(),
                None => Some(following.await),
            }
        };
        let followed = tokio::select! {
            followed = following => Some(followed),
            Ok(()) = tokio::signal::ctrl_c() => None,
        };
        let Some(followed) = followed else {
            eprintln!(
                "caprock: interrupted; the jobs keep running. To wait again, run 'caprock job wait \
                 {}'",
                output::visible(&unfinished(jobs).join(" "))
            );
            return anyhow::Ok(ExitCode::from(INTERRUPTED));
        };
        let status = match followed.transpose()? {
            Some(()) if jobs.iter().all(|it| it.has_succeeded == Some(true)) => {
                return anyhow::Ok(ExitCode::SUCCESS);
            }
            Some(()) => ExitCode::FAILURE,
            None if outage.is_ongoing() => {
                eprintln!(
                    "caprock: the --deadline has passed; {UnknownResult}. To wait again, run \
                     'caprock job wait {}'",
                    output::visible(&unfinished(jobs).join(" "))
                );
                return Ok(ExitCode::from(TIMED_OUT));
            }
            None => {
                eprintln!(
                    "caprock: the --deadline has passed; the jobs keep running: {}",
                    output::visible(&unfinished(jobs).join(", "))
                );
                ExitCode::from(TIMED_OUT)
            }
        };
        match tokio::time::timeout(REPORT_TIMEOUT, report_versions(&client, jobs)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => eprintln!("cannot read the present versions: {error}"),
            Err(_) => eprintln!("cannot read the present versions: the leader does not respond"),
        }
        Ok(status)
    })?
}

fn unfinished(jobs: &[Awaited]) -> Vec<&str> {
    let open = jobs.iter().filter(|it| it.has_succeeded.is_none());
    open.map(|it| it.job.as_str()).collect()
}

/// Says what each service and schedule runs now, because a failure may have left them mixed.
async fn report_versions(client: &Client, jobs: &[Awaited]) -> anyhow::Result<()> {
    let deployed = jobs.iter();
    let deployed = deployed.filter_map(|it| Some((it.summary.as_ref()?.id, it.deployment?)));
    for (id, number) in deployed.collect::<Vec<_>>() {
        let detail = client.detail(&id.to_string()).await?;
        let standing = verdict::standing(&detail, number);
        eprintln!("now: {} {standing}", name_of(&detail.summary));
    }
    Ok(())
}

async fn follow(client: &Client, jobs: &mut [Awaited], outage: &mut Outage) -> anyhow::Result<()> {
    let paused = jobs.iter().filter(|it| it.needs_promotion);
    let mut paused = Vec::from_iter(paused.filter_map(|it| Some(it.summary.as_ref()?.id)));
    let open = jobs.iter_mut().filter(|it| it.has_succeeded.is_none());
    let mut open: BTreeMap<usize, &mut Awaited> = open.enumerate().collect();
    let started = Instant::now();
    while !open.is_empty() {
        let mut changes = Vec::new();
        let paused_before = paused.len();
        for awaited in open.values_mut() {
            // The ID is used once it is known, because a newer job may take the name.
            let known = awaited.summary.as_ref().map(|it| it.id.to_string());
            let (detail, tag) =
                (client.tagged_detail(known.as_ref().unwrap_or(&awaited.job))).await?;
            outage.end();
            if known.is_none() && awaited.deployment.is_none() {
                let newest = detail.deployments.last().filter(|it| it.state.is_open());
                awaited.deployment = newest.map(|it| it.number);
            }
            let (id, name) = (detail.summary.id, name_of(&detail.summary));
            awaited.summary = Some(detail.summary.clone());
            if let Some(verdict) = verdict::of(&detail, awaited.deployment)? {
                let reason = output::one_line(first_paragraph(verdict.reason));
                let separator = if reason.is_empty() { "" } else { ": " };
                eprintln!("job {id} ({name}) {}{separator}{reason}", verdict.words);
                awaited.has_succeeded = Some(verdict.has_succeeded);
                let state = verdict::state(&detail, awaited.deployment);
                awaited.needs_promotion = awaited.is_own && state == Some(DeploymentState::Canary);
                paused.extend(awaited.needs_promotion.then_some(id));
                if verdict.blames_tasks {
                    last_output::report(client, &detail).await;
                }
                continue;
            }
            if verdict::waits_for(&detail, awaited.deployment, &paused) {
                eprintln!("job {id} ({name}) continues after the promotion");
                (awaited.has_succeeded, awaited.needs_promotion) = (Some(true), true);
                paused.push(id);
                continue;
            }
            changes.extend(tag.map(|tag| Box::pin(client.changed(id, tag))));
            awaited.reasons.report(&detail);
        }
        open.retain(|_, awaited| awaited.has_succeeded.is_none());
        // A job that was read earlier may wait for one that has just paused, and will not change.
        if !open.is_empty() && paused.len() == paused_before {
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
