//! The headers that masters and gateways exchange.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use caprock_http::{Reply, reply};
use caprock_model::validate;
use caprock_tls::{Identity, Peer, Role};
use http::HeaderMap;
use http::header::{HeaderName, HeaderValue};
use http::request::Parts;

/// The header that ties calls to a subscription.
pub const STREAM_ID: HeaderName = HeaderName::from_static("mesos-stream-id");
/// Names the member that forwarded the request, so that it is not forwarded again.
pub const FORWARDED_BY: HeaderName = HeaderName::from_static("caprock-forwarded-by");
/// The principal of the client certificate that the forwarding member or gateway verified.
pub const PRINCIPAL: HeaderName = HeaderName::from_static("caprock-principal");
/// The address that the forwarded request came from.
pub const CLIENT: HeaderName = HeaderName::from_static("caprock-client");
/// `1` if the client of a forwarded request comes from the wide opening, and otherwise `0`.
pub const OPEN: HeaderName = HeaderName::from_static("caprock-open");
/// Marks a forwarded request whose client uses plaintext.
pub const PLAINTEXT: HeaderName = HeaderName::from_static("caprock-plaintext");
/// The CRAM-MD5 proof of a libmesos driver, or empty if it has none.
pub const DRIVER_PROOF: HeaderName = HeaderName::from_static("caprock-driver-proof");
/// Marks a 503 from a member that is not the leader and has not processed the request.
pub const NOT_LEADER: HeaderName = HeaderName::from_static("caprock-not-leader");
/// In the response to SUBSCRIBE, the leader's term. In a forwarded call, the term that the call is
/// meant for; a leader of another term rejects it.
pub const TERM: HeaderName = HeaderName::from_static("caprock-term");
/// In a response, the master's claim about its epoch. In a request, the newest epochs that the
/// client has seen; a master of an older one refuses the request.
pub const EPOCH: HeaderName = HeaderName::from_static("caprock-epoch");
/// Identifies all attempts of one call, so that it is applied once. Gateways generate a key for
/// each call, and a scheduler that retries may supply its own.
pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("caprock-idempotency-key");
/// The standard name of [`IDEMPOTENCY_KEY`].
const STANDARD_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// Marks a SUBSCRIBE with which a gateway resumes a stream that it holds.
pub const RESUMES: HeaderName = HeaderName::from_static("caprock-resumes");
/// Numbers the SUBSCRIBE requests of one scheduler: `ID~N`, or `ID~N~moves` for a request that must
/// not evict another scheduler.
pub const ATTEMPT: HeaderName = HeaderName::from_static("caprock-attempt");
/// The milliseconds for which a SUBSCRIBE may have waited at a gateway that was frozen.
pub const DELAY_MS: HeaderName = HeaderName::from_static("caprock-delay-ms");
/// Marks a request without a call, with which a gateway reports that the scheduler of the stream
/// has disconnected.
pub const SCHEDULER_LEFT: HeaderName = HeaderName::from_static("caprock-scheduler-left");
/// In the response to SUBSCRIBE, the reason why the stream ends after an ERROR event.
pub const SUBSCRIBE_ERROR: HeaderName = HeaderName::from_static("caprock-subscribe-error");
/// The value of [`SUBSCRIBE_ERROR`] for a framework that was removed.
pub const FRAMEWORK_REMOVED: &str = "framework-removed";
/// In the response to `GET /audit`, each kind whose earlier records may have been evicted, with the
/// time in milliseconds: `job=1798272547000,task=1798272549000`.
pub const EVICTED_BEFORE: HeaderName = HeaderName::from_static("caprock-evicted-before");
/// The query parameter with the seconds for which a read may wait for a change.
pub const WAIT: &str = "wait";
/// The maximum length of an idempotency key.
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;
/// The media type of an ACCEPT together with the offers of previous leaders that it names
/// (`caprock.gateway.VouchedAccept`). Only gateways send it.
pub const VOUCHED_ACCEPT: &str = "application/x-caprock-vouched-accept";

/// Returns the value of a header, if it is text.
pub fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Returns the term that the headers name.
pub fn term(headers: &HeaderMap) -> Option<u64> {
    text(headers, &TERM)?.parse().ok()
}

/// Renames an `Idempotency-Key` header, so that all later code sees one name. It replaces a key
/// under Caprock's name.
pub fn adopt_standard_key(headers: &mut HeaderMap) {
    let Some(value) = headers.remove(STANDARD_KEY) else {
        return;
    };
    let unquoted = value.to_str().ok().and_then(|text| {
        let inner = text.strip_prefix('"')?.strip_suffix('"')?;
        HeaderValue::from_str(&inner.replace("\\\"", "\"")).ok()
    });
    headers.insert(IDEMPOTENCY_KEY, unquoted.unwrap_or(value));
}

/// Returns the request's idempotency key, if it has one.
///
/// # Errors
/// Returns 400 if the key is not a valid ID.
pub fn idempotency_key(headers: &HeaderMap) -> Result<Option<&str>, Box<Reply>> {
    let Some(value) = headers.get(IDEMPOTENCY_KEY) else {
        return Ok(None);
    };
    parse_key(value).map(Some).map_err(|error| {
        let text = format!("Invalid idempotency key: {error}");
        Box::new(reply::bad_request(text))
    })
}

/// The reason why an idempotency key is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum InvalidKey {
    #[error("it has {0} bytes, but must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX}")]
    Length(usize),
    #[error("it must be printable ASCII without '/' and '\\', and must not be '.' or '..'")]
    Characters,
}

fn parse_key(value: &HeaderValue) -> Result<&str, InvalidKey> {
    if !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&value.len()) {
        return Err(InvalidKey::Length(value.len()));
    }
    let key = value.to_str().ok().filter(|key| validate::id(key).is_ok());
    key.ok_or(InvalidKey::Characters)
}

/// Generates a random idempotency key.
pub fn new_key() -> HeaderValue {
    let key = uuid::Uuid::new_v4().to_string();
    HeaderValue::from_str(&key).expect("a UUID is visible ASCII")
}

/// Generates a unique idempotency key that sorts after the previous one. Every member stores the
/// keys of recent calls in a tree, in which neighbouring keys are much cheaper than random ones.
pub fn next_key() -> HeaderValue {
    static PROCESS: LazyLock<String> = LazyLock::new(|| uuid::Uuid::new_v4().simple().to_string());
    static CALLS: AtomicU64 = AtomicU64::new(0);
    let key = format!(
        "{}-{:012x}",
        *PROCESS,
        CALLS.fetch_add(1, Ordering::Relaxed)
    );
    HeaderValue::from_str(&key).expect("the key is visible ASCII")
}

/// Returns the principal that a certificate proves: that of the sender, or that of the client for
/// which a master or gateway forwards the request.
pub fn certified_principal(parts: &Parts) -> Option<String> {
    let peer = parts.extensions.get::<Peer>()?;
    let role = peer.identity().map(Identity::role);
    let forwards = matches!(role, Some(Role::Master | Role::Gateway));
    match forwards && parts.headers.contains_key(FORWARDED_BY) {
        true => text(&parts.headers, &PRINCIPAL).map(str::to_owned),
        false => peer.principal(),
    }
}

/// Returns whether a request comes from the wide opening.
pub fn is_open(parts: &Parts) -> bool {
    parts.extensions.get::<Peer>().is_some_and(Peer::is_open)
}

/// Tells the receiver of a forwarded request whether its client is open. A request without a peer
/// is this process's own, for which the receiver decides by the connection.
pub fn mark_source(parts: &Parts, headers: &mut HeaderMap) {
    headers.remove(OPEN);
    headers.remove(PLAINTEXT);
    if let Some(peer) = parts.extensions.get::<Peer>() {
        headers.insert(OPEN, HeaderValue::from(u16::from(peer.is_open())));
        if !peer.is_encrypted {
            headers.insert(PLAINTEXT, HeaderValue::from_static("1"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standard_key_is_unquoted_and_replaces_a_generated_one() {
        for (sent, key) in [("a-1", "a-1"), (r#""a-1""#, "a-1"), (r#""a\"b""#, "a\"b")] {
            let sent = HeaderValue::from_static(sent);
            let mut headers =
                HeaderMap::from_iter([(STANDARD_KEY, sent), (IDEMPOTENCY_KEY, next_key())]);
            adopt_standard_key(&mut headers);
            assert_eq!(text(&headers, &IDEMPOTENCY_KEY), Some(key));
            assert_eq!(headers.len(), 1);
        }
    }

    #[test]
    fn invalid_key_is_rejected_with_its_reason() {
        let error = |key: &str| parse_key(&HeaderValue::from_bytes(key.as_bytes()).unwrap()).err();
        assert_eq!(error("a b"), None);
        assert_eq!(error(&"x".repeat(128)), None);
        for length in [0, 129] {
            assert_eq!(error(&"x".repeat(length)), Some(InvalidKey::Length(length)));
        }
        for key in ["a bé", "a/b", "a\\b", "a\tb", ".."] {
            assert_eq!(error(key), Some(InvalidKey::Characters), "{key}");
        }
    }
}
