//! Errors as JSON (RFC 9457), for clients that name `application/problem+json` in `Accept`.
//!
//! Handlers build plain text errors, as Mesos does, and the server converts them on their way out.
//! `application/json` is not enough, because released clients send it and print the body as text.

pub use caprock_model::ErrorCode;
use http::header::{ACCEPT, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::BodyExt;
use schemars::JsonSchema;
use serde::Serialize;

use crate::server::{AnyBody, any_body};
use crate::{Reply, accept, reply};

/// The media type of a [`Problem`].
pub const MEDIA_TYPE: &str = "application/problem+json";
/// An error may quote its request, or come from another process.
const DETAIL_BYTES_MAX: usize = 1 << 20;
const DETAIL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// An error response.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Problem {
    /// The name of the HTTP status.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    pub code: ErrorCode,
    /// What failed, and what to do. The text may change between releases.
    pub detail: String,
}

/// Gives an error a more specific code than its status has.
pub fn mark(code: ErrorCode, mut reply: Reply) -> Reply {
    let name = HeaderValue::from_str(&code.name()).expect("a code is visible ASCII");
    reply.headers_mut().insert(ErrorCode::HEADER, name);
    reply
}

/// Returns whether a request asks for errors as JSON. A wildcard does not.
pub(crate) fn is_wanted(request: &HeaderMap) -> bool {
    let values = request.get_all(ACCEPT).iter();
    let values = values.filter_map(|value| value.to_str().ok());
    let mut ranges = values.flat_map(|value| value.split(','));
    ranges.any(|range| !range.contains("/*") && accept::range_allows(range, MEDIA_TYPE))
}

/// Converts an error that is plain text or empty. Other responses are unchanged, including the
/// errors that the leader has converted before a gateway receives them.
pub(crate) async fn convert(response: Response<AnyBody>) -> Response<AnyBody> {
    let (status, headers) = (response.status(), response.headers());
    let is_text = accept::content_type(headers).is_none_or(|it| it.starts_with("text/plain"));
    if status.as_u16() < 400 || !is_text || headers.contains_key(CONTENT_ENCODING) {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let title = status.canonical_reason().unwrap_or("Error").to_owned();
    let detail = tokio::time::timeout(DETAIL_TIMEOUT, text_of(body)).await;
    let detail = detail.unwrap_or_default();
    let code = parts.headers.get(ErrorCode::HEADER);
    let code = code.and_then(|name| ErrorCode::named(name.to_str().ok()?));
    let problem = Problem {
        status: status.as_u16(),
        code: code.unwrap_or(ErrorCode::of_status(status.as_u16())),
        detail: if detail.is_empty() {
            title.clone()
        } else {
            detail
        },
        title,
    };
    let json = serde_json::to_vec(&problem).expect("a problem is plain data");
    parts.headers.remove(CONTENT_LENGTH);
    parts
        .headers
        .insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    Response::from_parts(parts, any_body(reply::full(json)))
}

/// Reads as much of an error's text as arrives. The status is an error in any case.
async fn text_of(mut body: AnyBody) -> String {
    let mut text = Vec::new();
    while text.len() < DETAIL_BYTES_MAX {
        let Some(frame) = body.frame().await.and_then(Result::ok) else {
            break;
        };
        text.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
    String::from_utf8_lossy(&text).trim().to_owned()
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;

    #[test]
    fn only_the_exact_media_type_asks_for_problems() {
        for (accept, expected) in [
            ("application/problem+json", true),
            ("application/json, Application/Problem+JSON;q=0.5", true),
            ("application/problem+json;q=0", false),
            ("application/json", false),
            ("application/*, */*", false),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
            assert_eq!(is_wanted(&headers), expected, "{accept}");
        }
        assert!(!is_wanted(&HeaderMap::new()));
    }

    #[tokio::test]
    async fn header_and_json_have_the_same_code() {
        let marked = mark(
            ErrorCode::NoLeader,
            reply::empty(StatusCode::SERVICE_UNAVAILABLE),
        );
        let converted = convert(marked.map(any_body)).await;
        assert_eq!(converted.headers()["caprock-error-code"], "no_leader");
        assert!(
            text_of(converted.into_body())
                .await
                .contains(r#""code":"no_leader""#)
        );
    }

    #[tokio::test]
    async fn error_is_converted_once_and_keeps_its_headers() {
        let marked = mark(ErrorCode::QueueFull, reply::too_many("wait\n"));
        let twice = convert(convert(marked.map(any_body)).await).await;
        assert_eq!(twice.headers()["retry-after"], "1");
        assert_eq!(
            twice.into_body().collect().await.unwrap().to_bytes(),
            r#"{"title":"Too Many Requests","status":429,"code":"queue_full","detail":"wait"}"#
        );
        let success = convert(reply::text(StatusCode::OK, "fine").map(any_body)).await;
        assert_eq!(success.headers()[CONTENT_TYPE], reply::TEXT);
    }
}
