//! Publishes the keys that verify the tokens of tasks (OpenID Connect Discovery 1.0, RFC 7517).

use caprock_http::{Reply, reply};
use caprock_master_api::route::Endpoint;
use caprock_tls::Mode;
use http::header::CACHE_CONTROL;
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use schemars::JsonSchema;
use serde::Serialize;

use super::keys::CACHE_SECONDS;
use super::{SecretError, SecretStore, load, now, tokens};

/// The OpenID discovery document of the issuer of the tokens of tasks.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct OpenIdConfiguration {
    /// The claim `iss` of the tokens.
    issuer: String,
    /// The URL of the key set.
    jwks_uri: String,
    response_types_supported: [&'static str; 1],
    subject_types_supported: [&'static str; 1],
    id_token_signing_alg_values_supported: [&'static str; 1],
}

/// Answers from this member's own state.
pub(crate) async fn handle(
    secrets: &SecretStore,
    endpoint: Endpoint,
    parts: &Parts,
) -> Result<Reply, Box<Reply>> {
    if secrets.published.registry().cluster_id().is_none() {
        let text = "This master has not joined the cluster yet: ask another master\n";
        return Err(Box::new(reply::text(StatusCode::SERVICE_UNAVAILABLE, text)));
    }
    let mut max_age = CACHE_SECONDS;
    let text = match endpoint {
        Endpoint::KeySet => {
            let keys = load(secrets).await.map_err(|it| unreadable(&it))?;
            // The first key signs immediately, and a master that is not ready may lack a key.
            if keys.is_empty() || secrets.store.readiness().is_err() {
                max_age = 0;
            }
            serde_json::to_string(&keys.published(now()))
        }
        _ => serde_json::to_string(&configuration(secrets)),
    };
    let mut answer = reply::json(&parts.headers, None, text.expect("all keys are strings"));
    let caching = HeaderValue::try_from(format!("max-age={max_age}"));
    let caching = caching.expect("the text is ASCII");
    answer.headers_mut().insert(CACHE_CONTROL, caching);
    Ok(answer)
}

fn configuration(secrets: &SecretStore) -> OpenIdConfiguration {
    let own_url = || {
        let scheme = match secrets.tls.mode() {
            Mode::Require => "https",
            Mode::Off | Mode::Allow => "http",
        };
        let mut members = secrets.store.status().members.into_iter();
        let own = members.find(|member| member.id == secrets.config.id);
        let address = own.map_or_else(|| secrets.config.listen.to_string(), |it| it.address);
        format!("{scheme}://{address}")
    };
    let url = secrets.config.token_issuer.clone().unwrap_or_else(own_url);
    OpenIdConfiguration {
        issuer: tokens::issuer(secrets),
        jwks_uri: format!("{}/.well-known/jwks.json", url.trim_end_matches('/')),
        response_types_supported: ["id_token"],
        subject_types_supported: ["public"],
        id_token_signing_alg_values_supported: ["ES256"],
    }
}

/// Builds the response of a master that cannot decrypt the signing keys.
pub(super) fn unreadable(error: &SecretError) -> Box<Reply> {
    let text = format!("Cannot read the keys that sign the tokens of tasks: {error}\n");
    Box::new(reply::text(StatusCode::SERVICE_UNAVAILABLE, text))
}
