//! The principal and password that all clients of this process send.

use std::sync::OnceLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue, header};
use tonic::metadata::MetadataValue;

static SHARED: OnceLock<HeaderValue> = OnceLock::new();

/// Makes every HTTP request and gRPC call of this process use HTTP basic authentication, unless it
/// has credentials of its own. Returns false, and changes nothing, when called a second time.
pub fn share(principal: &str, secret: &str) -> bool {
    SHARED.set(basic(principal, secret)).is_ok()
}

/// Builds the value of an `Authorization` header.
pub(crate) fn basic(principal: &str, secret: &str) -> HeaderValue {
    let pair = STANDARD.encode(format!("{principal}:{secret}"));
    let value = HeaderValue::from_str(&format!("Basic {pair}"));
    let mut value = value.expect("base64 is visible ASCII");
    value.set_sensitive(true);
    value
}

/// Adds the shared credentials to an HTTP request.
pub(crate) fn add_to(headers: &mut HeaderMap) {
    if let Some(value) = SHARED.get() {
        let entry = headers.entry(header::AUTHORIZATION);
        entry.or_insert_with(|| value.clone());
    }
}

/// Adds the shared credentials to a gRPC call.
pub fn authenticated<T>(mut request: tonic::Request<T>) -> tonic::Request<T> {
    let value = SHARED.get().map(HeaderValue::as_bytes);
    if let Some(Ok(mut value)) = value.map(MetadataValue::try_from) {
        value.set_sensitive(true);
        request.metadata_mut().insert("authorization", value);
    }
    request
}
