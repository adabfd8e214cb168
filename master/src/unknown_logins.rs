//! Holds back requests with credentials while this master does not know the cluster's passwords and
//! login providers. A refusal would be final for a client, but another master can serve it.

use std::time::Duration;

use caprock_http::problem::{self, ErrorCode};
use caprock_http::reply;
use caprock_http::server::{AnyBody, any_body};
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::published::Published;
use caprock_tls::Peer;
use http::header::AUTHORIZATION;
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use tonic::Status;

/// The time in which a master normally fetches a missing key.
const KEY_TIMEOUT: Duration = Duration::from_secs(1);

const REFUSAL: &str = "This master cannot read the cluster's passwords and login \
    providers yet: try another master. If their key is lost, log in with a certificate, and set \
    them again with `caprock settings set`";

/// Returns whether a request has credentials that this master could not check.
pub(crate) fn affects<B>(request: &Request<B>, store: &RegistryStore, state: &Published) -> bool {
    let has_header = request.headers().contains_key(AUTHORIZATION);
    if !has_header && !caprock_libprocess::is_message(request) {
        return false;
    }
    // A master that has just joined has no flags, and has not received the settings.
    let is_new = || {
        let config = state.config();
        let is_open = request.extensions().get().is_some_and(Peer::is_open);
        (has_header && !is_open && config.credentials.is_none() && config.oidc.is_none())
            && !store.has_applied_its_admission()
            && store.readiness().is_err()
    };
    state.settings.lacks_logins() || is_new()
}

/// Waits briefly for a missing key. Returns whether it has arrived.
pub(crate) async fn wait_for_key(state: &Published) -> bool {
    let mut locked = state.settings.locked();
    let unlocked = async { locked.wait_for(|it| it.is_empty()).await.is_ok() };
    state.settings.lacks_logins() && tokio::time::timeout(KEY_TIMEOUT, unlocked).await == Ok(true)
}

/// Builds a response after which clients continue at another master.
pub(crate) fn refusal(is_grpc: bool) -> Response<AnyBody> {
    if is_grpc {
        let response = Status::unavailable(REFUSAL).into_http::<tonic::body::Body>();
        return response.map(|body| body.map_err(Into::into).boxed_unsync());
    }
    let reply = reply::text(StatusCode::SERVICE_UNAVAILABLE, REFUSAL);
    problem::mark(ErrorCode::NoLeader, reply).map(any_body)
}
