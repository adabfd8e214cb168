//! The requests whose bodies are not text. Masters and gateways must pass them on unchanged.

use bytes::Bytes;
use caprock_http::limits::Limits;
use caprock_http::{Reply, body};
use caprock_model::tree::MAX_CHUNK_BYTES;
use http::Method;
use http::request::Parts;

use crate::route;

/// The route of a plain tar. Its body can be larger than the memory, so it is never read at once.
pub const ARCHIVE: &str = "/trees";
pub const CHUNK: &str = "/chunks/{digest}";

/// Returns whether a request uploads a plain tar.
pub fn is_archive(parts: &Parts) -> bool {
    parts.method == Method::POST && route::normalize(parts.uri.path()).is_ok_and(|it| it == ARCHIVE)
}

fn is_chunk(parts: &Parts) -> bool {
    let is_below = |path: String| path.starts_with("/chunks/");
    parts.method == Method::PUT && route::normalize(parts.uri.path()).is_ok_and(is_below)
}

/// Reads the body of any other request. That of a chunk has its own limit, and is not converted
/// even if it starts like a text.
///
/// # Errors
/// Returns the error response.
pub async fn read_body<B>(parts: &Parts, body: B, limits: &Limits) -> Result<Bytes, Box<Reply>>
where
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    if is_chunk(parts) {
        return Box::pin(body::read_binary(body, MAX_CHUNK_BYTES, limits)).await;
    }
    body::read(&parts.headers, body, limits).await
}
