//! Applies the access table at a gateway. The leader authenticates and authorizes each forwarded
//! request, so a gateway only has to reject requests that the leader would treat as the gateway's
//! own.

use caprock_auth::policy;
use caprock_http::{Reply, accept, reply};
use caprock_master_api::route;
use caprock_master_api::table::ROUTES;
use http::{Request, StatusCode};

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
