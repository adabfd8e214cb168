//! The JSON API behind `caprock job`.
//!
//! This file dispatches a request, and passes its work to the runner. The handlers are in `read`,
//! `logs`, `submit`, `change` and `tasks`, and the bodies are types of `caprock_jobs`.

mod change;
pub mod logs;
mod parameters;
mod read;
mod submit;
mod tags;
mod tasks;

use std::sync::Arc;

use bytes::Bytes;
use caprock_auth::acl;
use caprock_auth::policy::Denied;
use caprock_http::problem::ErrorCode;
use caprock_http::{Reply, path, reply};
use caprock_jobs::api::{Precondition, Unmet};
use caprock_jobs::{JobId, Jobs, Refusal, Rules};
use caprock_master_api::headers::idempotency_key;
use caprock_master_api::route::Endpoint;
use caprock_model::team;
use caprock_registry::{JOBS_REVISION, RECEIPTS_REVISION};
use http::request::Parts;
use http::{Method, StatusCode};
use percent_encoding::percent_decode_str;
use serde::Serialize;

use super::{JobContext, Trace};
use crate::access::{JobAccess, Selection};
use crate::audit::{Kind, Requester};
use crate::idempotency::Claim;
use crate::secrets::SecretStore;
use parameters::Parameters;

const NOT_READY: &str = "The job runner is not ready because there is no leader, or the leader has \
                         just changed: try again";
const TOO_OLD: &str = "A master runs an older release that does not support jobs: submit them when \
                       all masters are upgraded";

type Answered = Result<Reply, Box<Reply>>;
type Changed<T> = Result<(Vec<String>, T), Box<Reply>>;

/// Answers a request about jobs.
pub async fn handle(
    (master, secrets): (&Arc<JobContext>, &SecretStore),
    endpoint: Endpoint,
    principal: Option<String>,
    parts: &Parts,
    body: Bytes,
) -> Reply {
    let request = match Request::new(master, principal, parts) {
        Ok(request) => request,
        Err(refused) => return *refused,
    };
    let answer = match endpoint {
        Endpoint::JobQueue => request.queue(&body).await,
        Endpoint::JobPlan => request.plan(&body).await,
        _ => request.jobs(secrets, &body).await,
    };
    answer.unwrap_or_else(|refused| *refused)
}

struct Request<'a> {
    master: &'a Arc<JobContext>,
    principal: Option<String>,
    parts: &'a Parts,
    selection: Selection,
}

impl<'a> Request<'a> {
    fn new(
        master: &'a Arc<JobContext>,
        principal: Option<String>,
        parts: &'a Parts,
    ) -> Result<Self, Box<Reply>> {
        let selection = master.acls.selected_team(principal.as_deref(), parts)?;
        Ok(Self {
            master,
            principal,
            parts,
            selection,
        })
    }

    /// Returns the precondition of a change. Changes have no parameters of their own.
    fn precondition(&self) -> Result<Precondition, Box<Reply>> {
        Parameters::of(self.parts, &[])?;
        tags::precondition(&self.parts.headers)
    }

    async fn jobs(&self, secrets: &SecretStore, body: &Bytes) -> Answered {
        let name = job_of(self.parts.uri.path());
        match (&self.parts.method, name) {
            (&Method::POST, None) => Box::pin(self.submit(secrets, body)).await,
            (&Method::POST, Some(path)) if path.contains('/') => self.act(&path, body).await,
            (&Method::DELETE, Some(name)) => self.cancel(name).await,
            (&Method::GET | &Method::HEAD, Some(name)) => self.show(name).await,
            (&Method::GET | &Method::HEAD, None) => self.list().await,
            (&Method::DELETE, None) => Err(bad("Expecting a job, as in DELETE /jobs/17")),
            _ => Err(bad("Expecting POST /jobs, without a job in the path")),
        }
    }

    /// Returns the ID or the qualified name of the job in a path. Access to another team than the
    /// default one is checked first, so that the response does not reveal which names it has.
    fn qualify(&self, text: String, action: acl::Action) -> Result<String, Box<Reply>> {
        if text.parse::<JobId>().is_ok() {
            return Ok(text);
        }
        let (name, principal) = (self.selection.resolve(&text), self.principal.as_deref());
        let (acls, team) = (self.master.acls.common(), team::split(&name).1);
        if team.is_none() {
            self.access().check_default_team()?;
        }
        match team.is_none() || acls.allows_in(action, principal, team, None) {
            true => Ok(name),
            false => Err(Denied::in_team(principal, action, team).into()),
        }
    }

    async fn queue(&self, body: &Bytes) -> Answered {
        let access = self.access();
        if self.parts.method == Method::PUT {
            if self.precondition()? != Precondition::None {
                return Err(bad(
                    "The policy has no revision: remove 'If-Match' and 'If-None-Match'",
                ));
            }
            let rules: Rules = serde_json::from_slice(body).map_err(|error| {
                let example = r#"{"order": "sjf", "backfill": true}"#;
                bad(format!("Expecting {example}: {error}"))
            })?;
            self.check_revision()?;
            let text = format!("set the policy {}", serde_json::json!(rules));
            let set = self.change(move |jobs, _| {
                jobs.set_rules(rules).map_err(|it| refused(&it))?;
                Ok((vec![text], access.visible_queue(jobs)))
            });
            return set.await;
        }
        Parameters::of(self.parts, &[])?;
        let queue = self.ask(move |jobs, _| access.visible_queue(jobs)).await?;
        Ok(self.json(&queue))
    }

    async fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Jobs, caprock_model::Millis) -> T + Send + 'static,
    ) -> Result<T, Box<Reply>> {
        let answer = self.master.jobs.ask(work, |_| None);
        answer.await.ok_or_else(not_ready)
    }

    /// Makes a change, unless its idempotency key has been used. `work` returns the texts for the
    /// audit trail and the response, which are written to the log together with the change.
    async fn change<T: Serialize + Send + 'static>(
        &self,
        work: impl FnOnce(&mut Jobs, caprock_model::Millis) -> Changed<T> + Send + 'static,
    ) -> Answered {
        let (requester, master) = (Requester::current(), Arc::clone(self.master));
        let (sender, principal) = (Arc::clone(&requester), self.principal.clone());
        let once = move |jobs: &mut Jobs, now| {
            // Only the runner is sure to have seen the outcome of its earlier writes.
            match requester
                .claim()
                .is_some_and(|it| it.is_used(&master.published))
            {
                true => Err(not_ready()),
                false => work(jobs, now),
            }
        };
        let trace = move |changed: &Changed<T>| {
            let (texts, answer) = changed.as_ref().ok()?;
            let record = |text: &String| sender.record(principal.as_deref(), Kind::Job, text);
            Some(Trace {
                audit: texts.iter().map(record).collect(),
                receipt: sender.claim().map(|it| it.receipt(encode(answer))),
            })
        };
        let changed = self.master.jobs.ask(once, trace).await;
        let (_, answer) = changed.ok_or_else(not_ready)??;
        Ok(self.json(&answer))
    }

    /// Returns the key to store in a job's record, which recognises a retry after its receipt has
    /// expired. Older masters look for the key as the client sent it.
    fn stored_key(&self) -> Result<String, Box<Reply>> {
        if self.master.store.common_revision() >= RECEIPTS_REVISION {
            let key = Requester::current().claim().map(Claim::lasting_key);
            return Ok(key.unwrap_or_default());
        }
        let key = idempotency_key(&self.parts.headers)?;
        Ok(key.unwrap_or_default().to_owned())
    }

    /// Checks that all members support jobs. A member that runs an older release would stop when it
    /// reads a job record.
    fn check_revision(&self) -> Result<(), Box<Reply>> {
        match self.master.store.common_revision() >= JOBS_REVISION {
            true => Ok(()),
            false => Err(Box::new(reply::text(StatusCode::CONFLICT, TOO_OLD))),
        }
    }

    fn access(&self) -> JobAccess {
        JobAccess::new(self.master, self.principal.clone())
    }

    fn json(&self, value: &impl Serialize) -> Reply {
        reply::json(&self.parts.headers, None, encode(value))
    }
}

fn encode(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("the answers are plain data with text as keys")
}

pub(super) fn not_ready() -> Box<Reply> {
    Box::new(reply::text(StatusCode::SERVICE_UNAVAILABLE, NOT_READY))
}

fn bad(text: impl Into<String>) -> Box<Reply> {
    Box::new(reply::bad_request(text))
}

fn refused(refusal: &Refusal) -> Box<Reply> {
    let (status, code) = match refusal {
        Refusal::Unknown(_) => (StatusCode::NOT_FOUND, ErrorCode::JobNotFound),
        Refusal::Conflict(_) => (StatusCode::CONFLICT, ErrorCode::Conflict),
        Refusal::Full { .. } => (StatusCode::CONFLICT, ErrorCode::QueueFull),
        Refusal::Invalid { .. } | Refusal::UnknownAwaited { .. } => {
            (StatusCode::BAD_REQUEST, ErrorCode::InvalidJob)
        }
    };
    Box::new(code.mark(reply::text(status, refusal.to_string())))
}

fn unmet(unmet: &Unmet) -> Box<Reply> {
    let status = match unmet {
        Unmet::Changed(_) | Unmet::Missing(_) | Unmet::Exists(_) => StatusCode::PRECONDITION_FAILED,
        Unmet::Unsupported => StatusCode::CONFLICT,
    };
    Box::new(reply::text(status, unmet.to_string()))
}

/// Returns the part of the path after `/jobs/`.
fn job_of(full_path: &str) -> Option<String> {
    let normal = path::normalize(full_path, "master").ok()?;
    let name = normal.strip_prefix("/jobs/")?;
    let name = percent_decode_str(name).decode_utf8_lossy().into_owned();
    (!name.is_empty()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_name_is_decoded_from_the_path() {
        assert_eq!(job_of("/master/jobs/17").as_deref(), Some("17"));
        assert_eq!(
            job_of("//jobs/nightly%2Dreport").as_deref(),
            Some("nightly-report")
        );
        assert_eq!(job_of("/jobs"), None);
        assert_eq!(job_of("/jobs/"), None);
    }
}
