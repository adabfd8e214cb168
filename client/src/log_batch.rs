//! Reads many logs of one agent with few requests, through `/files/logs`.

use std::collections::VecDeque;
use std::fmt::Write;

use bytes::{Buf, Bytes};
use percent_encoding::utf8_percent_encode;

use crate::sandbox::{LogChunk, PATH};
use crate::{Agent, ClientError};

/// Proxies commonly refuse a request line of more than 8 KB.
const TARGET_BYTES_MAX: usize = 7000;

/// The next bytes of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogPart {
    pub chunk: LogChunk,
    /// Whether another read may return more bytes immediately.
    pub has_more: bool,
}

/// Reads logs in a known order, and fetches the later ones together with the first.
#[derive(Debug)]
pub struct LogReader {
    pub agent: Agent,
    /// The start of all paths, which each request has only once.
    prefix: String,
    /// The logs of the last request. One without a part needs requests of its own.
    ahead: VecDeque<(String, Option<LogPart>)>,
}

impl LogReader {
    /// Creates a reader of the sandboxes of a framework.
    pub fn new(agent: Agent, framework_id: &str) -> Self {
        Self {
            agent,
            prefix: format!("/frameworks/{framework_id}/executors/"),
            ahead: VecDeque::new(),
        }
    }

    /// Forgets what was fetched in advance, so that the next read is current.
    pub fn forget(&mut self) {
        self.ahead.clear();
    }

    /// Returns the part of this log that was fetched in advance, if there is one.
    pub fn take(&mut self, path: &str) -> Option<LogPart> {
        while self.ahead.pop_front_if(|it| it.0 != path).is_some() {}
        self.ahead.pop_front_if(|it| it.1.is_some())?.1
    }

    /// Reads a log from `offset`. `later` has the paths and offsets that the caller will read next,
    /// and `length` limits the bytes of all of them.
    ///
    /// # Errors
    /// Fails like [`Agent::read`], and only because of the log at `path`.
    pub async fn read<'a>(
        &mut self,
        (path, offset): (&'a str, u64),
        later: impl Iterator<Item = (&'a str, u64)>,
        length: usize,
    ) -> Result<LogPart, ClientError> {
        if let Some(part) = self.take(path) {
            return Ok(part);
        }
        if self.ahead.is_empty() {
            let logs = std::iter::once((path, offset)).chain(later);
            let (target, paths) = target(&self.prefix, logs, length);
            let parts = match self.agent.get_bytes(&target).await {
                Ok(body) => decode(body),
                Err(error) if error.is_agent_unavailable() => return Err(error),
                // Mesos lacks the route, and a refusal may concern one log only.
                Err(_) => None,
            };
            let parts = parts.unwrap_or_else(|| vec![None; paths.len()]);
            self.ahead = paths.into_iter().zip(parts).collect();
        }
        if let Some(part) = self.take(path) {
            return Ok(part);
        }
        let chunk = self.agent.read(path, offset).await?;
        let has_more = !chunk.data.is_empty();
        Ok(LogPart { chunk, has_more })
    }
}

/// Builds a request for as many logs as fit into it, and returns it with their paths.
fn target<'a>(
    prefix: &str,
    logs: impl Iterator<Item = (&'a str, u64)>,
    length: usize,
) -> (String, Vec<String>) {
    let encoded = utf8_percent_encode(prefix, PATH);
    let mut target = format!("/files/logs?length={length}&prefix={encoded}");
    let mut paths = Vec::new();
    for (path, offset) in logs {
        let rest = path.strip_prefix(prefix);
        let Some(rest) = rest.filter(|_| target.len() < TARGET_BYTES_MAX) else {
            break;
        };
        let rest = utf8_percent_encode(rest, PATH);
        write!(target, "&log={offset}:{rest}").expect("a string accepts any text");
        paths.push(path.to_owned());
    }
    (target, paths)
}

/// Splits a response into its logs. Returns `None` if it is malformed.
fn decode(mut body: Bytes) -> Option<Vec<Option<LogPart>>> {
    let mut parts = Vec::new();
    while !body.is_empty() {
        let head = body.split_to(body.iter().position(|byte| *byte == b'\n')?);
        body.advance(1);
        if head == "skipped" {
            parts.push(None);
            continue;
        }
        let mut words = str::from_utf8(&head).ok()?.split(' ');
        let offset = words.next()?.parse().ok()?;
        let length: usize = words.next()?.parse().ok()?;
        let has_more = words.next()? == "more";
        let data = (length <= body.len()).then(|| body.split_to(length))?;
        let chunk = LogChunk { offset, data };
        parts.push(Some(LogPart { chunk, has_more }));
    }
    Some(parts)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::http::Http;
    use crate::sandbox::path_of;

    /// Reads the first part of 500 logs through a fake master, which answers a batch of N logs with
    /// `batch(N)`. Returns the parts, and the numbers of batches and of downloads.
    async fn read_all(batch: fn(usize) -> (u16, String)) -> (Vec<Bytes>, [usize; 2]) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let masters = listener.local_addr().unwrap().to_string().parse().unwrap();
        let counts = Arc::new(Mutex::new([0; 2]));
        let counted = Arc::clone(&counts);
        tokio::spawn(async move {
            loop {
                let mut client = BufReader::new(listener.accept().await.unwrap().0);
                let mut head = String::new();
                while client.read_line(&mut head).await.unwrap() > 2 {}
                let (status, body) = if head.contains("/files/logs") {
                    counted.lock()[0] += 1;
                    batch(head.matches("&log=").count())
                } else {
                    counted.lock()[1] += usize::from(head.contains("/files/download"));
                    (200, "alone".to_owned())
                };
                let headers = format!("Connection: close\r\nContent-Length: {}", body.len());
                let response = format!("HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}");
                client.write_all(response.as_bytes()).await.unwrap();
            }
        });
        let mut reader = LogReader::new(Agent::new(Http::default(), masters, "A", None), "F");
        let path = |number| path_of("F", &format!("t.1.{number}.1"), "stdout");
        let paths: Vec<String> = (0..500).map(path).collect();
        let (mut logs, mut parts) = (paths.iter().map(|path| (path.as_str(), 0)), Vec::new());
        while let Some(log) = logs.next() {
            let part = reader.read(log, logs.clone(), 1 << 20).await.unwrap();
            parts.push(part.chunk.data);
        }
        let counts = *counts.lock();
        (parts, counts)
    }

    #[tokio::test]
    async fn logs_share_requests_and_skipped_ones_are_downloaded() {
        let batch = |logs: usize| (200, "0 2 end\na\n".repeat(logs - 1) + "skipped\n");
        let (parts, counts) = read_all(batch).await;
        assert_eq!(counts, [3, 3]);
        assert_eq!(parts.iter().filter(|part| **part == "a\n").count(), 497);
        assert_eq!(parts[499], "alone");
    }

    #[tokio::test]
    async fn logs_are_downloaded_one_by_one_where_the_route_is_missing() {
        let (parts, counts) = read_all(|_| (404, String::new())).await;
        assert_eq!(counts, [3, 500]);
        assert!(parts.iter().all(|part| *part == "alone"));
    }

    #[test]
    fn truncated_response_is_malformed() {
        assert_eq!(decode(Bytes::from("0 5 end\nabc")), None);
    }
}
