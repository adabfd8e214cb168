//! `/login`: the steps of a login through the OpenID Connect provider, for the console and the CLI.
//! Any member answers, with or without a leader.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use caprock_auth::{credentials, names};
use caprock_gateway::relay::Relay;
use caprock_http::{Reply, reply};
use caprock_login::Refusal;
use caprock_login::api::{LoginProgress, LoginStatus, LoginStep};
use caprock_tls::Role;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};

use super::{Built, Console, respond};

const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn handle(console: &Console, parts: &Parts, body: &[u8]) -> Built<Reply> {
    if parts.method == Method::POST {
        return Ok(respond(parts, step(console, body).await?));
    }
    let (logins, principal) = (
        &console.authenticator.logins,
        console.authenticator.identify(parts),
    );
    if parts.method == Method::PUT
        && principal.as_deref().is_some_and(names::is_external)
        && let Some(token) = credentials::token(&parts.headers, "bearer")
    {
        announce(console, token);
    }
    let acls = console.acls.common();
    let groups = acls.groups_of(principal.as_deref()).into_iter().flatten();
    let status = LoginStatus {
        groups: groups.cloned().collect(),
        principal,
        refusal: crate::access::Authenticator::refusal(parts).map(ToString::to_string),
        has_provider: logins.has_provider(),
        redirect_port: logins.redirect_port(),
    };
    Ok(respond(parts, status))
}

async fn step(console: &Console, body: &[u8]) -> Built<LoginProgress> {
    // The parser's error could quote a token.
    let step: LoginStep = serde_json::from_slice(body).map_err(|_| {
        reply::bad_request(
            "Expecting the 'step' browser, code, device, poll or refresh, with its fields",
        )
    })?;
    let is_refresh = matches!(step, LoginStep::Refresh { .. });
    let progress = console.authenticator.logins.step(step).await;
    let mut progress = progress.map_err(|refusal| match refusal {
        Refusal::Invalid(text) => reply::text(StatusCode::FORBIDDEN, text),
        Refusal::Unavailable(text) => reply::text(StatusCode::SERVICE_UNAVAILABLE, text),
    })?;
    if let LoginProgress::Done(tokens) = &mut progress {
        if !is_refresh {
            tracing::info!(
                principal = tokens.principal,
                "logged in through the provider"
            );
        }
        announce(console, &tokens.token);
        let registry = console.published.registry();
        let authorities = registry.pki().authorities().iter();
        tokens.authorities = authorities
            .map(|it| STANDARD.encode(&it.certificate))
            .collect();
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
