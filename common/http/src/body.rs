//! Reads a complete request body, with a size limit and gzip decompression. Mesos does the same
//! before a handler sees the request (Mesos: 3rdparty/libprocess/src/decoder.hpp).

use std::io::Read;
use std::time::Duration;

use bytes::Bytes;
use caprock_process::threads;
use caprock_proto::footprint;
use encoding_rs::{Encoding, UTF_8};
use http::header::CONTENT_ENCODING;
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;

use crate::limits::{Limits, Memory};
use crate::{Reply, accept, reply};

/// How long a client may pause in the middle of a body.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The part of a body that has arrived. Its memory stays reserved until it is dropped.
struct Buffer {
    bytes: Vec<u8>,
    limit: usize,
    memory: Memory,
}

impl Buffer {
    fn new(limits: &Limits) -> Self {
        Self {
            bytes: Vec::new(),
            limit: limits.max_request_body,
            memory: limits.memory(),
        }
    }

    /// Grows the buffer. The old allocation still counts, because the allocator does not release it
    /// immediately.
    fn reserve(&mut self, more: u64) -> Result<(), Box<Reply>> {
        let (length, capacity) = (self.bytes.len(), self.bytes.capacity());
        let needed = length.saturating_add(usize::try_from(more).unwrap_or(usize::MAX));
        if needed <= capacity {
            return Ok(());
        }
        if needed <= self.limit {
            let larger = (2 * capacity).clamp(needed, self.limit);
            self.memory.grow(larger)?;
            self.bytes.reserve_exact(larger - length);
            return Ok(());
        }
        let text = format!(
            "Request body is larger than {} bytes (--max-request-body)",
            self.limit
        );
        Err(Box::new(reply::text(StatusCode::PAYLOAD_TOO_LARGE, text)))
    }

    fn push(&mut self, data: &[u8]) -> Result<(), Box<Reply>> {
        self.reserve(data.len() as u64)?;
        self.bytes.extend_from_slice(data);
        Ok(())
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Reads the body; both its wire form and its decompressed form are bounded.
///
/// # Errors
/// Returns the error response.
pub async fn read<B>(headers: &HeaderMap, body: B, limits: &Limits) -> Result<Bytes, Box<Reply>>
where
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let mut buffer = collect(body, limits, IDLE_TIMEOUT).await?;
    if is_gzip(headers) {
        // A small compressed body can expand a lot.
        let is_large = threads::is_large(buffer.bytes.len().saturating_mul(100));
        buffer = threads::compute(is_large, || gunzip(&buffer.bytes, limits))?;
    }
    buffer.bytes = without_mark(buffer.bytes.into()).into();
    // Endpoints that are older than the v1 API read JSON whatever the content type says.
    let start = buffer.bytes.trim_ascii_start().first();
    if matches!(start, Some(b'{' | b'[')) {
        let is_large = threads::is_large(buffer.bytes.len());
        let tree = threads::compute(is_large, || footprint::of_json(&buffer.bytes));
        // The flag still accepts a depth of 128, but serde_json parses at most 127 levels.
        let deepest = usize::from(limits.max_json_depth).min(127);
        if tree.depth > deepest && accept::content_type(headers) != Some(accept::PROTOBUF) {
            let text =
                format!("Failed to parse body into JSON: deeper than {deepest} (--max-json-depth)");
            return Err(Box::new(reply::bad_request(text)));
        }
        buffer.memory.grow(tree.bytes)?;
    }
    Ok(Bytes::from_owner(buffer))
}

/// Reads a body of up to `limit` bytes that is not text, and so may start with any bytes.
///
/// # Errors
/// Returns the error response.
pub async fn read_binary<B>(body: B, limit: usize, limits: &Limits) -> Result<Bytes, Box<Reply>>
where
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let mut limits = limits.clone();
    limits.max_request_body = limit;
    let buffer = collect(body, &limits, IDLE_TIMEOUT)
        .await
        .map_err(|refused| {
            if refused.status() != StatusCode::PAYLOAD_TOO_LARGE {
                return refused;
            }
            let text =
                format!("Request body is larger than {limit} bytes, or --max-request-memory");
            Box::new(reply::text(StatusCode::PAYLOAD_TOO_LARGE, text))
        })?;
    Ok(Bytes::from_owner(buffer))
}

/// Converts JSON with a byte-order mark to UTF-8 without one. No protobuf message starts like such
/// a mark.
fn without_mark(bytes: Bytes) -> Bytes {
    match Encoding::for_bom(&bytes) {
        None => bytes,
        Some((encoding, length)) if encoding == UTF_8 => bytes.slice(length..),
        Some((encoding, length)) => {
            let (text, _) = encoding.decode_without_bom_handling(&bytes[length..]);
            text.into_owned().into()
        }
    }
}

async fn collect<B>(body: B, limits: &Limits, idle_timeout: Duration) -> Result<Buffer, Box<Reply>>
where
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let failed = |status, why: &str| {
        Box::new(reply::text(
            status,
            format!("Failed to read request body: {why}"),
        ))
    };
    let mut buffer = Buffer::new(limits);
    let declared = body.size_hint().lower();
    let mut body = std::pin::pin!(body);
    loop {
        // A client can declare a large length without sending anything, so memory for that length
        // is reserved only after a part of the body has arrived.
        let received = buffer.bytes.len() as u64;
        if received >= declared / 64 || declared > buffer.limit as u64 {
            buffer.reserve(declared.saturating_sub(received))?;
        }
        match caprock_process::pauses::timeout(idle_timeout, body.frame()).await {
            Ok(Some(Ok(frame))) => buffer.push(&frame.into_data().unwrap_or_default())?,
            Ok(Some(Err(error))) => {
                return Err(failed(StatusCode::BAD_REQUEST, &error.into().to_string()));
            }
            Ok(None) => return Ok(buffer),
            Err(_) => return Err(failed(StatusCode::REQUEST_TIMEOUT, "timed out")),
        }
    }
}

fn is_gzip(headers: &HeaderMap) -> bool {
    headers
        .get(CONTENT_ENCODING)
        .is_some_and(|value| value.as_bytes() == b"gzip")
}

fn gunzip(bytes: &[u8], limits: &Limits) -> Result<Buffer, Box<Reply>> {
    let mut plain = Buffer::new(limits);
    let mut decoder = flate2::read::GzDecoder::new(bytes);
    let mut piece = [0; 16 * 1024];
    loop {
        match decoder.read(&mut piece) {
            Ok(0) => return Ok(plain),
            Ok(length) => plain.push(&piece[..length])?,
            Err(error) => {
                let text = format!("Failed to decompress request body: {error}");
                return Err(Box::new(reply::bad_request(text)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::task::Poll;

    use http_body_util::Full;

    use super::*;

    fn gzipped(data: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(data).unwrap();
        encoder.finish().unwrap()
    }

    /// Returns the body, or the status of the error response.
    async fn read_with(headers: &HeaderMap, body: &[u8], limit: usize) -> Result<Bytes, u16> {
        let body = Full::new(Bytes::copy_from_slice(body));
        let mut limits = Limits::default();
        limits.max_request_body = limit;
        let read = read(headers, body, &limits).await;
        read.map_err(|refused| refused.status().as_u16())
    }

    #[tokio::test]
    async fn plain_and_gzipped_bodies_are_read() {
        let mut headers = HeaderMap::new();
        assert_eq!(read_with(&headers, b"abc", 3).await.unwrap(), "abc");
        headers.insert(CONTENT_ENCODING, "gzip".parse().unwrap());
        assert_eq!(
            read_with(&headers, &gzipped(b"hello"), 1000).await.unwrap(),
            "hello"
        );
        assert_eq!(read_with(&headers, b"hello", 1000).await, Err(400));
    }

    #[tokio::test]
    async fn byte_order_mark_is_removed() {
        let headers = HeaderMap::new();
        let utf16 = "\u{feff}{}".encode_utf16().flat_map(u16::to_le_bytes);
        let utf16: Vec<u8> = utf16.collect();
        for saved in [&b"{}"[..], b"\xef\xbb\xbf{}", &utf16] {
            assert_eq!(read_with(&headers, saved, 99).await.unwrap(), "{}");
        }
    }

    #[tokio::test]
    async fn decompression_stops_at_the_limit() {
        let mut headers = HeaderMap::new();
        assert_eq!(read_with(&headers, &[0; 10_001], 10_000).await, Err(413));
        headers.insert(CONTENT_ENCODING, "gzip".parse().unwrap());
        let bomb = gzipped(&vec![0; 5_000_000]);
        assert!(bomb.len() < 10_000);
        assert_eq!(read_with(&headers, &bomb, 10_000).await, Err(413));
    }

    /// Declares a length, and sends nothing.
    struct Silent(u64);

    impl http_body::Body for Silent {
        type Data = Bytes;
        type Error = std::convert::Infallible;

        fn poll_frame(
            self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
        ) -> Poll<Option<Result<http_body::Frame<Bytes>, Self::Error>>> {
            Poll::Pending
        }

        fn size_hint(&self) -> http_body::SizeHint {
            http_body::SizeHint::with_exact(self.0)
        }
    }

    #[tokio::test]
    async fn declared_length_alone_reserves_no_memory() {
        let mut limits = Limits::default();
        limits.max_request_memory = 1 << 20;
        tokio::select! {
            biased;
            _ = collect(Silent(900_000), &limits, IDLE_TIMEOUT) => panic!("it has more time"),
            read = collect(Full::from(vec![0; 900_000]), &limits, IDLE_TIMEOUT) => {
                assert_eq!(read.ok().map(|buffer| buffer.bytes.len()), Some(900_000));
            }
        }
    }

    #[tokio::test]
    async fn stalled_body_times_out() {
        let (sender, unfinished) = crate::stream::open("text/plain", 1);
        sender.send(Bytes::from_static(b"{")).await.unwrap();
        let limits = Limits::default();
        let read = collect(unfinished.into_body(), &limits, Duration::from_millis(20));
        assert_eq!(
            read.await.err().unwrap().status(),
            StatusCode::REQUEST_TIMEOUT
        );
        drop(sender);
    }
}
