//! Answers a request that this member has accepted: admission, idempotency key, and the handler.

use std::sync::Arc;

use bytes::Bytes;
use caprock_http::{Reply, reply};
use caprock_master_access::Acls;
use caprock_master_keys::secrets;
use caprock_master_state::audit::Requester;
use caprock_master_state::idempotency::{Attempt, Claim};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{HeaderMap, StatusCode};

use super::{OwnRoutes, Route};
use crate::api::{Answer, Request, Retry};

/// A request that this member answers.
pub struct Accepted {
    pub route: &'static Route,
    pub principal: Option<String>,
    pub parts: Parts,
    pub parameters: Vec<(String, String)>,
    pub body: Bytes,
}

/// Omits the request, which may hold a password or a secret.
impl std::fmt::Debug for Accepted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Accepted").finish_non_exhaustive()
    }
}

/// Answers a request. A read that asks to wait is repeated until its response changes.
pub fn serve<'a>(
    routes: &'a Arc<OwnRoutes>,
    acls: &'a Arc<Acls>,
    request: &'a Accepted,
) -> BoxFuture<'a, Answer<Reply>> {
    let once = move || run(routes, acls, request).boxed();
    if !request.route.declaration.waits {
        return once();
    }
    let (waiters, name) = (&routes.jobs.waiters, request.principal.as_deref());
    waiters.until_changed(name, &request.parts, once).boxed()
}

/// Runs the handler, unless the request is a retry that has been carried out.
async fn run(routes: &Arc<OwnRoutes>, acls: &Arc<Acls>, accepted: &Accepted) -> Answer<Reply> {
    let Accepted { parts, body, .. } = accepted;
    let (route, name) = (accepted.route, accepted.principal.as_deref());
    let declared = &route.declaration;
    let permit = match declared.slot {
        Some(kind) => Some(routes.admission.request(kind, name, body.len()).await?),
        None => None,
    };
    // The caller's rights are read after all waiting, because they may have been withdrawn.
    let request = Request {
        route: declared,
        caller: acls.caller(name, parts),
        parts: parts.clone(),
        path: accepted.parameters.clone(),
        body: body.clone(),
    };
    if permit.is_none() && declared.retry == Retry::Unkeyed {
        return Ok(route.answer(routes, request).await);
    }
    let attempt = Attempt {
        retry: declared.retry,
        status: declared.signature.status,
        principal: request.caller.principal(),
        parts,
        body,
    };
    let claim = Claim::of(&routes.open_keys, &routes.published, &attempt)?.map(Arc::new);
    if let Some(claim) = &claim
        && let Some(first) = replay(routes, claim, &parts.headers).await
    {
        return Ok(first);
    }
    let mut requester = Requester::current().with_claim(claim.clone());
    if let Some(run) = parts.extensions.get() {
        requester = requester.with_run(run);
    }
    let claim = claim.map(|claim| (claim, parts.headers.clone()));
    let routes = Arc::clone(routes);
    // The task outlives a client that disconnects. Otherwise the slot and the key would be released
    // while the work continues.
    let task = tokio::spawn(requester.scope(async move {
        let answer = route.answer(&routes, request).await;
        drop(permit);
        // An earlier attempt whose outcome was unknown may have been committed in the meantime.
        match claim.filter(|_| !answer.status().is_success()) {
            Some((claim, headers)) => replay(&routes, &claim, &headers).await.unwrap_or(answer),
            None => answer,
        }
    }));
    Ok(task.await.unwrap_or_else(|error| reply::unfinished(&error)))
}

/// Returns the response to a key that has been used, or `None` if it is new.
async fn replay(routes: &OwnRoutes, claim: &Claim, headers: &HeaderMap) -> Option<Reply> {
    let first = claim.first_attempt(&routes.published)?;
    let is_same = match claim.secret() {
        Some(value) => {
            secrets::has_fingerprint(&routes.secrets, value, &first.request_digest).await
        }
        None => Ok(claim.repeats(&first)),
    };
    Some(match is_same {
        Ok(is_same) => claim.replay(&first, is_same, headers),
        Err(error) => {
            let text = format!("Cannot compare the secret with the first attempt: {error}");
            reply::text(StatusCode::SERVICE_UNAVAILABLE, text)
        }
    })
}
