//! Responses with the bodies that Mesos sends: plain text errors, an empty 202, and JSON that is
//! gzipped from 1024 bytes (Mesos: 3rdparty/libprocess/include/process/http.hpp, src/encoder.hpp).

use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_ENCODING, CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use http::{HeaderMap, Method, StatusCode};
use http_body_util::{BodyExt, Empty, Full};
use tokio::task::JoinError;

use crate::{Body, Reply, accept};

/// Bodies of at least this size are gzipped if the client accepts gzip.
pub const GZIP_FROM_BYTES: usize = 1024;

/// The media type of plain text.
pub const TEXT: &str = "text/plain; charset=utf-8";

/// The media type of a JSONP response.
pub const JAVASCRIPT: &str = "text/javascript";

/// Creates a body from these bytes.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).boxed()
}

/// Builds a response without a body.
pub fn empty(status: StatusCode) -> Reply {
    let mut reply = Reply::new(Empty::new().boxed());
    *reply.status_mut() = status;
    reply
}

/// Builds a response with a plain text message.
pub fn text(status: StatusCode, message: impl Into<String>) -> Reply {
    let mut reply = Reply::new(full(message.into()));
    *reply.status_mut() = status;
    reply
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(TEXT));
    reply
}

/// Builds a plain text response that asks the client to try again after at least a second.
pub fn retry_later(status: StatusCode, message: impl Into<String>, after: Duration) -> Reply {
    let mut reply = text(status, message);
    let seconds = after.as_secs() + u64::from(after.subsec_nanos() > 0);
    let headers = reply.headers_mut();
    headers.insert(RETRY_AFTER, seconds.max(1).into());
    reply
}

/// Builds a `429 Too Many Requests` response. The request had no effect, so it can be repeated.
pub fn too_many(message: impl Into<String>) -> Reply {
    retry_later(StatusCode::TOO_MANY_REQUESTS, message, Duration::ZERO)
}

/// Builds a `400 Bad Request` response with a plain text message.
pub fn bad_request(message: impl Into<String>) -> Reply {
    text(StatusCode::BAD_REQUEST, message)
}

/// Builds a response whose body is its status line, such as `404 Not Found.`
pub fn status_line(status: StatusCode) -> Reply {
    let reason = status.canonical_reason().unwrap_or("Unknown");
    text(status, format!("{} {reason}.", status.as_u16()))
}

/// Builds the response to a request whose task has not finished. A server that is stopping cancels
/// its tasks, and 503 makes gateways and clients repeat the request at the next leader.
pub fn unfinished(error: &JoinError) -> Reply {
    if error.is_cancelled() {
        let text = "This server is stopping; the request may have been carried out";
        return retry_later(StatusCode::SERVICE_UNAVAILABLE, text, Duration::ZERO);
    }
    tracing::error!(%error, "cannot handle a request");
    status_line(StatusCode::INTERNAL_SERVER_ERROR)
}

/// Builds a `405 Method Not Allowed` response with the `Allow` header.
pub fn method_not_allowed(allowed: &[Method], received: &Method) -> Reply {
    let quoted: Vec<_> = allowed.iter().map(|method| format!("'{method}'")).collect();
    let names: Vec<_> = allowed.iter().map(Method::as_str).collect();
    let message = format!(
        "405 Method Not Allowed. Expecting one of {{ {} }}, but received '{received}'.",
        quoted.join(", ")
    );
    let mut reply = text(StatusCode::METHOD_NOT_ALLOWED, message);
    if let Ok(value) = HeaderValue::from_str(&names.join(", ")) {
        reply.headers_mut().insert(ALLOW, value);
    }
    reply
}

/// The bytes of a body as they are sent.
#[derive(Debug, Clone)]
pub struct Content {
    bytes: Bytes,
    is_zipped: bool,
}

impl Content {
    /// Gzips the bytes if they are large and the client accepts it.
    pub fn new(bytes: impl Into<Bytes>, may_zip: bool) -> Self {
        let bytes = bytes.into();
        let worth_it = may_zip && bytes.len() >= GZIP_FROM_BYTES;
        let zipped = if worth_it { gzip(&bytes) } else { None };
        Self {
            is_zipped: zipped.is_some(),
            bytes: zipped.unwrap_or(bytes),
        }
    }

    /// Returns the bytes that the body occupies.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Builds a `200 OK` response with this body.
    pub fn reply(self, content_type: &'static str) -> Reply {
        let mut reply = Reply::new(full(self.bytes));
        let headers = reply.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        if self.is_zipped {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        reply
    }
}

/// Builds a `200 OK` response of this content type. A large body is gzipped if the client accepts
/// gzip.
pub fn ok(request: &HeaderMap, content_type: &'static str, bytes: impl Into<Bytes>) -> Reply {
    Content::new(bytes, accept::allows_gzip(request)).reply(content_type)
}

/// Builds a `200 OK` response with JSON text, wrapped in a function call if `jsonp` names one.
pub fn json(request: &HeaderMap, jsonp: Option<&str>, text: String) -> Reply {
    match jsonp {
        Some(function) => ok(request, JAVASCRIPT, format!("{function}({text})")),
        None => ok(request, accept::JSON, text),
    }
}

fn gzip(bytes: &[u8]) -> Option<Bytes> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).ok()?;
    encoder.finish().ok().map(Bytes::from)
}

/// Reads the body of a response that is not a stream.
pub async fn into_text(reply: Reply) -> String {
    let Ok(body) = reply.into_body().collect().await;
    String::from_utf8_lossy(&body.to_bytes()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn body_of(reply: Reply) -> String {
        String::from_utf8(
            reply
                .into_body()
                .collect()
                .await
                .unwrap()
                .to_bytes()
                .to_vec(),
        )
        .unwrap()
    }

    #[tokio::test]
    async fn errors_are_plain_text() {
        let reply = method_not_allowed(&[Method::POST], &Method::GET);
        assert_eq!(reply.headers()[ALLOW], "POST");
        assert_eq!(
            body_of(reply).await,
            "405 Method Not Allowed. Expecting one of { 'POST' }, but received 'GET'."
        );
        let reply = status_line(StatusCode::NOT_FOUND);
        assert_eq!(reply.headers()[CONTENT_TYPE], TEXT);
        assert_eq!(body_of(reply).await, "404 Not Found.");
        assert!(empty(StatusCode::ACCEPTED).headers().is_empty());
    }

    #[tokio::test]
    async fn large_bodies_are_gzipped_only_on_request() {
        let mut request = HeaderMap::new();
        let large = "x".repeat(GZIP_FROM_BYTES);
        let plain = json(&request, None, large.clone());
        assert!(plain.headers().get(CONTENT_ENCODING).is_none());
        request.insert(
            http::header::ACCEPT_ENCODING,
            HeaderValue::from_static("gzip"),
        );
        assert_eq!(
            json(&request, None, large).headers()[CONTENT_ENCODING],
            "gzip"
        );
        let small = json(&request, None, "{}".into());
        assert!(small.headers().get(CONTENT_ENCODING).is_none());
        assert_eq!(
            body_of(json(&request, Some("cb"), "{}".into())).await,
            "cb({})"
        );
    }

    #[tokio::test]
    async fn cancelled_request_may_be_repeated_but_a_panic_is_an_internal_error() {
        let cancelled = tokio::spawn(std::future::pending::<()>());
        cancelled.abort();
        let panicked = tokio::spawn(async { panic!("on purpose") });
        for (task, status) in [(cancelled, 503), (panicked, 500)] {
            assert_eq!(unfinished(&task.await.unwrap_err()).status(), status);
        }
    }
}
