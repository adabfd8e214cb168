//! The one path of requests to Caprock's own [routes](super::routes): origin, authentication,
//! leadership, method, ACL, condition, admission, idempotency key, and then the handler.

use std::sync::Arc;

use bytes::Bytes;
use caprock_http::server::Pipeline;
use caprock_http::{Reply, body, cutoff, reply};
use caprock_master_api::headers::FORWARDED_BY;
use futures::FutureExt;
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use http_body_util::{Either, Full};

use super::leadership::{Decision, Proof};
use super::revocation::Grant;
use super::routes::{self, Found, OwnRoutes, Route};
use super::server::{RequestBody, Server, has_parameter, wants_local_copy};
use crate::access::Acls;
use crate::api::{self, Answer, Confirmation, Declaration, Request, Retry};
use crate::audit::Requester;
use crate::idempotency::{Attempt, Claim};
use crate::secrets::{self, identity};

/// The query parameter with which only the leader answers `/status`.
const LEADER: &str = "leader";

/// A request that this member answers.
struct Accepted {
    route: &'static Route,
    principal: Option<String>,
    parts: Parts,
    parameters: Vec<(String, String)>,
    body: Bytes,
}

impl Server {
    /// Answers a request whose path is not that of a route of Mesos.
    pub(super) async fn answer_own(&self, mut parts: Parts, body: RequestBody) -> Answer<Reply> {
        let found = routes::find(&parts.method, parts.uri.path()).await?;
        let route: &'static Declaration = &found.route.declaration;
        route.row.rule.check_origin(&parts.extensions)?;
        if let Some(pipeline) = parts.extensions.get::<Pipeline>() {
            pipeline.settled().await;
        }
        let principal = match self.authenticate_task(route, &mut parts).await? {
            Some(name) => Some(name),
            None => (self.authenticator).authenticate(route.row.rule.realm, &parts)?,
        };
        let grant = route.signature.streams.then(|| {
            let (authenticator, acls) = (&self.authenticator, &self.acls);
            Grant::new(authenticator, acls, principal.clone(), &parts.headers)
        });
        let answer = self.forward_or_accept(found, principal, parts, body);
        let answer = answer.boxed().await?;
        Ok(match grant {
            Some(grant) if cutoff::is_stream(&answer) => cutoff::until(answer, grant.lost()),
            _ => answer,
        })
    }

    /// Adds the task whose token a request carries to the request, and returns its name.
    async fn authenticate_task(
        &self,
        route: &Declaration,
        parts: &mut Parts,
    ) -> Answer<Option<String>> {
        if !route.accepts_task_tokens || !self.authenticator.requires(route.row.rule.realm) {
            return Ok(None);
        }
        let task = identity::authenticate(&self.secrets, &parts.headers);
        Ok(task.boxed().await?.map(|task| {
            let name = task.client_name();
            parts.extensions.insert(task);
            name
        }))
    }

    async fn forward_or_accept(
        &self,
        found: Found,
        principal: Option<String>,
        parts: Parts,
        mut body: RequestBody,
    ) -> Answer<Reply> {
        let (route, limits) = (&found.route.declaration, &self.config.limits);
        let can_report = route.confirmation == Confirmation::QuorumIfAvailable
            && !parts.headers.contains_key(FORWARDED_BY)
            && !has_parameter(&parts, LEADER);
        let must_report = can_report && self.store.readiness().is_err();
        if route.row.leader_only && !wants_local_copy(&parts) && !must_report {
            let proof = match route.confirmation {
                Confirmation::Lease => Proof::Lease,
                Confirmation::Quorum | Confirmation::QuorumIfAvailable => Proof::Quorum,
            };
            match self.confirm_leadership(&parts, proof).await {
                Decision::Handle | Decision::HandleAsFollower => {}
                Decision::Reply(answer) => return Ok(*answer),
                Decision::Forward => {
                    let bytes = body::read(&parts.headers, body, limits).await?;
                    let answer = self.gateway.forward(parts.clone(), bytes).boxed().await;
                    // The leader may have failed so recently that this member has not noticed.
                    if !can_report || answer.status() != StatusCode::SERVICE_UNAVAILABLE {
                        return Ok(answer);
                    }
                    body = Either::Right(Full::default());
                }
            }
        }
        if let Some(refused) = found.wrong_method {
            return Err(refused);
        }
        let row = &route.row;
        (self.acls.caller(principal.as_deref(), &parts)).check_rule(row.rule, row.path)?;
        // The body is read before admission, so that a slow sender holds no slot.
        let body = body::read(&parts.headers, body, limits).await?;
        api::refuse_conditions(route, &parts)?;
        let request = Accepted {
            route: found.route,
            principal,
            parts,
            parameters: found.parameters,
            body,
        };
        let once = || run(&self.own_routes, &self.acls, &request).boxed();
        if !route.waits {
            return once().await;
        }
        let (waiters, name) = (
            &self.own_routes.job_context.jobs.waiters,
            &request.principal,
        );
        let changed = waiters.until_changed(name.as_deref(), &request.parts, once);
        changed.await
    }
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
