//! The one path of requests to Caprock's own routes: origin, authentication,
//! leadership, method, ACL, condition, admission, idempotency key, and then the handler.

use std::time::Duration;

use bytes::Bytes;
use caprock_http::server::Pipeline;
use caprock_http::{Reply, cutoff};
use caprock_master_access::leadership::{Decision, Proof};
use caprock_master_access::revocation::Grant;
use caprock_master_api::headers::FORWARDED_BY;
use caprock_master_api::{no_leader, uploads};
use caprock_master_driver::answer::mark_state;
use caprock_master_driver::jobs::LastKnown;
use caprock_master_keys::bearer::{self, TokenAccess};
use caprock_master_keys::secrets::identity;
use caprock_master_own_api::api::{self, Answer, Confirmation, Declaration};
use caprock_master_own_api::routes::{self, Accepted, Found};
use caprock_master_own_api::uploads::Unread;
use caprock_master_state::machine::Leading;
use caprock_master_state::published::{Standing, WITNESS_AGE_MIN_MS};
use caprock_master_state::requests::RequestBody;
use caprock_tls::client::StreamedBody;
use futures::FutureExt;
use http::StatusCode;
use http::request::Parts;
use http_body_util::{Either, Full};

use super::server::{Server, flag, wants_local_copy};

/// The query parameter with which only the leader answers `/status`.
const LEADER: &str = "leader";
const LAST_KNOWN_POLL: Duration = Duration::from_millis(100);

impl Server {
    /// Answers a request whose path is not that of a route of Mesos.
    pub(super) async fn answer_own(&self, mut parts: Parts, body: RequestBody) -> Answer<Reply> {
        let found = routes::find(&parts.method, parts.uri.path())?;
        let route: &'static Declaration = &found.route.declaration;
        bearer::admit(&self.secrets, &mut parts, route.tokens).await;
        route.row.rule.check_origin(&parts.extensions)?;
        if let Some(pipeline) = parts.extensions.get::<Pipeline>() {
            pipeline.settled().await;
        }
        let principal = match self.authenticate_task(route, &mut parts).await? {
            Some(name) => Some(name),
            None => self.authenticator.admit(route.row.rule, &parts)?,
        };
        let grant = route.signature.streams.then(|| {
            let (authenticator, acls) = (&self.authenticator, &self.acls);
            Grant::new(authenticator, acls, principal.clone(), &parts)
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
        if route.tokens != TokenAccess::AnyTask
            || !self.authenticator.requires(route.row.rule.realm, parts)
        {
            return Ok(None);
        }
        let task = identity::authenticate(&self.secrets, parts).boxed().await?;
        Ok(task.map(|task| {
            let name = task.client_name();
            parts.extensions.insert(task);
            name
        }))
    }

    /// Returns whether a request of the leader is answered from this member's last known state.
    fn uses_last_known(&self, route: &Declaration, parts: &Parts) -> bool {
        if route.row.leader_only && wants_local_copy(parts) {
            return !(self.store.leads() && self.store.has_quorum_lease());
        }
        // A request during an election waits for the new leader.
        route.confirmation == Confirmation::QuorumOrLastKnown
            && !parts.headers.contains_key(FORWARDED_BY)
            && self.published.age_ms() > WITNESS_AGE_MIN_MS
            && self.store.readiness().is_err()
            && self.published.registry().cluster_id().is_some()
            && matches!(
                self.published.standing(),
                Standing::LastKnown | Standing::Isolated
            )
    }

    /// Ends the wait for a silent leader that has no successor, if the route can do without one.
    async fn until_last_known(&self, route: &Declaration, parts: &Parts) {
        if route.confirmation != Confirmation::QuorumOrLastKnown {
            return std::future::pending().await;
        }
        while !self.uses_last_known(route, parts) {
            tokio::time::sleep(LAST_KNOWN_POLL).await;
        }
    }

    async fn forward_or_accept(
        &self,
        found: Found,
        principal: Option<String>,
        mut parts: Parts,
        mut body: RequestBody,
    ) -> Answer<Reply> {
        let (route, limits) = (&found.route.declaration, &self.config.limits);
        let can_report = route.confirmation == Confirmation::QuorumIfAvailable
            && !parts.headers.contains_key(FORWARDED_BY)
            && !flag(&parts, LEADER)?;
        let must_report = can_report && self.store.readiness().is_err();
        let mut is_last_known = self.uses_last_known(route, &parts);
        if route.row.leader_only && !wants_local_copy(&parts) && !must_report && !is_last_known {
            let proof = match route.confirmation {
                Confirmation::Lease => Proof::Lease,
                Confirmation::Quorum
                | Confirmation::QuorumIfAvailable
                | Confirmation::QuorumOrLastKnown => Proof::Quorum,
            };
            match self.confirm_leadership(&parts, proof).await {
                Decision::Handle | Decision::HandleAsFollower => {}
                Decision::Reply(answer) => return Ok(*answer),
                Decision::Forward if uploads::is_archive(&parts) => {
                    let body = StreamedBody::new(body);
                    return Ok(self.gateway.forward_stream(parts, body).boxed().await);
                }
                Decision::Forward => {
                    let bytes = uploads::read_body(&parts, body, limits).await?;
                    let answer = tokio::select! {
                        biased;
                        answer = self.gateway.forward(parts.clone(), bytes).boxed() => answer,
                        () = self.until_last_known(route, &parts) => {
                            no_leader()
                        }
                    };
                    // The leader may have failed so recently that this member has not noticed.
                    is_last_known = self.uses_last_known(route, &parts);
                    if !(can_report || is_last_known)
                        || answer.status() != StatusCode::SERVICE_UNAVAILABLE
                    {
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
        let caller = self.acls.caller(principal.as_deref(), &parts);
        if !route.accepts_unknown_logins {
            caller.check_known(row.rule)?;
        }
        caller.check_rule(row.rule, row.path)?;
        // The body is read before admission, so that a slow sender holds no slot.
        let body = if uploads::is_archive(&parts) {
            parts.extensions.insert(Unread::new(body));
            Bytes::new()
        } else {
            uploads::read_body(&parts, body, limits).await?
        };
        api::refuse_conditions(route, &parts)?;
        let (age_ms, applied) = (self.published.age_ms(), self.published.registry().applied());
        if is_last_known {
            parts.extensions.insert(LastKnown { age_ms });
        }
        let request = Accepted {
            route: found.route,
            principal,
            parts,
            parameters: found.parameters,
            body,
        };
        let mut answer = routes::serve(&self.own_routes, &self.acls, &request).await?;
        if is_last_known {
            mark_state(&mut answer, applied, age_ms);
        }
        Ok(answer)
    }
}
