//! Requests that change single tasks of a batch job.

use bytes::Bytes;
use caprock_http::{Reply, reply};
use caprock_jobs::api::{CancelTasks, ChangedTasks, Retry};
use caprock_jobs::spec::IndexSet;
use caprock_jobs::view::State;
use caprock_jobs::{JobId, Spec};
use caprock_model::sizes::truncated;
use http::StatusCode;
use serde::de::DeserializeOwned;

use super::{Answered, Request, bad, refused, unmet};
use crate::access::owners;
use crate::access::selection::check_exists;
use crate::secrets::environments;

/// A longer list of indexes is shortened in the audit trail.
const AUDITED_BYTES_MAX: usize = 256;

impl Request<'_> {
    pub(super) async fn cancel_tasks(&self, name: &str, body: &Bytes) -> Answered {
        let (key, precondition) = (self.stored_key()?, self.precondition()?);
        let id = self.job_to_change(name.to_owned(), None).await?;
        let CancelTasks { indexes } = parse("cancel", body)?;
        self.change(move |jobs, now| {
            jobs.check_change(id, &precondition, &key)
                .map_err(|it| unmet(&it))?;
            let cancelled = jobs.cancel_tasks(now, id, &indexes, &key);
            let cancelled = cancelled.map_err(|it| refused(&it))?;
            Ok(changed("partly cancelled", id, cancelled))
        })
        .await
    }

    /// Runs tasks again if the caller could submit their job now.
    pub(super) async fn retry(&self, name: &str, body: &Bytes) -> Answered {
        let (key, precondition) = (self.stored_key()?, self.precondition()?);
        let id = self.job_to_change(name.to_owned(), None).await?;
        let Retry { indexes } = parse("retry", body)?;
        // The definition of a batch job never changes, so it can be checked in a step of its own.
        let access = self.access();
        let spec = self.ask(move |jobs, _| -> Result<Option<Spec>, Box<Reply>> {
            // A job that has succeeded is refused below. Its environment may have been deleted.
            let spec = jobs.spec(id);
            let spec = spec.filter(|_| jobs.state(id) != Some(State::Succeeded));
            if let Some(spec) = spec {
                access.check_user(owners::of_spec(spec))?;
                access.check_spec(jobs, spec)?;
            }
            Ok(spec.cloned())
        });
        if let Some(spec) = spec.await?? {
            check_exists(self.master.acls.common().teams(), spec.team())?;
            self.check_secrets_exist(&spec)?;
            self.check_environment(&spec)?;
        }
        self.change(move |jobs, _| {
            jobs.check_change(id, &precondition, &key)
                .map_err(|it| unmet(&it))?;
            let retried = jobs.retry(id, indexes.as_ref(), &key);
            let retried = retried.map_err(|it| refused(&it))?;
            Ok(changed("retried", id, retried))
        })
        .await
    }

    /// Checks that the environment of a script is the caller's. It may hold tokens, and others may
    /// have changed the files that the script reads.
    fn check_environment(&self, spec: &Spec) -> Result<(), Box<Reply>> {
        let registry = self.master.published.registry();
        let principal = self.principal.as_deref().unwrap_or_default();
        let is_own = |name| environments::belongs_to(&registry, name, principal);
        if spec.stored_environment().is_none_or(is_own) {
            return Ok(());
        }
        let text = "Not authorized to retry the job, because it has the environment of the \
                    principal that submitted it: submit the script yourself";
        Err(Box::new(reply::text(StatusCode::FORBIDDEN, text)))
    }
}

fn parse<T: DeserializeOwned>(action: &str, body: &[u8]) -> Result<T, Box<Reply>> {
    let body = if body.is_empty() { b"{}" } else { body };
    serde_json::from_slice(body)
        .map_err(|error| bad(format!("Invalid body for '{action}': {error}")))
}

/// Returns the text for the audit trail, and the response.
fn changed(verb: &str, id: JobId, indexes: Option<IndexSet>) -> (Vec<String>, ChangedTasks) {
    let text = indexes.as_ref().map(|indexes| {
        let indexes = indexes.to_string();
        format!(
            "{verb} {id} at index {}",
            truncated(&indexes, AUDITED_BYTES_MAX)
        )
    });
    (Vec::from_iter(text), ChangedTasks { id, indexes })
}
