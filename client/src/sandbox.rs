//! Reads files of a task's sandbox through its agent.

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, RANGE};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use hyper::body::Incoming;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use crate::ClientError;
use crate::http::{Http, body_of, expect_status, in_time, next_piece};

/// The maximum size of one read.
const PIECE_MAX_BYTES: usize = 256 * 1024;

/// The timeout for an agent to send a piece.
const DEADLINE: Duration = Duration::from_secs(30);

/// A piece of a file, as text.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Piece {
    /// Where the piece begins, in bytes.
    pub offset: u64,
    /// The text, which has the same length in bytes as in the file. It is empty at the end of the
    /// file.
    pub data: String,
}

/// Returns the virtual path of a file in the latest run of an executor.
pub fn path_of(framework_id: &str, executor_id: &str, file: &str) -> String {
    format!("/frameworks/{framework_id}/executors/{executor_id}/runs/latest/{file}")
}

/// Reads a text file from `offset` on the agent at `host:port`. Invalid UTF-8 is replaced with
/// question marks; [`read_bytes`] returns the raw bytes.
///
/// # Errors
/// Fails if the agent does not respond or the file does not exist.
pub async fn read(http: &Http, agent: &str, path: &str, offset: u64) -> Result<Piece, ClientError> {
    let query = format!(
        "/files/read?path={}&offset={offset}",
        utf8_percent_encode(path, PATH)
    );
    in_time(agent, DEADLINE, async {
        let (address, response) = http.get(agent, &query).await?;
        let response = expect_status(&address, response, &[StatusCode::OK]).await?;
        let body = body_of(&address, response).await?;
        serde_json::from_slice(&body).map_err(|e| ClientError::BadAnswer {
            address,
            reason: e.to_string(),
        })
    })
    .await
}

/// Reads the next bytes of a file from `offset` on the agent at `host:port`. Returns no data at the
/// end.
///
/// # Errors
/// Fails if the agent does not respond or the file does not exist.
pub async fn read_bytes(
    http: &Http,
    agent: &str,
    path: &str,
    offset: u64,
) -> Result<Bytes, ClientError> {
    let query = format!("/files/download?path={}", utf8_percent_encode(path, PATH));
    Ok(read_range(http, agent, &query, offset).await?.data)
}

/// Bytes of a log, with their position in everything that the task has written to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogChunk {
    /// The position of the data. It is later than requested if rotation has deleted those bytes.
    /// Without data, it is the end of the log.
    pub offset: u64,
    pub data: Bytes,
}

/// Reads the next bytes of `stdout` or `stderr` from `offset` on, across log rotations.
///
/// # Errors
/// Fails if the agent does not respond or the file does not exist.
pub async fn read_log(
    http: &Http,
    agent: &str,
    path: &str,
    offset: u64,
) -> Result<LogChunk, ClientError> {
    let path = utf8_percent_encode(path, PATH);
    let query = format!("/files/download?path={path}&rotated=true");
    read_range(http, agent, &query, offset).await
}

async fn read_range(
    http: &Http,
    agent: &str,
    query: &str,
    offset: u64,
) -> Result<LogChunk, ClientError> {
    let last = offset.saturating_add(PIECE_MAX_BYTES as u64 - 1);
    let range = HeaderValue::from_str(&format!("bytes={offset}-{last}"));
    let range = range.expect("numbers are visible ASCII");
    let headers = HeaderMap::from_iter([(RANGE, range)]);
    in_time(agent, DEADLINE, async {
        let sent = http.send(Method::GET, agent, query, headers, Bytes::new());
        let (address, response) = sent.await?;
        let expected = [
            StatusCode::PARTIAL_CONTENT,
            StatusCode::RANGE_NOT_SATISFIABLE,
            StatusCode::OK,
        ];
        let response = expect_status(&address, response, &expected).await?;
        // Extract the first number from `bytes FIRST-LAST/SIZE`, `bytes */SIZE` or a plain length.
        let number_in = |name| {
            let text = response.headers().get(name)?.to_str().ok()?;
            text.split([' ', '-', '/'])
                .find_map(|word| word.parse::<u64>().ok())
        };
        let (position, length) = (number_in(CONTENT_RANGE), number_in(CONTENT_LENGTH));
        let (start, data) = match response.status() {
            StatusCode::RANGE_NOT_SATISFIABLE => (position, Bytes::new()),
            // An agent that does not support ranges sends the whole file.
            StatusCode::OK if length.is_some_and(|length| length <= offset) => {
                (length, Bytes::new())
            }
            StatusCode::OK => (None, piece_of(&address, response, offset).await?),
            _ => (position, piece_of(&address, response, 0).await?),
        };
        let offset = start.unwrap_or(offset);
        Ok(LogChunk { offset, data })
    })
    .await
}

/// Skips the unwanted bytes of a body, and returns the next piece.
async fn piece_of(
    address: &str,
    response: Response<Incoming>,
    mut unwanted: u64,
) -> Result<Bytes, ClientError> {
    let mut body = response.into_body();
    let mut piece = BytesMut::new();
    while piece.len() < PIECE_MAX_BYTES
        && let Some(mut data) = next_piece(address, &mut body).await?
    {
        let skipped = usize::try_from(unwanted).map_or(data.len(), |rest| rest.min(data.len()));
        data.advance(skipped);
        unwanted -= skipped as u64;
        piece.extend_from_slice(&data);
    }
    piece.truncate(PIECE_MAX_BYTES);
    Ok(piece.freeze())
}

/// The characters of a path that must be escaped in a query string.
pub(crate) const PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn path_is_escaped_for_a_query_string() {
        let encoded = utf8_percent_encode("/a b&c/é", PATH).to_string();
        assert_eq!(encoded, "/a%20b%26c/%C3%A9");
    }

    #[test]
    fn path_refers_to_the_latest_run() {
        assert_eq!(
            path_of("f", "e", "stdout"),
            "/frameworks/f/executors/e/runs/latest/stdout"
        );
    }

    /// Starts a fake agent that sends one response.
    async fn agent(head: &str, body: &[u8]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let head = format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n", body.len());
        let answer = [head.as_bytes(), body].concat();
        tokio::spawn(async move {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(client.read_u8().await.unwrap());
            }
            client.write_all(&answer).await.unwrap();
        });
        address
    }

    #[tokio::test]
    async fn bytes_are_unchanged_with_and_without_range_support() {
        let file = b"gr\xfcn\n".repeat(PIECE_MAX_BYTES);
        let (offset, end) = (3, 3 + PIECE_MAX_BYTES);
        let part = &file[offset..end];
        let range = format!("Content-Range: bytes {offset}-{}/{}", end - 1, file.len());
        let agents = [
            agent(&format!("206 Partial Content\r\n{range}"), part).await,
            // This agent does not support ranges.
            agent("200 OK", &file).await,
        ];
        for agent in agents {
            let read = read_bytes(&Http::default(), &agent, "/f", offset as u64).await;
            assert!(read.unwrap() == part);
        }
        let agent = agent("416 Range Not Satisfiable", b"").await;
        let read = read_bytes(&Http::default(), &agent, "/f", file.len() as u64).await;
        assert!(read.unwrap().is_empty(), "the end of the file");
    }
}
