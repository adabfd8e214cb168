//! `caprock job cancel`: cancels each of several jobs, even if another one fails.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::ensure;
use caprock_client::ClientError;
use caprock_jobs::JobId;
use caprock_jobs::api::{Cancelled, ChangedTasks};
use caprock_jobs::spec::IndexSet;
use caprock_jobs::view::{JobKind, State, Summary};
use caprock_model::team;
use http::Method;
use serde_json::json;

use super::retry::name_tasks;
use super::{Client, encoded, list, name_of, path_of};
use crate::cli::QueryFlags;
use crate::cli::job::{Condition, ListFilter};
use crate::older_master::Rejection;
use crate::output::{self, Format};
use crate::{block_on, connection};

/// The response for one argument.
enum Answer {
    Job(Cancelled),
    Tasks(ChangedTasks),
}

impl Answer {
    fn id(&self) -> JobId {
        match self {
            Self::Job(answer) => answer.id,
            Self::Tasks(answer) => answer.id,
        }
    }
}

pub fn run(
    jobs: &[String],
    (submitter, filter): (Option<&str>, &ListFilter),
    indexes: Option<&IndexSet>,
    condition: &Condition,
    flags: &QueryFlags,
) -> anyhow::Result<ExitCode> {
    let client = Client::new(&flags.target);
    let has_filters = jobs.is_empty();
    let jobs = &match has_filters {
        true => {
            // An older master would ignore the filters, and select every job.
            block_on(crate::older_master::refuse(&client.masters))??;
            let mut jobs = block_on(list::select(&client, None, submitter, filter))??;
            jobs.retain(|job| !job.state.is_finished());
            if submitter.is_none() {
                let own = block_on(select_own(&client, filter))??;
                spare_colleagues(&mut jobs, &own);
            }
            if !filter.states.is_empty() && filter.name.is_none() {
                spare_services(&mut jobs);
            }
            in_order(jobs)
        }
        false => jobs.to_vec(),
    }[..];
    if jobs.is_empty() {
        eprintln!("no unfinished job matches");
    }
    let (mut answers, mut failures) = (Vec::new(), 0);
    block_on(async {
        for job in jobs {
            match cancel(&client, condition, job, indexes).await {
                Ok(answer) => answers.push(answer),
                Err(error) if jobs.len() == 1 => return Err(error),
                // Each of thousands of further requests would wait for its timeout.
                Err(error) if has_filters && is_outage(&error) => {
                    let (done, all) = (answers.len(), jobs.len());
                    return Err(error.context(format!("cancelled only {done} of {all} jobs")));
                }
                Err(error) => {
                    failures += 1;
                    let text = format!("cannot cancel '{job}': {:#}", connection::explain(error));
                    eprintln!("caprock: {}", output::visible(text.trim_end()));
                }
            }
        }
        Ok(())
    })??;
    match flags.output {
        Format::Json => output::print_one(&answers.iter().map(Answer::id).collect::<Vec<_>>())?,
        Format::Table if answers.is_empty() => {}
        Format::Table => {
            output::write_out(describe(&answers).as_bytes())?;
            let whole = if indexes.is_none() { jobs } else { &[] };
            if let Err(error) = block_on(report_namesakes(&client, whole))? {
                let text = format!("cannot check for other jobs with the same name: {error:#}");
                eprintln!("warning: {}", output::visible(&text));
            }
        }
    }
    ensure!(
        failures == 0,
        "could not cancel {failures} of {} jobs",
        jobs.len()
    );
    Ok(ExitCode::SUCCESS)
}

/// Removes the services from jobs that were selected by their state. A service is `queued` for a
/// moment whenever it restarts, and a user who clears the queue does not mean to remove it.
fn spare_services(jobs: &mut Vec<Summary>) {
    let services = jobs.extract_if(.., |job| job.kind == JobKind::Service);
    let ids = Vec::from_iter(services.map(|job| job.id.to_string()));
    if !ids.is_empty() {
        eprintln!(
            "note: --state does not select services; to cancel them, run 'caprock job cancel {}'",
            ids.join(" ")
        );
    }
}

/// Returns the jobs that filters without `--submitter` may cancel: those that the user has
/// submitted, and the team's service or schedule that `--name` names.
async fn select_own(client: &Client, filter: &ListFilter) -> anyhow::Result<Vec<Summary>> {
    if filter.name.is_some() {
        return list::select(client, Some("own"), None, filter).await;
    }
    match list::select(client, Some("mine"), None, filter).await {
        // A master of the previous release rejects the parameter, and tells only batch jobs apart.
        Err(error) if matches!(error.downcast_ref(), Some(Rejection { status: 400, .. })) => {
            let mut jobs = list::select(client, Some("own"), None, filter).await?;
            jobs.retain(|job| job.kind == JobKind::Batch && job.started_by.is_none());
            Ok(jobs)
        }
        other => other,
    }
}

/// Removes the jobs of others from those that filters have selected.
fn spare_colleagues(jobs: &mut Vec<Summary>, own: &[Summary]) {
    let own = BTreeSet::from_iter(own.iter().map(|job| job.id));
    let others = Vec::from_iter(jobs.extract_if(.., |job| !own.contains(&job.id)));
    if let Some(other) = others.first() {
        eprintln!(
            "note: filters do not select the jobs of others: {}, such as job {}. Cancel them by \
             ID, or add --submitter",
            others.len(),
            other.id
        );
    }
}

/// Returns the IDs of jobs. Waiting and newer ones are first, so that they do not start in place of
/// those that are cancelled.
fn in_order(mut jobs: Vec<Summary>) -> Vec<String> {
    jobs.sort_by_key(|job| (!job.is_scheduled(), job.tasks.running > 0, Reverse(job.id)));
    jobs.iter().map(|job| job.id.to_string()).collect()
}

fn is_outage(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<ClientError>();
    error.is_some_and(|it| it.access_problem().is_none())
}

fn describe(answers: &[Answer]) -> String {
    let (mut ids, mut lines) = (Vec::new(), Vec::new());
    for answer in answers {
        let id = answer.id();
        match answer {
            Answer::Job(job) => match job.already_finished.map(list::word) {
                Some(state) => lines.push(format!("job {id} has already finished ({state})\n")),
                None => ids.push(id.to_string()),
            },
            Answer::Tasks(tasks) => lines.push(match &tasks.indexes {
                Some(indexes) => format!("job {id}: cancelled {}\n", name_tasks(indexes)),
                None => format!("job {id}: these tasks have already finished or are stopping\n"),
            }),
        }
    }
    if !ids.is_empty() {
        lines.insert(0, format!("cancelled: {}\n", ids.join(" ")));
    }
    lines.concat()
}

async fn cancel(
    client: &Client,
    condition: &Condition,
    job: &str,
    indexes: Option<&IndexSet>,
) -> anyhow::Result<Answer> {
    let mut tasks = indexes.map(|it| (job, it.clone()));
    // A job may have a name such as 2024_01, and then that name wins.
    if let Some(of_array) = split_task(job).filter(|_| tasks.is_none()) {
        let named: Vec<Summary> = client
            .get(&format!("/jobs?all&name={}", encoded(job)))
            .await?;
        tasks = named.iter().all(|it| it.name != job).then_some(of_array);
    }
    let Some((job, indexes)) = tasks else {
        return cancel_job(client, condition, job).await.map(Answer::Job);
    };
    let path = format!("{}/cancel", path_of(job));
    let body = json!({ "indexes": indexes }).to_string();
    let sent = client.send_if(condition, Method::POST, &path, body);
    sent.await.map(Answer::Tasks)
}

/// Parses Slurm's names for tasks of an array, such as `17_2` and `17_[1-3]`.
fn split_task(text: &str) -> Option<(&str, IndexSet)> {
    let (job, indexes) = text.split_once('_')?;
    job.parse::<JobId>().ok()?;
    Some((job, IndexSet::parse(indexes).ok()?))
}

async fn cancel_job(
    client: &Client,
    condition: &Condition,
    job: &str,
) -> anyhow::Result<Cancelled> {
    let path = path_of(job);
    let answer = client
        .send_if(condition, Method::DELETE, &path, String::new())
        .await?;
    let Cancelled {
        id, kept_volumes, ..
    } = answer;
    if kept_volumes > 0 {
        eprintln!(
            "job {id} keeps its persistent volumes ({kept_volumes}): 'caprock job status {id}' \
             lists them, and 'caprock volume destroy' deletes one"
        );
    }
    Ok(answer)
}

/// A name means only the user's newest job, so the user must learn about older ones that continue.
async fn report_namesakes(client: &Client, jobs: &[String]) -> anyhow::Result<()> {
    let names: Vec<_> = jobs
        .iter()
        .filter(|it| it.parse::<u64>().is_err())
        .collect();
    if names.is_empty() {
        return Ok(());
    }
    let unfinished: Vec<Summary> = select_own(client, &ListFilter::default()).await?;
    for name in names {
        let name = team::resolve(name, client.team().await?);
        let continues = |it: &&Summary| name_of(it) == name && it.state != State::Cancelling;
        let others: Vec<_> = unfinished.iter().filter(continues).collect();
        if let Some(other) = others.first() {
            eprintln!(
                "note: other unfinished jobs named '{}' were not cancelled: {}, such as job {}. \
                 Cancel them by ID, or all with --name",
                output::visible(&name),
                others.len(),
                other.id
            );
        }
    }
    Ok(())
}
