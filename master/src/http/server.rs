//! Handles an HTTP request: routing, authentication, leadership, method, ACL and handler. The order
//! is the same as in Mesos, because clients depend on which error comes first.

use std::sync::Arc;

use caprock_auth::policy::{self, Realm};
use caprock_auth::standing;
use caprock_gateway::{Gateway, SmallCall};
use caprock_http::logging_level::LoggingLevel;
use caprock_http::server::Pipeline;
use caprock_http::{Reply, body, cutoff, reply};
use caprock_master_access::leadership::{self, Decision, Proof};
use caprock_master_access::revocation::Grant;
use caprock_master_access::{Acls, Authenticator, Caller, adopt_source};
use caprock_master_api::batch::CALL_BYTES_MAX;
use caprock_master_api::headers::{FORWARDED_BY, adopt_standard_key};
use caprock_master_api::route::{self, Endpoint, NoRoute, Route};
use caprock_master_api::table::ROUTES;
use caprock_master_driver::answer::mark_current;
use caprock_master_keys::bearer::{self, TokenAccess};
use caprock_master_keys::secrets::SecretStore;
use caprock_master_mesos_api::legacy;
use caprock_master_mesos_api::operator::{self, OperatorApi};
use caprock_master_mesos_api::scheduler::{self, SchedulerApi};
use caprock_master_own_api::agent_proxy::AgentProxy;
use caprock_master_own_api::console;
use caprock_master_own_api::routes::OwnRoutes;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::member::MemberInfo;
use caprock_master_state::published::Published;
use caprock_master_state::requests::{RequestBody, Requests};
use caprock_proto::mesos::v1::master::Call;
use caprock_proto::mesos::v1::master::call::Type;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::request::Parts;
use http::{Method, Request};
use http_body::Body;
use http_body_util::{Either, Full};

/// The query parameter with which any member answers from its own copy of the state.
const LOCAL: &str = "local";

/// Routes each HTTP request to the part that answers it.
#[derive(Debug)]
pub(crate) struct Server {
    pub config: Arc<MasterConfig>,
    pub member: MemberInfo,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub gateway: Gateway,
    pub authenticator: Arc<Authenticator>,
    pub acls: Arc<Acls>,
    pub requests: Arc<Requests>,
    pub logging_level: Arc<LoggingLevel>,
    pub agent_proxy: Arc<AgentProxy>,
    pub operator_api: Arc<OperatorApi>,
    pub own_routes: Arc<OwnRoutes>,
    pub scheduler_api: Arc<SchedulerApi>,
    pub secrets: Arc<SecretStore>,
}

impl Server {
    /// Answers one request. The future is boxed so that the compiler does not check all handlers
    /// again in each caller.
    pub fn handle(&self, request: Request<RequestBody>) -> BoxFuture<'_, Reply> {
        Box::pin(self.answer_and_count(request))
    }

    async fn answer_and_count(&self, request: Request<RequestBody>) -> Reply {
        let in_flight = self.requests.begin();
        let (mut parts, body) = request.into_parts();
        adopt_standard_key(&mut parts.headers);
        adopt_source(&self.secrets.access.tls, &mut parts);
        self.authenticator.limit_vouching(&mut parts);
        let is_from_console = console::password_login::is_from_console(&parts.headers);
        console::password_login::resolve(&self.authenticator, &self.published, &mut parts.headers);
        let (method, path) = (parts.method.clone(), parts.uri.path().to_owned());
        let mut answer = self
            .answer(parts, body)
            .await
            .unwrap_or_else(|refused| *refused);
        drop(in_flight);
        if is_from_console {
            console::password_login::replace_challenge(&mut answer);
        }
        self.requests.answered(answer.status());
        if self.logging_level.get() > 0 {
            tracing::info!(%method, path, status = answer.status().as_u16(), "request");
        }
        answer
    }

    async fn answer(&self, mut parts: Parts, body: RequestBody) -> Result<Reply, Box<Reply>> {
        flag(&parts, LOCAL)?;
        let first = match route::find(parts.uri.path()) {
            Err(NoRoute::Unknown) => return self.answer_own(parts, body).boxed().await,
            of_mesos => of_mesos?,
        };
        bearer::admit(&self.secrets, &mut parts, TokenAccess::Known).await;
        let of_method = policy::for_method(ROUTES, first.path, &parts.method);
        let route = of_method.as_ref().map_or(first, |route| *route);
        route.rule.check_origin(&parts.extensions)?;
        // The scheduler API decides itself which of its calls must wait for earlier ones.
        if let Some(pipeline) = parts.extensions.get::<Pipeline>()
            && route.endpoint != Endpoint::SchedulerApi
        {
            pipeline.settled().await;
        }
        let principal = self.authenticator.admit(route.rule, &parts)?;
        let grant = self.grant(route.endpoint, principal.as_deref(), &parts);
        let is_proxied = route.endpoint == Endpoint::AgentProxy;
        // The input of a session is a request that stays open.
        let interrupted = async {
            match grant.as_ref().filter(|_| is_proxied) {
                Some(grant) => grant.lost().boxed().await,
                None => std::future::pending().await,
            }
        };
        let answer = tokio::select! {
            biased;
            answer = self.answer_caller(route, of_method, principal, parts, body) => answer?,
            () = interrupted => reply::text(http::StatusCode::FORBIDDEN, standing::LOST),
        };
        Ok(match grant {
            // A download from an agent has a length, but may take long.
            Some(grant) if is_proxied || cutoff::is_stream(&answer) => {
                cutoff::until(answer, grant.lost())
            }
            _ => answer,
        })
    }

    /// Notes the caller's access, if the route can answer with a stream. Schedulers have their own
    /// rule.
    fn grant(&self, to: Endpoint, principal: Option<&str>, parts: &Parts) -> Option<Grant<'_>> {
        let principal = match to {
            // SUBSCRIBE may need a principal although its route does not.
            Endpoint::OperatorApi if principal.is_none() => {
                self.authenticator.authenticate(Realm::Query, parts).ok()?
            }
            Endpoint::OperatorApi | Endpoint::AgentProxy => principal.map(str::to_owned),
            _ => return None,
        };
        let (authenticator, acls) = (&self.authenticator, &self.acls);
        Some(Grant::new(authenticator, acls, principal, parts))
    }

    /// Answers an authenticated request. `of_method` is the row for its method, or the 405.
    async fn answer_caller(
        &self,
        route: &Route,
        of_method: Result<&Route, Box<Reply>>,
        principal: Option<String>,
        mut parts: Parts,
        mut body: RequestBody,
    ) -> Result<Reply, Box<Reply>> {
        if !route.leader_only || wants_local_copy(&parts) {
            return self
                .dispatch(of_method?, principal, &parts, body, None)
                .await;
        }
        let (mut call, mut small_body) = (None, None);
        if route.endpoint == Endpoint::OperatorApi && is_small_and_plain(&parts, &body) {
            let bytes = body::read(&parts.headers, body, &self.config.limits).await?;
            body = Either::Right(Full::new(bytes.clone()));
            call = SmallCall::decode(&mut parts, &bytes, &self.config.limits);
            small_body = call.is_some().then_some(bytes);
        }
        let kind = call.as_ref().map(|call| SmallCall(call.r#type()));
        if matches!(kind, Some(SmallCall(Type::GetState))) && flag(&parts, LOCAL)? {
            return self
                .dispatch(of_method?, principal, &parts, body, call)
                .await;
        }
        let proof = Proof::needed_for(route.endpoint, &parts.method, kind);
        match self.decide(route, &parts, proof).await {
            // The scheduler API keeps the request, to forward it if the leadership ends.
            Decision::Handle if route.endpoint == Endpoint::SchedulerApi => {
                self.authorize(of_method?, principal.as_deref(), &parts)?;
                return scheduler::handle(&self.scheduler_api, principal, parts, body).await;
            }
            Decision::Handle => {}
            Decision::HandleAsFollower => {
                return self
                    .dispatch(of_method?, principal, &parts, body, call)
                    .await
                    .map(mark_current);
            }
            Decision::Forward => {
                drop(call);
                return match small_body {
                    Some(bytes) => Ok(self.gateway.forward(parts, bytes).boxed().await),
                    None => self.through_gateway(route, parts, body).boxed().await,
                };
            }
            Decision::Reply(answer) => return Ok(*answer),
        }
        let answer = self
            .dispatch(of_method?, principal, &parts, body, call)
            .await?;
        // The log has confirmed a successful change, but a rejection may rest on stale state.
        let is_unconfirmed = proof == Proof::Lease && answer.status().is_client_error();
        let Some(bytes) = small_body.filter(|_| is_unconfirmed) else {
            return Ok(answer);
        };
        Ok(match self.decide(route, &parts, Proof::Quorum).await {
            Decision::Handle | Decision::HandleAsFollower => answer,
            Decision::Forward => self.gateway.forward(parts, bytes).boxed().await,
            Decision::Reply(answer) => *answer,
        })
    }

    async fn decide(&self, route: &Route, parts: &Parts, proof: Proof) -> Decision {
        if route.endpoint == Endpoint::SchedulerApi
            && !parts.headers.contains_key(FORWARDED_BY)
            && self.gateway.holds_stream_of(&parts.headers)
        {
            return Decision::Forward;
        }
        self.confirm_leadership(parts, proof).await
    }

    pub(super) async fn confirm_leadership(&self, parts: &Parts, proof: Proof) -> Decision {
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let (store, headers) = (&self.store, &parts.headers);
        let is_from_console = console::password_login::is_from_console(headers);
        leadership::decide(store, &self.config, headers, is_from_console, path, proof).await
    }

    async fn through_gateway(
        &self,
        route: &Route,
        parts: Parts,
        body: RequestBody,
    ) -> Result<Reply, Box<Reply>> {
        let limits = &self.config.limits;
        let bytes = body::read(&parts.headers, body, limits).await?;
        Ok(match route.endpoint {
            Endpoint::SchedulerApi => self.gateway.forward_scheduler(parts, bytes).await,
            _ => self.gateway.forward(parts, bytes).await,
        })
    }

    /// Builds the caller of a request, and applies the rule of its route.
    fn authorize(
        &self,
        route: &Route,
        principal: Option<&str>,
        parts: &Parts,
    ) -> Result<Caller, Box<Reply>> {
        let caller = self.acls.caller(principal, parts);
        caller.check_known(route.rule)?;
        caller.check_rule(route.rule, route.path)?;
        Ok(caller)
    }

    /// `call` is the body of a request to the operator API, if it has been decoded already.
    async fn dispatch(
        &self,
        route: &Route,
        principal: Option<String>,
        parts: &Parts,
        body: RequestBody,
        call: Option<Box<Call>>,
    ) -> Result<Reply, Box<Reply>> {
        let caller = self.authorize(route, principal.as_deref(), parts)?;
        let limits = &self.config.limits;
        // Handlers return boxes, or every request would copy the state of the largest one.
        Ok(match route.endpoint {
            Endpoint::OperatorApi => {
                let call = match call {
                    Some(call) => call,
                    None => {
                        let read = caprock_http::call::read(&parts.headers, body, limits);
                        read.map_ok(Box::new).boxed().await?
                    }
                };
                operator::handle(&self.operator_api, parts, call).await
            }
            Endpoint::AgentProxy => {
                caprock_master_own_api::agent_proxy::forward(
                    &self.agent_proxy,
                    &caller,
                    parts,
                    body,
                )
                .await
            }
            Endpoint::Ui => console::asset(parts),
            endpoint => {
                let body = body::read(&parts.headers, body, limits).await?;
                legacy::handle(&self.operator_api, endpoint, &caller, parts, body).await
            }
        })
    }
}

/// Returns whether a body is short, and reading it twice cannot decompress or transcode it twice.
fn is_small_and_plain(parts: &Parts, body: &RequestBody) -> bool {
    let media = parts.headers.get(CONTENT_TYPE);
    parts.method == Method::POST
        && !parts.headers.contains_key(CONTENT_ENCODING)
        && media.is_some_and(|media| !media.as_bytes().contains(&b';'))
        && body
            .size_hint()
            .exact()
            .is_some_and(|bytes| bytes <= CALL_BYTES_MAX as u64)
}

pub(super) fn wants_local_copy(parts: &Parts) -> bool {
    // `Server::answer` has rejected an invalid value.
    parts.method == Method::GET && matches!(flag(parts, LOCAL), Ok(true))
}

pub(super) fn flag(parts: &Parts, name: &str) -> Result<bool, Box<Reply>> {
    let parameters = caprock_http::query::parse(parts.uri.query().unwrap_or_default());
    caprock_http::query::flag(&parameters, name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_copy_is_requested_by_a_query_parameter() {
        let parts = |uri: &str| Request::get(uri).body(()).unwrap().into_parts().0;
        assert!(wants_local_copy(&parts("http://x/state?local")));
        assert!(!wants_local_copy(&parts("http://x/state?local=False")));
        assert!(!wants_local_copy(&parts("http://x/state")));
    }
}
