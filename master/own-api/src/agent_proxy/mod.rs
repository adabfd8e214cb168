//! `/agents/{agent_id}/...`: sandbox files, exec sessions, ports of tasks and container statistics
//! of an agent, served by any master, so that users need neither a route to the agent nor a login
//! there.
//!
//! ```text
//!   client ──► [gateway ──►] master ── authenticate, apply ACLs ──► agent, on the caller's behalf
//! ```
//!
//! The member that receives a request serves it from its own copy of the registry. Neither the
//! leader nor its event loop takes part, so a session survives elections.
//!
//! Reading order: this file, `permission` (the ACLs), `caprock_gateway::relay` (the connection).

mod mesos;
mod permission;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use caprock_auth::containers::{self, ContainerUse, Verb};
use caprock_auth::credentials;
use caprock_auth::proxied::{self, ON_BEHALF_OF, RECORDED};
use caprock_gateway::relay::Relay;
use caprock_gateway::relay::{self, FORWARDED, MESSAGE_CONTENT_TYPE, NoResponse, error};
use caprock_http::{Reply, accept, call, path, query, reply};
use caprock_master_access::Caller;
use caprock_master_api::headers;
use caprock_master_state::audit::Requester;
use caprock_master_state::audit::exec_sessions::SessionLog;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::published::Published;
use caprock_master_state::requests::RequestBody;
use caprock_model::AgentId;
use caprock_model::disk_usage::DiskUsage;
use caprock_process::clock;
use caprock_proto::caprock::access::SessionRecord;
use caprock_proto::mesos::v1::agent::Call;
use caprock_proto::mesos::v1::agent::call::Type;
use caprock_proto::{MediaType, recordio};
use futures::future::BoxFuture;
use http::header;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use permission::Permission;

/// Agents that predate the proxy do not serve this prefix, so they reject proxied requests. Without
/// the prefix, they would grant the caller the rights of the master's certificate.
const ON_BEHALF: &str = "/on-behalf";
/// How long an agent may take to start its response, and a client to send its first record.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Clients probe `/health` through one master after another, so it has to fail quickly.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);
/// The first record of an input stream only names a container.
const FIRST_RECORD_BYTES_MAX: usize = 16 * 1024;
const NETWORKS_BYTES_MAX: usize = 1 << 20;
const STATISTICS_BYTES_MAX: usize = 64 << 20;

type Refusal = Box<Reply>;
type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The endpoints of an agent that masters proxy.
const ENDPOINTS: [(&str, Kind); 11] = [
    ("/health", Kind::Health),
    ("/files/browse", Kind::Files),
    ("/files/read", Kind::Files),
    ("/files/download", Kind::Files),
    ("/files/archive", Kind::Files),
    ("/files/logs", Kind::Logs),
    ("/containers", Kind::Statistics),
    ("/monitor/statistics", Kind::Statistics),
    ("/disk", Kind::Disk),
    ("/api/v1", Kind::Calls),
    ("/port-forward", Kind::PortForward),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Health,
    Files,
    Logs,
    Statistics,
    Disk,
    Calls,
    PortForward,
}

/// The relays to both kinds of agents, with the parts of the master that the proxy uses.
#[derive(Debug)]
pub struct AgentProxy {
    pub config: Arc<MasterConfig>,
    pub published: Arc<Published>,
    pub session_log: Arc<SessionLog>,
    pub caprock_relay: Relay,
    pub mesos_relay: Relay,
}

/// Serves a client's request below `/agents`.
pub fn forward<'a>(
    proxy: &'a AgentProxy,
    caller: &'a Caller,
    parts: &'a Parts,
    body: RequestBody,
) -> BoxFuture<'a, Reply> {
    Box::pin(handle(proxy, caller, parts, body))
}

/// Serves a request below `/agents`, which may also be one of this master.
pub(crate) async fn handle<B>(proxy: &AgentProxy, caller: &Caller, parts: &Parts, body: B) -> Reply
where
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    let served = Box::pin(serve(proxy, caller, parts, body)).await;
    served.unwrap_or_else(|refusal| *refusal)
}

async fn serve<B>(
    proxy: &AgentProxy,
    caller: &Caller,
    parts: &Parts,
    body: B,
) -> Result<Reply, Refusal>
where
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    let (agent, endpoint, kind) = parse(parts.uri.path()).ok_or_else(|| {
        let endpoints = ENDPOINTS.map(|(path, _)| path).join(", ");
        let text = format!("expected /agents/AGENT_ID followed by one of {endpoints}");
        error(StatusCode::NOT_FOUND, text)
    })?;
    let request = Proxied {
        proxy,
        parts,
        endpoint,
        permission: Permission::new(proxy, caller, &agent),
        agent: &agent,
        caller,
    };
    match kind {
        Kind::Health => request.send(reply::full(""), Some(HEALTH_TIMEOUT)).await,
        Kind::Files => {
            let query = query::parse(parts.uri.query().unwrap_or_default());
            request
                .files(query.get("path").map_or("", String::as_str))
                .await
        }
        // Only the agent knows whose logs its response has.
        Kind::Logs => request.files("").await,
        Kind::Statistics => request.statistics().await,
        Kind::Disk => request.disk().await,
        Kind::Calls if accept::content_type(&parts.headers) == Some(accept::RECORDIO) => {
            request.input(body).await
        }
        Kind::Calls => request.call(body).await,
        Kind::PortForward => request.port_forward().await,
    }
}

/// Asks an agent for the names of its container networks, on behalf of the sender of a request.
/// Returns `None` if the agent does not answer, or is too old to know the question.
pub async fn networks_of(
    proxy: &AgentProxy,
    caller: &Caller,
    original: &Parts,
    agent: &AgentId,
) -> Option<Vec<String>> {
    let (mut parts, ()) = http::Request::new(()).into_parts();
    parts.headers = relay::only(&original.headers, &[header::AUTHORIZATION]);
    parts.extensions.clone_from(&original.extensions);
    let request = Proxied {
        proxy,
        parts: &parts,
        endpoint: "/networks",
        permission: Permission::new(proxy, caller, agent),
        agent,
        caller,
    };
    let response = request
        .send(reply::full(""), Some(HEALTH_TIMEOUT))
        .await
        .ok()?;
    if response.status() != StatusCode::OK {
        return None;
    }
    let body = http_body_util::Limited::new(response.into_body(), NETWORKS_BYTES_MAX);
    let body = tokio::time::timeout(HEALTH_TIMEOUT, body.collect())
        .await
        .ok()?
        .ok()?;
    serde_json::from_slice(&body.to_bytes()).ok()
}

/// Splits `/agents/ID/files/read` into the agent and its endpoint.
fn parse(request_path: &str) -> Option<(AgentId, &'static str, Kind)> {
    let normal = path::normalize(request_path, "master").ok()?;
    let below = normal.strip_prefix("/agents/")?;
    let (agent, endpoint) = below.split_at(below.find('/')?);
    let (endpoint, kind) = ENDPOINTS.into_iter().find(|(path, _)| *path == endpoint)?;
    let agent = percent_decode_str(agent).decode_utf8().ok()?;
    Some((AgentId::from(&*agent), endpoint, kind))
}

fn address_of(proxy: &AgentProxy, id: &AgentId) -> Result<String, Refusal> {
    let registry = proxy.published.registry();
    match (registry.agent(id), registry.removed_agent(id)) {
        (Some(agent), _) => Ok(agent.address.to_string()),
        (None, Some(_)) => {
            let text = format!("agent {id} was removed from the cluster");
            Err(error(StatusCode::GONE, text))
        }
        (None, None) => {
            let text = format!("unknown agent '{id}': see 'caprock agent list'");
            Err(error(StatusCode::NOT_FOUND, text))
        }
    }
}

/// One request on its way to an agent.
struct Proxied<'a> {
    proxy: &'a AgentProxy,
    parts: &'a Parts,
    agent: &'a AgentId,
    endpoint: &'static str,
    caller: &'a Caller,
    permission: Permission<'a>,
}

impl Proxied<'_> {
    /// Forwards a request for a sandbox. The registry forgets tasks long before an agent deletes
    /// their sandboxes. The agent's response then names the owner, and is withheld unless the
    /// caller may read that owner's sandboxes.
    async fn files(&self, path: &str) -> Result<Reply, Refusal> {
        let holder = self.permission.sandbox_to_check(path);
        if let Some(holder) = holder.as_ref().filter(|it| !it.owners.is_empty()) {
            self.permission.check_sandbox(holder)?;
        }
        let response = self.exchange(reply::full(""), Some(TIMEOUT)).await;
        let (status, stored) = match &response {
            Ok(response) => (
                response.status(),
                proxied::sandbox_owner(response.headers()),
            ),
            Err(refusal) => (refusal.status(), None),
        };
        // An agent's own refusal says more than that the owner is unknown.
        let has_failed = status.is_server_error() || status == StatusCode::FORBIDDEN;
        let is_unchecked = holder.as_ref().is_some_and(|it| it.owners.is_empty());
        if stored.is_some() || (is_unchecked && !has_failed) {
            self.permission
                .check_sandbox(&stored.into_iter().collect())?;
        }
        self.pass_on(response?)
    }

    /// Lists the containers that the caller may see.
    async fn statistics(&self) -> Result<Reply, Refusal> {
        self.permission.check_endpoint(self.endpoint)?;
        let response = self.send(reply::full(""), Some(TIMEOUT)).await?;
        let has_rows = response.status() == StatusCode::OK && self.parts.method == Method::GET;
        if !has_rows || self.permission.sees_all_containers() {
            return Ok(response);
        }
        let mut rows: Vec<Value> = self.json_of(response).await?;
        rows.retain(|row| {
            let text = |name: &str| row[name].as_str().unwrap_or_default();
            self.permission
                .sees_container(text("framework_id"), text("executor_id"))
        });
        let rows = Value::Array(rows).to_string();
        Ok(reply::json(&self.parts.headers, None, rows))
    }

    /// Hides the sandboxes and volumes that the caller may not see. The agent may have no ACLs.
    async fn disk(&self) -> Result<Reply, Refusal> {
        self.permission.check_endpoint(self.endpoint)?;
        let response = self.send(reply::full(""), Some(TIMEOUT)).await?;
        if response.status() != StatusCode::OK || self.parts.method != Method::GET {
            return Ok(response);
        }
        let usage: DiskUsage = self.json_of(response).await?;
        let (rules, principal) = (self.caller.rules(), self.caller.principal());
        let seen = usage.seen_by(|entry| containers::sees_disk_entry(rules, principal, entry));
        Ok(reply::json(
            &self.parts.headers,
            None,
            json!(seen).to_string(),
        ))
    }

    async fn json_of<T: DeserializeOwned>(&self, response: Reply) -> Result<T, Refusal> {
        let body = http_body_util::Limited::new(response.into_body(), STATISTICS_BYTES_MAX);
        let body = tokio::time::timeout(TIMEOUT, body.collect()).await;
        let body = body.ok().and_then(Result::ok).map(|body| body.to_bytes());
        let parsed = body.and_then(|body| serde_json::from_slice(&body).ok());
        parsed.ok_or_else(|| {
            let text = format!("agent {} did not send the expected JSON", self.agent);
            error(StatusCode::BAD_GATEWAY, text)
        })
    }

    /// Forwards a call of the agent's operator API.
    async fn call<B>(&self, body: B) -> Result<Reply, Refusal>
    where
        B: http_body::Body<Data = Bytes>,
        B::Error: Into<BoxError>,
    {
        let (headers, limits) = (&self.parts.headers, &self.proxy.config.limits);
        let call: Call = call::read(headers, body, limits).await?;
        self.permission.check_call(&call)?;
        if call.r#type() == Type::LaunchNestedContainerSession {
            let principal = self.caller.principal().unwrap_or_default();
            tracing::info!(principal, agent = %self.agent, "proxying an exec session");
        }
        // The agent receives exactly the call that was checked.
        let media = accept::content_type(headers).and_then(MediaType::from_content_type);
        let mut encoded = Vec::new();
        caprock_proto::encode(media.unwrap_or(MediaType::Json), &call, &mut encoded);
        let timeout = (call.r#type() != Type::WaitNestedContainer).then_some(TIMEOUT);
        let response = self.exchange(reply::full(encoded), timeout).await?;
        if response.status() == StatusCode::OK
            && !response.headers().contains_key(RECORDED)
            && let Some(session) = self.session_of(&call)
        {
            self.proxy.session_log.submit(session);
        }
        self.pass_on(response)
    }

    /// Describes the session that a call opens, for an agent that does not report it itself.
    fn session_of(&self, call: &Call) -> Option<SessionRecord> {
        let usage = ContainerUse::of(call)?;
        let opens_session = matches!(usage.verb, Verb::LaunchSession | Verb::AttachOutput);
        let ids = containers::lineage(usage.container.filter(|_| opens_session)?);
        let requester = Requester::current().for_agent(self.caller.principal());
        Some(SessionRecord {
            id: uuid::Uuid::new_v4().to_string(),
            principal: requester.principal,
            origin: Some(requester.origin),
            agent_id: self.agent.to_string(),
            container: ids.into_iter().map(str::to_owned).collect(),
            call: call.r#type().as_str_name().to_owned(),
            terminal: containers::opens_terminal(call),
            time_ms: clock::wall().0,
            port: 0,
        })
    }

    /// Opens a connection to a port of a task. Its agent checks the port, and reports the session.
    async fn port_forward(&self) -> Result<Reply, Refusal> {
        let query = query::parse(self.parts.uri.query().unwrap_or_default());
        let text = |name: &str| query.get(name).map_or("", String::as_str);
        self.permission
            .check_session(text("framework"), text("task"))?;
        let response = self.exchange(reply::full(""), Some(TIMEOUT)).await?;
        if response.status() == StatusCode::NOT_FOUND {
            let text = format!(
                "agent {} cannot forward ports: it runs Mesos or an outdated release",
                self.agent
            );
            return Err(error(StatusCode::NOT_IMPLEMENTED, text));
        }
        self.pass_on(response)
    }

    /// Forwards ATTACH_CONTAINER_INPUT, whose first record names the container.
    async fn input<B>(&self, body: B) -> Result<Reply, Refusal>
    where
        B: http_body::Body<Data = Bytes>,
        B::Error: Into<BoxError>,
    {
        let media = headers::text(&self.parts.headers, &MESSAGE_CONTENT_TYPE);
        let media = media
            .and_then(MediaType::from_content_type)
            .ok_or_else(|| {
                let text = "Expecting 'Message-Content-Type' of application/json or \
                        application/x-protobuf";
                reply::text(StatusCode::UNSUPPORTED_MEDIA_TYPE, text)
            })?;
        let mut body = Box::pin(body);
        let first = tokio::time::timeout(TIMEOUT, first_record(&mut body)).await;
        let (record, received) = first.ok().flatten().ok_or_else(|| {
            reply::bad_request("Expecting a first record that names the container")
        })?;
        let call: Call = call::decode(media, &record, &self.proxy.config.limits)?;
        self.permission.check_input(&call)?;
        relay::streaming(received, body, |body| self.send(body, None)).await
    }

    async fn send(
        &self,
        body: caprock_http::Body,
        timeout: Option<Duration>,
    ) -> Result<Reply, Refusal> {
        self.pass_on(self.exchange(body, timeout).await?)
    }

    /// Converts an agent's response for the client. Mesos agents refuse without giving a reason.
    fn pass_on(&self, response: Response<Incoming>) -> Result<Reply, Refusal> {
        if response.status() == StatusCode::FORBIDDEN && response.body().is_end_stream() {
            let text = format!(
                "the --acls of agent {} do not allow this request, and it knows no teams: \
                 ask an administrator to allow the request in its --acls",
                self.agent
            );
            return Err(reply::text(StatusCode::FORBIDDEN, text).into());
        }
        Ok(relay::from_agent(response))
    }

    async fn exchange(
        &self,
        body: caprock_http::Body,
        timeout: Option<Duration>,
    ) -> Result<Response<Incoming>, Refusal> {
        let mut headers = relay::only(&self.parts.headers, &FORWARDED);
        if let Some(principal) = self.caller.principal() {
            proxied::insert(&mut headers, ON_BEHALF_OF, principal);
        }
        if let Some(groups) = self.caller.groups() {
            proxied::insert_groups(&mut headers, groups);
        }
        let requester = Requester::current().for_agent(self.caller.principal());
        requester.add_to(&mut headers);
        headers::mark_source(self.parts, &mut headers);
        // An agent without a certificate cannot verify the master and checks the password itself.
        // Only the password of an open peer reaches an agent. Tokens never do.
        let has_token = credentials::token(&self.parts.headers, "bearer").is_some();
        if headers::is_open(self.parts) && !has_token {
            headers.extend(relay::only(&self.parts.headers, &[header::AUTHORIZATION]));
        }
        let (address, endpoint) = (address_of(self.proxy, self.agent)?, self.endpoint);
        // A Mesos agent gives masters no rights, and checks the caller's password itself.
        let known = self.proxy.published.registry().agent(self.agent).cloned();
        let is_mesos = known.is_some_and(|agent| agent.is_mesos());
        let (relay, prefix) = match is_mesos {
            true => (&self.proxy.mesos_relay, ""),
            false => (&self.proxy.caprock_relay, ON_BEHALF),
        };
        let query = self.parts.uri.query().map(|text| match is_mesos {
            true => {
                let registry = self.proxy.published.registry();
                let adapted = mesos::query(&registry, self.agent, query::parse(text));
                format!("?{adapted}")
            }
            false => format!("?{text}"),
        });
        let url = format!(
            "http://{address}{prefix}{endpoint}{}",
            query.unwrap_or_default()
        );
        let sent = relay.send(&self.parts.method, &url, headers, body, timeout);
        sent.await.map_err(|cause| {
            let status = match cause {
                NoResponse::Timeout(_) => StatusCode::GATEWAY_TIMEOUT,
                NoResponse::Failed(_) => StatusCode::BAD_GATEWAY,
            };
            let text = format!("cannot reach agent {} at {address}: {cause}", self.agent);
            error(status, text)
        })
    }
}

/// Returns the first record of a stream, and all bytes that were read to get it.
async fn first_record<B>(body: &mut B) -> Option<(Bytes, Bytes)>
where
    B: http_body::Body<Data = Bytes> + Unpin,
{
    let mut decoder = recordio::Decoder::new(FIRST_RECORD_BYTES_MAX);
    let mut received = BytesMut::new();
    loop {
        let data = relay::next_data(body).await?;
        received.extend_from_slice(&data);
        decoder.feed(&data);
        if let Some(record) = decoder.next().ok()? {
            return Some((record, received.freeze()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_endpoints_are_proxied() {
        let read = Some((AgentId::from("a-S1"), "/files/read", Kind::Files));
        assert_eq!(parse("/agents/a-S1/files/read"), read);
        assert_eq!(parse("/master//agents/a%2DS1/files/read/"), read);
        for path in [
            "/agents",
            "/agents/a-S1",
            "/agents/a-S1/flags",
            "/agents/a-S1/api/v1/executor",
            "/agents/a-S1/files/read/../../flags",
            "/agents/a-S1/files/debug",
        ] {
            assert_eq!(parse(path), None, "{path}");
        }
    }
}
