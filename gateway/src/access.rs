//! Applies the access table at a gateway. The leader authenticates and authorizes each forwarded
//! request, so a gateway only has to reject requests that the leader would treat as the gateway's
//! own.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use caprock_auth::policy;
use caprock_http::{Reply, accept, reply};
use caprock_master_api::route;
use caprock_master_api::table::ROUTES;
use http::{Method, Request, StatusCode, Uri};

use crate::Gateway;

/// Delay before the leader is asked again whether it requires authentication.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Rejects a request that a gateway neither answers nor forwards.
///
/// # Errors
/// Returns an error response for gRPC, for invalid paths, and for changes by a page that may only
/// read.
pub fn admit<B>(request: &Request<B>) -> Result<(), Box<Reply>> {
    if accept::is_grpc(request.headers()) {
        let text = "a gateway serves no gRPC: connect to a master";
        let response = tonic::Status::permission_denied(text).into_http::<()>();
        let body = reply::empty(StatusCode::OK).into_body();
        return Err(Box::new(response.map(|()| body)));
    }
    let path = request.uri().path();
    let Ok(first) = route::find(path) else {
        // Only the leader knows Caprock's own routes. It receives the origin of a page that may
        // only read, and rejects its changes as it rejects undeclared paths.
        route::normalize(path)?;
        return Ok(());
    };
    // The leader answers other methods, including the preflight requests of browsers.
    let route = policy::for_method(ROUTES, first.path, request.method()).unwrap_or(first);
    route.rule.check_origin(request.extensions())
}

/// Warns if other machines can launch tasks anonymously through this gateway. Only the leader knows
/// whether authentication is required, so the gateway sends it an empty call. The leader
/// authenticates the call before it rejects it as empty.
pub async fn warn_if_open(gateway: Gateway, listen: SocketAddr) {
    if listen.ip().to_canonical().is_loopback() {
        return;
    }
    loop {
        let (mut parts, ()) = Request::new(()).into_parts();
        parts.method = Method::POST;
        parts.uri = Uri::from_static("/api/v1/scheduler");
        let answer = Box::pin(gateway.forward_scheduler(parts, Bytes::new())).await;
        match answer.status() {
            StatusCode::UNAUTHORIZED => return,
            StatusCode::BAD_REQUEST | StatusCode::UNSUPPORTED_MEDIA_TYPE => {
                return policy::warn_of_anonymous_commands(
                    listen,
                    true,
                    caprock_master_api::AUTHENTICATION_FIX,
                );
            }
            _ => tokio::time::sleep(PROBE_INTERVAL).await,
        }
    }
}
