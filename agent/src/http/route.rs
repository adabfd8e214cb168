//! Routes a request through the access table to its handler (Mesos: src/slave/slave.cpp
//! `Slave::initialize`).

use std::collections::BTreeMap;

use caprock_agent_core::Input;
use caprock_auth::policy::{self, Route};
use caprock_auth::proxied::{self, SANDBOX_OWNER};
use caprock_http::limits::Limits;
use caprock_http::path::{self, BadPath};
use caprock_http::server::{self, AnyBody, any_body};
use caprock_http::{Reply, query, reply};
use caprock_process::host;
use caprock_process::open_files::Rank;
use caprock_quorum::epochs::Claim;
use caprock_tls::{Peer, Role};
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;

use super::table::{Endpoint, ROUTES, WITH_JSON_SUFFIX};
use super::{
    Context, Refusal, access, containers, disk, executor, files, legacy, log_batch, metrics,
    operator, port_forward,
};
use crate::auth::Caller;

/// Name of the agent's actor in Mesos' paths.
const ACTOR: &str = "slave(1)";

/// An HTML page that lists executors and their sandboxes.
const UI: &str = include_str!("../ui/index.html");

impl server::Service for Context {
    fn limits(&self) -> &Limits {
        &self.config.limits
    }

    /// Gives executors priority, because a task terminates when its executor cannot reach the
    /// agent.
    fn rank(&self, request: &Request<Incoming>) -> Rank {
        match route_of(request) {
            Ok(route) if route.endpoint == Endpoint::ExecutorApi => Rank::Attached,
            _ => Rank::Client,
        }
    }

    async fn answer(&self, mut request: Request<Incoming>) -> Response<AnyBody> {
        super::on_behalf::unwrap(&mut request, self.tls.open_mode());
        let (method, path) = (request.method().clone(), request.uri().path().to_owned());
        let answer = answer(self, request).await;
        let answer = answer.unwrap_or_else(|refused| *refused);
        if self.logging_level.get() > 0 {
            tracing::info!(%method, path, status = answer.status().as_u16(), "request");
        }
        answer.map(any_body)
    }
}

/// Finds the route of a request. libmesos messages are executor calls, and must pass the same
/// checks.
fn route_of(request: &Request<Incoming>) -> Result<&'static Route<Endpoint>, Refusal> {
    let requested = match caprock_libprocess::is_message(request) {
        true => "/api/v1/executor",
        false => request.uri().path(),
    };
    let full = path::normalize(requested, ACTOR).map_err(|bad| match bad {
        BadPath::Relative => reply::bad_request("Request URL path must start with '/'"),
        BadPath::Upwards => reply::status_line(StatusCode::NOT_FOUND),
    })?;
    let alias = path::prefixes(&full).find_map(|prefix| {
        let stem = prefix.strip_suffix(".json");
        stem.filter(|stem| WITH_JSON_SUFFIX.contains(stem))
    });
    let route = policy::find(ROUTES, alias.unwrap_or(&full));
    Ok(route.ok_or_else(|| reply::status_line(StatusCode::NOT_FOUND))?)
}

async fn answer(context: &Context, request: Request<Incoming>) -> Result<Reply, Refusal> {
    let first = route_of(&request)?;
    let of_method = policy::for_method(ROUTES, first.path, request.method());
    let route = of_method.as_ref().map_or(first, |route| *route);
    let headers = request.headers();
    let checked = access::check_route(context, route, headers, request.extensions());
    let (caller, context) = &checked.await?;
    let handled = handle(context, caller.clone(), of_method?, request).await;
    let mut reply = handled.unwrap_or_else(|refused| *refused);
    // A master may have forgotten the owner, and needs it to apply its own ACLs.
    if let Some(owner) = context.permission.sandbox_owner.get() {
        proxied::insert(reply.headers_mut(), SANDBOX_OWNER, &owner.to_string());
    }
    Ok(match route.endpoint {
        // Executors are not subject to the ACLs, and each call has its own caller.
        Endpoint::ExecutorApi | Endpoint::OperatorApi => reply,
        _ => context.permission.limit(reply),
    })
}

async fn handle(
    context: &Context,
    caller: Caller,
    route: &Route<Endpoint>,
    request: Request<Incoming>,
) -> Result<Reply, Refusal> {
    let headers = request.headers();
    let raw_query = request.uri().query().unwrap_or_default();
    let query = &query::parse(raw_query);
    match route.endpoint {
        Endpoint::ExecutorApi => Ok(executor::handle(context, caller, request).await),
        Endpoint::OperatorApi => Ok(Box::pin(operator::handle(context, caller, request)).await),
        Endpoint::TaskLookup => {
            Box::pin(super::lookups::handle(context, request.uri().clone())).await
        }
        Endpoint::ResourceProviderApi => Ok(reply::status_line(StatusCode::SERVICE_UNAVAILABLE)),
        Endpoint::Ui => Ok(reply::ok(headers, "text/html; charset=utf-8", UI)),
        Endpoint::Health if query.contains_key("leader") => {
            let peer = request.extensions().get::<Peer>().cloned();
            Ok(accept_invitation(context, peer.as_ref(), query).await)
        }
        Endpoint::Health if query::flag(query, "epoch")? => health_with_epoch(context).await,
        Endpoint::Health => Ok(reply::empty(StatusCode::OK)),
        Endpoint::LoggingToggle => Ok(logging_toggle(context, query)),
        Endpoint::FilesBrowse => files::browse(context, headers, query).await,
        Endpoint::FilesRead => files::read(context, headers, query).await,
        Endpoint::FilesDownload => files::download(context, headers, query).await,
        Endpoint::FilesArchive => super::archive::serve(context, query).await,
        Endpoint::FilesLogs => log_batch::read(context, raw_query).await,
        Endpoint::FilesDebug => files::debug(context, headers, query).await,
        Endpoint::PortForward => {
            let parts = (headers, request.extensions());
            Box::pin(port_forward::open(context, &caller, parts, query)).await
        }
        Endpoint::Metrics => metrics::for_prometheus(context, headers).await,
        Endpoint::MetricsSnapshot => metrics::snapshot(context, headers, query).await,
        Endpoint::Containers => containers::containers(context, headers, query).await,
        Endpoint::Statistics => containers::statistics(context, headers, query).await,
        Endpoint::Disk => disk::usage(context, headers).await,
        Endpoint::State => legacy::state(context, headers, query).await,
        Endpoint::Networks => Ok(legacy::networks(context, headers, query)),
        Endpoint::Flags => Ok(legacy::flags(context, headers, query)),
        Endpoint::Version => Ok(legacy::version(headers, query)),
        Endpoint::SystemStats => Ok(legacy::write(headers, query, &host::stats())),
        Endpoint::ContainerizerDebug => Ok(legacy::containerizer_debug(headers, query)),
    }
}

/// Reports which epoch this agent follows, to a master that must know whether it was replaced.
async fn health_with_epoch(context: &Context) -> Result<Reply, Refusal> {
    let view = context.view().await?;
    let claim = Claim::plain(view.highest_epoch, view.attached.is_some());
    let mut reply = reply::empty(StatusCode::OK);
    if let Ok(value) = HeaderValue::try_from(claim.to_header(&view.cluster_id)) {
        reply.headers_mut().insert("caprock-epoch", value);
    }
    Ok(reply)
}

/// Lets a leader announce its address. It needs a master's certificate even in an open cluster,
/// because the agent would run the tasks of whatever answers there.
async fn accept_invitation(
    context: &Context,
    peer: Option<&Peer>,
    query: &BTreeMap<String, String>,
) -> Reply {
    let role = peer.and_then(Peer::identity).map(|it| it.role());
    if role != Some(Role::Master) {
        return reply::status_line(StatusCode::FORBIDDEN);
    }
    let value = |name: &str| query.get(name).cloned().unwrap_or_default();
    let invited = Input::Invited {
        cluster_id: value("cluster"),
        address: value("leader"),
    };
    context.inbox.input(invited).await;
    reply::empty(StatusCode::OK)
}

fn logging_toggle(context: &Context, query: &BTreeMap<String, String>) -> Reply {
    context.logging_level.toggle(query)
}
