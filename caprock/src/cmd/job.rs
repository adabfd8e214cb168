//! `caprock job`: the client of the job runner in the leading master.

mod action;
mod cancel;
mod clean;
mod convert;
mod cp;
mod definition;
mod history;
mod last_output;
mod list;
mod logs;
mod owner;
mod plan;
mod policy;
mod port_forward;
mod reasons;
mod retry;
mod scale;
mod schema;
pub mod script;
mod status;
mod storage;
mod stored;
mod submit;
pub mod task_names;
mod timeline;
mod wait;
mod workspace;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow};
use caprock_client::{ClientError, Masters, Operator};
use caprock_job_file as file;
use caprock_jobs::JobId;
use caprock_jobs::view::{Detail, Summary};
use caprock_model::team;
use http::{HeaderValue, Method};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::sync::OnceCell;

use super::outage;
use crate::cli::job::{ActionTarget, Condition, Wait};
use crate::cli::{JobCommand, JobFlags, Target};
use crate::older_master::Rejection;
use crate::teams::Selection;

/// The timeout of commands that wait, which is long enough for a failover.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the leader may hold a request. With an election it must fit into the 15 seconds that
/// the client gives a master to respond.
const BLOCK_SECONDS: u32 = 9;
/// A command that waits for an array needs only the first failed task, for its output.
const AWAITED_RUNS: usize = 1;

pub fn run(flags: &JobFlags) -> anyhow::Result<ExitCode> {
    let waits = match &flags.command {
        JobCommand::Wait { .. } => true,
        JobCommand::Submit(flags) => flags.wait.all.wait,
        JobCommand::Retry { wait, .. }
        | JobCommand::Scale { wait, .. }
        | JobCommand::Move { wait, .. }
        | JobCommand::Restart { wait, .. }
        | JobCommand::Rollback { wait, .. }
        | JobCommand::Promote { wait, .. }
        | JobCommand::Run { wait, .. } => wait.all.wait,
        _ => false,
    };
    match waits {
        true => dispatch(flags).map_err(outage::classify),
        false => dispatch(flags),
    }
}

fn dispatch(flags: &JobFlags) -> anyhow::Result<ExitCode> {
    let key = match &flags.command {
        JobCommand::Run {
            idempotency_key, ..
        } => idempotency_key.as_ref(),
        _ => None,
    };
    let act = |target: &ActionTarget, name, body, outcome: &str, wait: Option<&Wait>| {
        let action = action::Action {
            job: &target.job,
            condition: &target.condition,
            key,
            name,
            body,
            outcome: outcome.to_owned(),
            wait: wait.map(Wait::checked).transpose()?.flatten(),
        };
        action::run(&action, &target.query)
    };
    match &flags.command {
        JobCommand::Submit(flags) => submit::run(flags),
        JobCommand::Convert(flags) => convert::run(flags),
        JobCommand::Plan(flags) => plan::run(flags),
        JobCommand::Schema { .. } => schema::run(),
        JobCommand::List {
            all,
            submitter,
            filter,
            query,
            // Variables such as CAPROCK_USER are meant for submissions.
        } => list::run(*all, submitter.as_deref(), &filter.typed, query),
        JobCommand::Status { job, all, query } => status::run(job, *all, query),
        JobCommand::Logs(flags) => logs::run(flags),
        JobCommand::Cp(flags) => cp::run(flags),
        JobCommand::PortForward(flags) => port_forward::run(flags),
        JobCommand::Cancel {
            jobs,
            submitter,
            filter,
            index,
            condition,
            query,
        } => cancel::run(
            jobs,
            (submitter.as_deref(), filter),
            index.as_ref(),
            condition,
            query,
        ),
        JobCommand::Retry {
            target,
            index,
            wait,
        } => retry::run(target, index.as_ref(), wait),
        JobCommand::Clean {
            target,
            confirmation,
        } => clean::run(target, confirmation.yes),
        JobCommand::Storage { limit, query } => storage::run(*limit, query),
        JobCommand::History(target) => history::run(&target.job, &target.query),
        JobCommand::Scale {
            target,
            count,
            wait,
        } => scale::run(target, *count, wait),
        JobCommand::Move {
            target,
            new_team,
            wait,
        } => {
            let outcome = format!("moving to the team {new_team}");
            act(
                target,
                "move",
                json!({ "team": new_team }),
                &outcome,
                Some(wait),
            )
        }
        JobCommand::Restart { target, wait } => {
            act(target, "restart", json!({}), "restarting", Some(wait))
        }
        JobCommand::Rollback { target, to, wait } => act(
            target,
            "rollback",
            json!({ "version": to }),
            "rolling back",
            Some(wait),
        ),
        JobCommand::Promote { target, wait } => {
            act(target, "promote", json!({}), "promoted", Some(wait))
        }
        JobCommand::Detach { target, index } => {
            let outcome = format!("instance {index} starts with empty volumes");
            act(target, "detach", json!({ "index": index }), &outcome, None)
        }
        JobCommand::Run { target, .. } if target.job.contains(['.', '/']) => Err(anyhow!(
            "'caprock job run' starts a run of a schedule, and takes its name. To submit a file, \
             run 'caprock job submit {}'",
            target.job
        )),
        JobCommand::Run { target, wait, .. } => {
            act(target, "run", json!({}), "submitted", Some(wait))
        }
        JobCommand::Hold(target) => act(target, "hold", json!({}), "on hold", None),
        JobCommand::Release(target) => act(target, "release", json!({}), "released", None),
        JobCommand::Update { target, fields } => {
            // Variables such as CAPROCK_PRIORITY are meant for submissions.
            let (priority, time_limit) = (fields.typed.priority, fields.typed.time_limit);
            anyhow::ensure!(
                priority.is_some() || time_limit.is_some(),
                "there is nothing to update: pass --priority or --time-limit. To change a service \
                 or a schedule, use 'caprock job submit FILE'"
            );
            let body = json!({ "priority": priority, "time_limit": time_limit });
            act(target, "update", body, "updated", None)
        }
        JobCommand::Pause(target) => act(target, "pause", json!({}), "paused", None),
        JobCommand::Resume(target) => act(target, "resume", json!({}), "resumed", None),
        JobCommand::Wait {
            jobs,
            deadline,
            query,
        } => wait::run(jobs, *deadline, query),
        JobCommand::Policy {
            order,
            backfill,
            query,
        } => policy::run(*order, *backfill, query),
    }
}

/// A client of the leader's JSON routes. Its requests name the team that the user has selected.
pub(super) struct Client {
    operator: Operator,
    masters: Masters,
    selection: OnceCell<Selection>,
}

impl Client {
    pub(super) fn new(target: &Target) -> Self {
        Self::with_timeout(target, target.timeout)
    }

    /// Creates a client for requests that do not depend on the selected team.
    pub(super) fn for_cluster(target: &Target) -> Self {
        Self {
            selection: Selection::default().into(),
            ..Self::new(target)
        }
    }

    /// Creates a client whose timeout outlasts a failover.
    fn with_failover_timeout(target: &Target) -> Self {
        Self::with_timeout(target, target.timeout.max(WAIT_TIMEOUT))
    }

    fn with_timeout(target: &Target, timeout: Duration) -> Self {
        Self::with_operator(target, Operator::new(target.masters.clone(), timeout))
    }

    fn with_operator(target: &Target, operator: Operator) -> Self {
        Self {
            operator,
            masters: target.masters.clone(),
            selection: OnceCell::new(),
        }
    }

    async fn in_team(&self, path: &str) -> anyhow::Result<String> {
        let fetch = || Box::pin(Selection::if_named(&self.operator));
        Ok(self.selection.get_or_try_init(fetch).await?.add_to(path))
    }

    /// Returns the team in which the leader puts a job that names none.
    async fn team(&self) -> anyhow::Result<Option<&str>> {
        let fetch = || Box::pin(Selection::fetch(&self.operator));
        Ok(self.selection.get_or_try_init(fetch).await?.team())
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        let path = self.in_team(path).await?;
        read(&self.operator.get_path(&path).await.map_err(plain)?)
    }

    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        json: String,
    ) -> anyhow::Result<T> {
        let path = self.in_team(path).await?;
        let sent = self.operator.send_json(method, &path, json);
        read(&sent.await.map_err(plain)?)
    }

    /// Sends a change that fails unless its jobs have the revisions of the condition.
    async fn send_if<T: DeserializeOwned>(
        &self,
        condition: &Condition,
        method: Method,
        path: &str,
        json: String,
    ) -> anyhow::Result<T> {
        self.send_with_key(condition, (method, path), json, None)
            .await
    }

    /// Works like [`Self::send_if`], with the user's idempotency key if there is one.
    async fn send_with_key<T: DeserializeOwned>(
        &self,
        condition: &Condition,
        (method, path): (Method, &str),
        json: String,
        key: Option<HeaderValue>,
    ) -> anyhow::Result<T> {
        let tags = condition.if_revision.iter().map(|it| format!("\"{it}\""));
        let tags = Some(tags.collect::<Vec<_>>().join(", ")).filter(|it| !it.is_empty());
        let tags = tags.map(HeaderValue::try_from).transpose();
        let tags = tags.context("--if-revision: expected a revision from 'caprock job status'")?;
        let path = self.in_team(path).await?;
        let operator = &self.operator;
        let sent = match key {
            Some(key) => {
                Box::pin(operator.send_json_with_key((method, &path), json, tags, key)).await
            }
            None => operator.send_json_if(method, &path, json, tags).await,
        };
        read(&sent.map_err(plain)?)
    }

    pub(super) async fn put_bytes<T: DeserializeOwned>(
        &self,
        path: &str,
        body: Vec<u8>,
    ) -> anyhow::Result<T> {
        let path = self.in_team(path).await?;
        let sent =
            self.operator
                .send_bytes(Method::PUT, &path, "application/octet-stream", body.into());
        read(&sent.await.map_err(plain)?)
    }

    pub(super) async fn detail(&self, job: &str) -> anyhow::Result<Detail> {
        self.get(&path_of(job)).await
    }

    /// Works like [`Self::detail`], but may omit the runs of an array that have another index.
    pub(super) async fn detail_of(&self, job: &str, index: Option<u32>) -> anyhow::Result<Detail> {
        let Some(index) = index else {
            return self.detail(job).await;
        };
        let whole = self.in_team(&path_of(job)).await?;
        let separator = if whole.contains('?') { '&' } else { '?' };
        let path = format!("{whole}{separator}index={index}");
        let answer = Box::pin(self.operator.get_tagged(&path, None)).await;
        read(&answer.map_err(plain)?.0)
    }

    /// Returns a job with at most this many runs of an array, and its entity tag. With the tag of
    /// an earlier response, it waits for a change.
    async fn excerpt(
        &self,
        job: &str,
        runs: usize,
        tag: Option<HeaderValue>,
    ) -> anyhow::Result<(Vec<u8>, Option<HeaderValue>)> {
        let whole = match tag {
            Some(_) => format!("{}?wait={BLOCK_SECONDS}", path_of(job)),
            None => self.in_team(&path_of(job)).await?,
        };
        let separator = if whole.contains('?') { '&' } else { '?' };
        let path = format!("{whole}{separator}runs={runs}");
        let answer = Box::pin(self.operator.get_tagged(&path, tag)).await;
        let (body, tag) = answer.map_err(plain)?;
        Ok((body.into(), tag))
    }

    /// Returns a job with its entity tag.
    async fn tagged_detail(&self, job: &str) -> anyhow::Result<(Detail, Option<HeaderValue>)> {
        let (body, tag) = self.excerpt(job, AWAITED_RUNS, None).await?;
        Ok((read(&body)?, tag))
    }

    /// Waits until a job may no longer have this entity tag.
    async fn changed(&self, job: JobId, tag: HeaderValue) -> anyhow::Result<()> {
        self.excerpt(&job.to_string(), AWAITED_RUNS, Some(tag))
            .await?;
        Ok(())
    }
}

/// Removes the address and the HTTP status from a rejection, because its text already says what to
/// do.
fn plain(error: ClientError) -> anyhow::Error {
    match error {
        _ if error.access_problem().is_some() => error.into(),
        ClientError::Status {
            status: status @ 400..500,
            text,
            ..
        } if !text.is_empty() => Rejection { status, text }.into(),
        other => other.into(),
    }
}

fn read<T: DeserializeOwned>(answer: &[u8]) -> anyhow::Result<T> {
    serde_json::from_slice(answer).context("cannot parse the master's response")
}

/// Returns the name of a job, with its team.
pub(super) fn name_of(job: &Summary) -> String {
    team::qualify(&job.name, job.team.as_deref())
}

fn path_of(job: &str) -> String {
    format!("/jobs/{}", encoded(job))
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
