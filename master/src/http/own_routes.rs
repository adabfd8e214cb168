//! The one path of requests to Caprock's own routes, such as those for jobs and secrets: admission,
//! the idempotency key, and then the handler.

use std::sync::Arc;

use bytes::Bytes;
use caprock_http::tally::Tally;
use caprock_http::{Reply, reply};
use caprock_master_api::route::Endpoint;
use futures::FutureExt;
use http::StatusCode;
use http::request::Parts;

use super::migration::{self, Migration};
use super::{explain, kill_task};
use crate::access::Acls;
use crate::admission::{Admission, Kind};
use crate::audit::Requester;
use crate::driver::DriverHandle;
use crate::idempotency::Claim;
use crate::jobs::http::logs;
use crate::jobs::{self, JobContext};
use crate::published::Published;
use crate::secrets::{self, SecretStore};

/// The parts that these routes use.
#[derive(Debug)]
pub(crate) struct OwnRoutes {
    pub published: Arc<Published>,
    pub driver: DriverHandle,
    pub acls: Arc<Acls>,
    pub admission: Arc<Admission>,
    pub job_context: Arc<JobContext>,
    pub migration: Arc<Migration>,
    pub secrets: Arc<SecretStore>,
    /// The idempotency keys of the requests in progress.
    pub open_keys: Tally<String>,
}

/// Answers a request whose body has been read.
pub(super) async fn handle(
    routes: &Arc<OwnRoutes>,
    endpoint: Endpoint,
    principal: Option<String>,
    parts: &Parts,
    body: Bytes,
) -> Result<Reply, Box<Reply>> {
    let (context, name) = (&routes.job_context, principal.as_deref());
    if endpoint != Endpoint::Jobs || !parts.method.is_safe() {
        return answer(routes, endpoint, principal, parts, body).await;
    }
    if let Some(job) = logs::job_in(parts) {
        let permit = routes.admission.request(Kind::JobRead, name, 0).await?;
        return logs::handle(context, principal, parts, job, permit)
            .boxed()
            .await;
    }
    let read = || answer(routes, endpoint, principal.clone(), parts, Bytes::new()).boxed();
    context.jobs.waiters.until_changed(name, parts, read).await
}

async fn answer(
    routes: &Arc<OwnRoutes>,
    endpoint: Endpoint,
    principal: Option<String>,
    parts: &Parts,
    body: Bytes,
) -> Result<Reply, Box<Reply>> {
    let (kind, name) = (
        Kind::of_route(endpoint, &parts.method),
        principal.as_deref(),
    );
    let permit = routes.admission.request(kind, name, body.len()).await?;
    let claim = Claim::of(
        &routes.open_keys,
        &routes.published,
        endpoint,
        name,
        (parts, &body),
    )?
    .map(Arc::new);
    if let Some(claim) = &claim
        && let Some(first) = replay(routes, claim, parts).await
    {
        return Ok(first);
    }
    let requester = Requester::current().with_claim(claim.clone());
    let (routes, parts) = (Arc::clone(routes), parts.clone());
    // The task outlives a client that disconnects. Otherwise the slot and the key would be released
    // while the work continues.
    let task = tokio::spawn(requester.scope(async move {
        let answer = dispatch(&routes, endpoint, principal, &parts, body).await;
        drop(permit);
        // An earlier attempt whose outcome was unknown may have been committed in the meantime.
        let has_failed = !answer.status().is_success();
        match claim {
            Some(claim) if has_failed => replay(&routes, &claim, &parts).await.unwrap_or(answer),
            _ => answer,
        }
    }));
    Ok(task.await.unwrap_or_else(|error| reply::unfinished(&error)))
}

/// Returns the response to a key that has been used, or `None` if it is new.
async fn replay(routes: &OwnRoutes, claim: &Claim, parts: &Parts) -> Option<Reply> {
    let first = claim.first_attempt(&routes.published)?;
    let is_same = match claim.secret() {
        Some(value) => {
            secrets::has_fingerprint(&routes.secrets, value, &first.request_digest).await
        }
        None => Ok(claim.repeats(&first)),
    };
    Some(match is_same {
        Ok(is_same) => claim.replay(&first, is_same, parts),
        Err(error) => {
            let text = format!("Cannot compare the secret with the first attempt: {error}");
            reply::text(StatusCode::SERVICE_UNAVAILABLE, text)
        }
    })
}

async fn dispatch(
    routes: &OwnRoutes,
    endpoint: Endpoint,
    principal: Option<String>,
    parts: &Parts,
    body: Bytes,
) -> Reply {
    let (published, acls, driver) = (&routes.published, &routes.acls, &routes.driver);
    let answer = match endpoint {
        Endpoint::KillTask => kill_task::handle(published, acls, driver, principal, &body).boxed(),
        Endpoint::Explain | Endpoint::Simulate => {
            explain::handle(published, acls, driver, endpoint, principal, parts, body).boxed()
        }
        Endpoint::Secrets => {
            secrets::http::handle(&routes.secrets, principal.as_deref(), parts, &body)
                .map(|answer| answer.unwrap_or_else(|refused| *refused))
                .boxed()
        }
        Endpoint::Usage => jobs::usage::handle(&routes.job_context, principal, parts)
            .map(|answer| answer.unwrap_or_else(|refused| *refused))
            .boxed(),
        Endpoint::Restore => {
            jobs::held::handle(&routes.job_context, principal.as_deref(), parts, &body).boxed()
        }
        Endpoint::Teams => {
            crate::teams::handle(&routes.job_context, principal.as_deref(), parts, &body)
                .map(|answer| answer.unwrap_or_else(|refused| *refused))
                .boxed()
        }
        Endpoint::Jobs | Endpoint::JobQueue | Endpoint::JobPlan => {
            let context = (&routes.job_context, &*routes.secrets);
            jobs::http::handle(context, endpoint, principal, parts, body).boxed()
        }
        _ => migration::handle(&routes.migration, endpoint, principal, parts, body).boxed(),
    };
    answer.await
}
