//! `/login`: the steps of a login through the OpenID Connect provider, for the console and the CLI.
//! Any member answers, with or without a leader. It passes a step to the leader if there is one, so
//! that a repeated step finds the result of the first.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use caprock_auth::{credentials, logout, names};
use caprock_gateway::relay::{NoResponse, Relay};
use caprock_http::{body, reply};
use caprock_login::Refusal;
use caprock_login::api::{LoginProgress, LoginStatus, LoginStep};
use caprock_master_access::Authenticator;
use caprock_master_keys::secrets::identity;
use caprock_master_state::machine::Leading;
use caprock_raft_store::Leadership;
use caprock_tls::Role;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};

use super::{Built, Console, Timed, respond};
use crate::api::{Body, Head, Json, State};

const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the leader waits for the provider, and shorter than the timeout of the CLI.
const LEADER_TIMEOUT: Duration = Duration::from_secs(14);
/// Marks a step that a follower has passed on.
const PASSED_ON: HeaderName = HeaderName::from_static("caprock-login-passed-on");

/// Performs one step of a login.
pub(crate) async fn log_in(
    State(console): State<Arc<Console>>,
    head: Head,
    body: Body<LoginStep>,
) -> Built<Json<Timed<LoginProgress>>> {
    let of_leader = match head.headers.contains_key(PASSED_ON) {
        true => None,
        false => ask_leader(&console, &body).await?,
    };
    Ok(respond(match of_leader {
        Some(progress) => progress,
        None => step(&console, &body).await?,
    }))
}

/// Returns `None` if this member has to perform the step itself.
async fn ask_leader(console: &Console, step: &Body<LoginStep>) -> Built<Option<LoginProgress>> {
    let Leadership::Following(leader) = console.store.current_leadership() else {
        return Ok(None);
    };
    let headers = [(PASSED_ON, "1"), (CONTENT_TYPE, "application/json")];
    let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
    let (url, step) = (
        format!("http://{}/login", leader.address),
        reply::full(step.bytes().clone()),
    );
    let relay = Relay::new(console.tls.link(Role::Master));
    let headers = HeaderMap::from_iter(headers);
    let unavailable = |cause: &dyn std::fmt::Display| {
        let text = format!("the leader has not completed the login: {cause}");
        Box::new(reply::text(StatusCode::SERVICE_UNAVAILABLE, text))
    };
    let (parts, body) = match relay
        .send(&Method::POST, &url, headers, step, Some(LEADER_TIMEOUT))
        .await
    {
        Ok(response) => response.into_parts(),
        // The leader may still be using the grant.
        Err(cause @ NoResponse::Timeout(_)) => return Err(unavailable(&cause)),
        Err(NoResponse::Failed(_)) => return Ok(None),
    };
    let body = body::read(&parts.headers, body, &console.config.limits).await;
    let body = body.map_err(|_| unavailable(&"its response is incomplete"))?;
    if parts.status != StatusCode::OK {
        let text = String::from_utf8_lossy(&body).into_owned();
        return Err(Box::new(reply::text(parts.status, text)));
    }
    let progress = serde_json::from_slice(&body);
    progress
        .map(Some)
        .map_err(|_| unavailable(&"its response is invalid"))
}

/// Extends the caller's open streams on all masters.
pub(crate) async fn extend(
    State(console): State<Arc<Console>>,
    head: Head,
) -> Built<Json<Timed<LoginStatus>>> {
    let principal = console.authenticator.identify(&head);
    if principal.as_deref().is_some_and(names::is_external)
        && let Some(token) = credentials::token(&head.headers, "bearer")
    {
        announce(&console, token);
    }
    show(State(console), head).await
}

pub(crate) async fn show(
    State(console): State<Arc<Console>>,
    head: Head,
) -> Built<Json<Timed<LoginStatus>>> {
    let (logins, parts) = (&console.authenticator.logins, &*head);
    let principal = console.authenticator.identify(parts);
    let acls = console.acls.common();
    let groups = acls.groups_of(principal.as_deref()).into_iter().flatten();
    let status = LoginStatus {
        groups: groups.cloned().collect(),
        principal,
        refusal: Authenticator::refusal(parts).map(ToString::to_string),
        warning: Authenticator::warning(parts).map(str::to_owned),
        has_provider: logins.has_provider(),
        redirect_port: logins.redirect_port(),
    };
    Ok(respond(status))
}

async fn step(console: &Console, body: &Body<LoginStep>) -> Built<LoginProgress> {
    // The parser's error could quote a token.
    let step = body.parse().map_err(|_| {
        reply::bad_request(
            "Expecting the 'step' browser, code, device, poll or refresh, with its fields",
        )
    })?;
    let refreshed = match &step {
        LoginStep::Refresh { refresh_token, .. } => Some(logout::digest(refresh_token)),
        _ => None,
    };
    let refused = |refusal| match refusal {
        Refusal::Invalid(text) | Refusal::Forbidden(text) => {
            reply::text(StatusCode::FORBIDDEN, text)
        }
        Refusal::Unavailable(text) => reply::text(StatusCode::SERVICE_UNAVAILABLE, text),
    };
    let key = Box::pin(identity::login_key(Arc::clone(&console.admin.secrets)));
    let progress = Box::pin(console.authenticator.logins.step(step, key)).await;
    let mut progress = progress.map_err(refused)?;
    if let LoginProgress::Done(tokens) = &mut progress {
        (console.authenticator.check_not_revoked(&tokens.principal)).map_err(refused)?;
        if let Some(digest) = &refreshed {
            (console
                .authenticator
                .check_logged_in(&tokens.principal, digest))
            .map_err(refused)?;
        } else {
            tracing::info!(
                principal = tokens.principal,
                "logged in through the provider"
            );
        }
        announce(console, &tokens.token);
        let registry = console.published.registry();
        let authorities = registry.pki().authorities();
        tokens.authorities = authorities
            .iter()
            .map(|it| STANDARD.encode(&it.certificate))
            .collect();
        tokens.cross_certificate = authorities
            .last()
            .filter(|it| !it.cross_certificate.is_empty())
            .map(|it| STANDARD.encode(&it.cross_certificate));
    }
    Ok(progress)
}

/// Shows a token to the other members, so that they extend its principal's open streams, or end
/// them if it has lost a group. A member that misses it ends them when the previous token expires.
fn announce(console: &Console, token: &str) {
    let Ok(mut value) = HeaderValue::from_str(&format!("Bearer {token}")) else {
        return;
    };
    value.set_sensitive(true);
    let members = console.store.status().members.into_iter();
    for member in members.filter(|member| member.id != console.member.id) {
        let relay = Relay::new(console.tls.link(Role::Master));
        let headers = HeaderMap::from_iter([(AUTHORIZATION, value.clone())]);
        tokio::spawn(async move {
            let (url, timeout) = (format!("http://{}/login", member.address), ANNOUNCE_TIMEOUT);
            let sent = relay.send(&Method::GET, &url, headers, reply::full(""), Some(timeout));
            if let Err(error) = sent.await {
                tracing::debug!(member = member.id, %error, "cannot announce a login");
            }
        });
    }
}
