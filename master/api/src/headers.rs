//! Headers between members and gateways, beside those of Mesos.

use caprock_http::{Reply, reply};
use caprock_model::validate;
use caprock_tls::{Identity, Peer, Role};
use http::HeaderMap;
use http::header::{HeaderName, HeaderValue};
use http::request::Parts;

/// The header that ties calls to a subscription.
pub const STREAM_ID: HeaderName = HeaderName::from_static("mesos-stream-id");
/// Names the member that forwarded the request: it is not forwarded a second time.
pub const FORWARDED_BY: HeaderName = HeaderName::from_static("caprock-forwarded-by");
/// The principal whose certificate the member or gateway has seen that forwards the request.
pub const PRINCIPAL: HeaderName = HeaderName::from_static("caprock-principal");
/// The address that the forwarded request came from.
pub const CLIENT: HeaderName = HeaderName::from_static("caprock-client");
/// On the calls of a driver of libmesos: its proof of CRAM-MD5, empty if it has none.
pub const DRIVER_PROOF: HeaderName = HeaderName::from_static("caprock-driver-proof");
/// On a 503: the member that answers does not lead, the request was not looked at.
pub const NOT_LEADER: HeaderName = HeaderName::from_static("caprock-not-leader");
/// On the answer to SUBSCRIBE: the term of the leader that has the stream. On a forwarded
/// call: the term that it is meant for; another leadership refuses it.
pub const TERM: HeaderName = HeaderName::from_static("caprock-term");
/// The same for every attempt to get one call through, which is carried out once. Gateways
/// choose one for each call; a scheduler that repeats calls by itself may do so, too.
pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("caprock-idempotency-key");
/// On a SUBSCRIBE: a gateway goes on with a stream that it holds.
pub const RESUMES: HeaderName = HeaderName::from_static("caprock-resumes");
/// On the answer to SUBSCRIBE: why the stream ends after an ERROR event, see
/// [`subscribe_error_code`].
pub const SUBSCRIBE_ERROR: HeaderName = HeaderName::from_static("caprock-subscribe-error");
/// The framework was removed.
pub const FRAMEWORK_REMOVED: &str = "framework-removed";
/// Longest key.
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;
/// Media type of an ACCEPT together with the offers of former leaders that it names
/// (`caprock.gateway.VouchedAccept`). Only gateways send it.
pub const VOUCHED_ACCEPT: &str = "application/x-caprock-vouched-accept";

/// The value of a header, if it is text.
pub fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// The term that the headers name.
pub fn term(headers: &HeaderMap) -> Option<u64> {
    text(headers, &TERM)?.parse().ok()
}

/// The key that every attempt to get the request through carries, if it has one.
///
/// # Errors
/// The answer 400 to a key that is no identifier.
pub fn idempotency_key(headers: &HeaderMap) -> Result<Option<&str>, Box<Reply>> {
    let Some(value) = headers.get(IDEMPOTENCY_KEY) else {
        return Ok(None);
    };
    let key = value.to_str().ok();
    let sound = |key: &&str| key.len() <= IDEMPOTENCY_KEY_BYTES_MAX && validate::id(key).is_ok();
    match key.filter(sound) {
        Some(key) => Ok(Some(key)),
        None => {
            let text = "The 'Caprock-Idempotency-Key' header is no identifier";
            Err(Box::new(reply::bad_request(text)))
        }
    }
}

/// A key that no other call has.
pub fn new_key() -> HeaderValue {
    let key = uuid::Uuid::new_v4().to_string();
    HeaderValue::from_str(&key).expect("a UUID is visible ASCII")
}

/// The principal that a certificate proves: that of the sender, or that of the client for which a
/// master or gateway forwards the request.
pub fn certified_principal(parts: &Parts) -> Option<String> {
    let peer = parts.extensions.get::<Peer>()?;
    let role = peer.identity().map(Identity::role);
    let forwards = matches!(role, Some(Role::Master | Role::Gateway));
    match forwards && parts.headers.contains_key(FORWARDED_BY) {
        true => text(&parts.headers, &PRINCIPAL).map(str::to_owned),
        false => peer.principal(),
    }
}
