//! The JSON API behind `caprock job`.
//!
//! This file passes the work of a request to the runner. The handlers are in `read`, `logs`,
//! `files`, `storage`, `submit`, `change` and `tasks`, and the bodies are types of
//! `caprock_jobs`.

mod change;
mod changes;
mod files;
mod logs;
mod oversized;
mod read;
mod storage;
mod stored;
mod submit;
mod tasks;

use std::sync::Arc;

use caprock_http::problem::{self, ErrorCode};
use caprock_http::{Reply, reply};
use caprock_job_runner::Refusal;
use caprock_job_runner::access::{Edit, Guarded, Rejection};
use caprock_jobs::api::{Precondition, Unmet};
use caprock_jobs::view::Queue;
use caprock_jobs::{JobId, Order, Rules};
use caprock_master_access::{Caller, Selection};
use caprock_master_driver::jobs::{LastKnown, Trace};
use caprock_master_state::audit::Requester;
use caprock_master_state::idempotency::Claim;
use caprock_model::Millis;
use caprock_proto::caprock::registry::AuditRecord;
use http::StatusCode;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::JobContext;
use super::actions::Audited;
use crate::api::{
    self, Answer, Body, Condition, FromRef, Head, Input, Json, NoQuery, Operation, Path, Query,
};

const NOT_READY: &str = "The job runner is not ready because there is no leader, or the leader has \
                         just changed: try again";

/// The policy of the queue. A change keeps the fields that it omits.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "QueuePolicy")]
pub(crate) struct PolicyChange {
    order: Option<Order>,
    /// Whether later jobs may pass one that waits, if they do not delay it.
    backfill: Option<bool>,
}

type Changed<T> = Result<(Vec<Audited>, T), Rejection>;

/// A request about jobs. Its public methods are the handlers.
pub(crate) struct Request {
    master: Arc<JobContext>,
    caller: Caller,
    parts: Head,
    selection: Selection,
}

impl<S> Input<S> for Request
where
    Arc<JobContext>: FromRef<S>,
{
    const HAS_CALLER: bool = true;

    fn extract(state: &S, request: &Arc<api::Request>) -> Answer<Self> {
        let master: Arc<JobContext> = FromRef::from_ref(state);
        let parts = Head::extract(state, request)?;
        let mut caller = Caller::extract(state, request)?;
        // A cluster may authenticate only changes, and a name must mean the same job in a read.
        if caller.principal().is_none() {
            caller = caller.known_as(master.access.authenticator.identify(&parts).as_deref());
        }
        Ok(Self {
            master,
            parts,
            selection: caller.selection()?,
            caller,
        })
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.in_team()
    }
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct JobName {
    /// The ID or the name of a job. A batch job's name means the caller's own newest one.
    /// `NAME@TEAM` names a job of another team.
    job: String,
}

/// The job that a request changes, and what must be true of it.
pub(crate) struct Target {
    job: String,
    precondition: Precondition,
}

impl<S> Input<S> for Target {
    const HAS_CONDITION: bool = true;

    fn extract(state: &S, request: &Arc<api::Request>) -> Answer<Self> {
        Query::<NoQuery>::extract(state, request)?;
        let Path(JobName { job }) = Path::extract(state, request)?;
        let Condition(precondition) = Condition::extract(state, request)?;
        Ok(Self { job, precondition })
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        <Condition as Input<S>>::describe(<Path<JobName> as Input<S>>::describe(operation))
    }
}

impl Request {
    /// Returns the ID or the qualified name of the job in a path.
    fn qualify(&self, text: String) -> String {
        match text.parse::<JobId>() {
            Ok(_) => text,
            Err(_) => self.selection.resolve(&text),
        }
    }

    pub async fn queue(self, _: Query<NoQuery>) -> Answer<Json<Queue>> {
        Ok(Json::of(&self.ask(|jobs, _| Ok(jobs.queue())).await?))
    }

    pub async fn set_policy(
        self,
        _: Query<NoQuery>,
        body: Body<PolicyChange>,
    ) -> Answer<Json<Queue>> {
        let change = body.expecting(r#"{"order": "sjf", "backfill": true}"#)?;
        let set = self.change(move |jobs, _| {
            let before = jobs.queue().rules;
            let rules = Rules {
                order: change.order.unwrap_or(before.order),
                backfill: change.backfill.unwrap_or(before.backfill),
            };
            let text = format!("set the policy {}", serde_json::json!(rules));
            jobs.set_rules(rules)?;
            Ok((vec![Audited::Other(text)], jobs.queue()))
        });
        set.await
    }

    fn last_known(&self) -> Option<LastKnown> {
        self.parts.extensions.get().copied()
    }

    /// Reads what the caller may see.
    async fn ask<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Guarded<'_>, Millis) -> Result<T, Rejection> + Send + 'static,
    ) -> Answer<T> {
        let answer = (self.master.jobs).read_as(&self.caller, self.last_known(), read);
        answer
            .await
            .ok_or_else(not_ready)?
            .map_err(|it| rejected(&it))
    }

    /// Makes a change, unless its idempotency key has been used. `work` returns the facts for the
    /// audit trail and the response, which are written to the log together with the change.
    async fn change<T: Serialize + Send + 'static>(
        &self,
        work: impl FnOnce(&mut Guarded<'_>, Millis) -> Changed<T> + Send + 'static,
    ) -> Answer<Json<T>> {
        let (requester, master) = (Requester::current(), Arc::clone(&self.master));
        let (sender, caller) = (Arc::clone(&requester), self.caller.clone());
        let once = move |jobs: &mut Guarded<'_>, now| {
            // Only the runner is sure to have seen the outcome of its earlier writes.
            if requester
                .claim()
                .is_some_and(|it| it.is_used(&master.published))
            {
                return Err(not_ready());
            }
            let (changes, answer) = work(jobs, now).map_err(|it| rejected(&it))?;
            let spec_of = |id| jobs.changeable_spec(id);
            let record = |it: &Audited| it.record(&requester, caller.principal(), spec_of);
            Ok((Vec::from_iter(changes.iter().map(record)), answer))
        };
        let trace = move |changed: &Answer<(Vec<AuditRecord>, T)>| {
            let (records, answer) = changed.as_ref().ok()?;
            Some(Trace {
                audit: records.clone(),
                receipt: sender
                    .claim()
                    .map(|it| it.receipt(Json::of(answer).text().to_owned())),
            })
        };
        let changed = self.master.jobs.ask_as(&self.caller, once, trace).await;
        let (_, answer) = changed.ok_or_else(not_ready)??;
        Ok(Json::of(&answer))
    }

    /// Combines a precondition with the idempotency key of the request.
    fn edit(&self, precondition: Precondition) -> Edit {
        // A job's record has this key, which recognises a retry after its receipt has expired.
        let key = Requester::current().claim().map(Claim::lasting_key);
        Edit {
            precondition,
            key: key.unwrap_or_default(),
            ..Edit::default()
        }
    }
}

/// Parses the body of an action. An empty one means `{}`.
fn parse<T: DeserializeOwned, const IS_REQUIRED: bool>(
    action: &str,
    body: Body<T, IS_REQUIRED>,
) -> Answer<T> {
    let invalid = |error| reply::bad_request(format!("Invalid body for '{action}': {error}"));
    Ok(body.or_empty().parse().map_err(invalid)?)
}

pub(crate) fn not_ready() -> Box<Reply> {
    Box::new(reply::text(StatusCode::SERVICE_UNAVAILABLE, NOT_READY))
}

fn rejected(rejection: &Rejection) -> Box<Reply> {
    let text = |status| reply::text(status, rejection.to_string());
    match rejection {
        Rejection::Forbidden(_) => Box::new(text(StatusCode::FORBIDDEN)),
        Rejection::UnknownTeam(_) => Box::new(problem::mark(
            ErrorCode::TeamNotFound,
            text(StatusCode::NOT_FOUND),
        )),
        Rejection::Unmet(it) => unmet(it),
        Rejection::Refused(it) => refused(it),
    }
}

fn refused(refusal: &Refusal) -> Box<Reply> {
    let (status, code) = match refusal {
        Refusal::Unknown(_) | Refusal::NotOwn { .. } => {
            (StatusCode::NOT_FOUND, ErrorCode::JobNotFound)
        }
        Refusal::Conflict(_) => (StatusCode::CONFLICT, ErrorCode::Conflict),
        Refusal::Full { .. } => (StatusCode::CONFLICT, ErrorCode::QueueFull),
        Refusal::Invalid { .. } | Refusal::UnknownAwaited { .. } => {
            (StatusCode::BAD_REQUEST, ErrorCode::InvalidJob)
        }
    };
    Box::new(problem::mark(
        code,
        reply::text(status, refusal.to_string()),
    ))
}

fn unmet(unmet: &Unmet) -> Box<Reply> {
    Box::new(reply::text(
        StatusCode::PRECONDITION_FAILED,
        unmet.to_string(),
    ))
}
