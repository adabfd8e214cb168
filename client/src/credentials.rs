//! The password or the token that all clients of this process send. They go to another machine only
//! over TLS, to a verified server.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use caprock_tls::Connector;
use http::{HeaderMap, HeaderValue, header};
use parking_lot::RwLock;
use tonic::metadata::MetadataValue;

use crate::{epochs, tls};

static SHARED: RwLock<Option<HeaderValue>> = RwLock::new(None);

/// The text cannot be a bearer token.
#[derive(Debug, thiserror::Error)]
#[error("the token is empty, or contains spaces or other characters than ASCII")]
pub struct BadToken;

/// Makes every HTTP request and gRPC call of this process use HTTP basic authentication, unless it
/// has credentials of its own. Returns false, and changes nothing, when called a second time.
pub fn share(principal: &str, secret: &str) -> bool {
    let mut shared = SHARED.write();
    let is_first = shared.is_none();
    shared.get_or_insert_with(|| basic(principal, secret));
    is_first
}

/// Like [`share`], with a bearer token such as the JWT of a CI pipeline. Call it again to replace
/// the token before it expires.
///
/// # Errors
/// Fails if the text cannot be a token.
pub fn share_token(token: &str) -> Result<(), BadToken> {
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(BadToken);
    }
    let mut value = HeaderValue::from_str(&format!("Bearer {token}")).map_err(|_| BadToken)?;
    value.set_sensitive(true);
    *SHARED.write() = Some(value);
    Ok(())
}

/// Returns the connector for requests that have the shared credentials, if there are any.
pub(crate) fn connector() -> Connector {
    match shared() {
        Some(_) => tls::connector().for_credentials(),
        None => tls::connector(),
    }
}

fn shared() -> Option<HeaderValue> {
    SHARED.read().clone()
}

/// Builds the value of an `Authorization` header.
pub(crate) fn basic(principal: &str, secret: &str) -> HeaderValue {
    let pair = STANDARD.encode(format!("{principal}:{secret}"));
    let value = HeaderValue::from_str(&format!("Basic {pair}"));
    let mut value = value.expect("base64 is visible ASCII");
    value.set_sensitive(true);
    value
}

/// Adds the shared credentials and the known epochs to an HTTP request.
pub(crate) fn add_to(headers: &mut HeaderMap) {
    if let Some(value) = shared() {
        headers.entry(header::AUTHORIZATION).or_insert(value);
    }
    headers.extend(epochs::header().map(|value| (epochs::HEADER, value)));
}

/// Adds the shared credentials and the known epochs to a gRPC call.
pub fn authenticated<T>(mut request: tonic::Request<T>) -> tonic::Request<T> {
    if let Some(Ok(mut value)) = shared().map(|it| MetadataValue::try_from(it.as_bytes())) {
        value.set_sensitive(true);
        request.metadata_mut().insert("authorization", value);
    }
    if let Some(Ok(value)) = epochs::header().map(|it| MetadataValue::try_from(it.as_bytes())) {
        request.metadata_mut().insert("caprock-epoch", value);
    }
    request
}
