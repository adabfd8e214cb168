//! Publishes the keys that verify the tokens of tasks (OpenID Connect Discovery 1.0, RFC 7517).

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_http::{Reply, reply};
use caprock_jobs::spec::identity::Algorithm;
use caprock_master_keys::secrets::identity::keys::CACHE_SECONDS;
use caprock_master_keys::secrets::identity::{published_keys, tokens};
use caprock_master_keys::secrets::{SecretError, SecretStore};
use caprock_master_state::secret_names::ALGORITHMS;
use caprock_tls::Mode;
use http::{HeaderValue, StatusCode};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::api::{Answer, Json, State};

/// The OpenID discovery document of the issuer of the tokens of tasks.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct OpenIdConfiguration {
    /// The claim `iss` of the tokens.
    issuer: String,
    /// The URL of the key set.
    jwks_uri: String,
    response_types_supported: [&'static str; 1],
    subject_types_supported: [&'static str; 1],
    id_token_signing_alg_values_supported: Vec<Algorithm>,
    claims_supported: &'static [&'static str],
}

/// RFC 7517 defines the fields of a key.
type KeySet = BTreeMap<String, Vec<Map<String, Value>>>;

pub(crate) async fn discovery_document(
    State(secrets): State<Arc<SecretStore>>,
) -> Answer<Json<OpenIdConfiguration>> {
    check_joined(&secrets)?;
    Ok(cached(Json::of(&configuration(&secrets)), true))
}

pub(crate) async fn key_set(State(secrets): State<Arc<SecretStore>>) -> Answer<Json<KeySet>> {
    check_joined(&secrets)?;
    let keys = published_keys(&secrets)
        .await
        .map_err(|it| unreadable(&it))?;
    // The first key signs immediately, and a master that is not ready may lack a key.
    let is_complete = !keys.is_empty() && secrets.store.readiness().is_ok();
    Ok(cached(Json::of(&keys), is_complete).described_as())
}

fn check_joined(secrets: &SecretStore) -> Answer<()> {
    if secrets.published.registry().cluster_id().is_none() {
        let text = "This master has not joined the cluster yet: ask another master\n";
        return Err(Box::new(reply::text(StatusCode::SERVICE_UNAVAILABLE, text)));
    }
    Ok(())
}

fn cached<T>(json: Json<T>, may_be_kept: bool) -> Json<T> {
    let max_age = if may_be_kept { CACHE_SECONDS } else { 0 };
    let caching = HeaderValue::try_from(format!("max-age={max_age}"));
    json.cache_control(caching.expect("the text is ASCII"))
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
    let issuer = secrets.published.config().token_issuer.clone();
    let url = issuer.unwrap_or_else(own_url);
    OpenIdConfiguration {
        issuer: tokens::issuer(secrets),
        jwks_uri: format!("{}/.well-known/jwks.json", url.trim_end_matches('/')),
        response_types_supported: ["id_token"],
        subject_types_supported: ["public"],
        id_token_signing_alg_values_supported: ALGORITHMS.into(),
        claims_supported: &tokens::CLAIMS,
    }
}

/// Builds the response of a master that cannot decrypt the signing keys.
fn unreadable(error: &SecretError) -> Box<Reply> {
    let text = format!("Cannot read the keys that sign the tokens of tasks: {error}\n");
    Box::new(reply::text(StatusCode::SERVICE_UNAVAILABLE, text))
}
