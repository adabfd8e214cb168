//! A minimal HTTP/1.1 client, for tests that check the wire format.

use std::fmt::Debug;

use anyhow::{Context, Result, anyhow, bail, ensure};
use caprock_tls::Connector;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

/// The answer to one request.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    /// The header names and values, exactly as they were received.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Answer {
    /// Returns the value of a header. The name is case-insensitive.
    pub fn header(&self, name: &str) -> Option<&str> {
        let is_it = |(key, _): &&(String, String)| key.eq_ignore_ascii_case(name);
        let found = self.headers.iter().find(is_it);
        found.map(|(_, value)| value.as_str())
    }

    /// Returns the body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

trait Transport: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl Transport for TcpStream {}
impl Transport for caprock_tls::Stream {}

/// A connection that reads only on request. Its methods fail if it breaks or the response is not
/// HTTP, and have no timeout.
#[derive(Debug)]
pub struct Connection {
    stream: Box<dyn Transport>,
    buffer: Vec<u8>,
}

impl Connection {
    /// Connects, and sends a request such as `GET /health`.
    pub async fn open(
        address: &str,
        request: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut connection = Self::on(stream);
        connection.write(address, request, headers, body).await?;
        Ok(connection)
    }

    /// Connects with TLS if the connector asks for it, and sends nothing yet.
    pub async fn connect(connector: Connector, address: &str) -> Result<Self> {
        let stream = Box::pin(connector.connect(format!("http://{address}").parse()?));
        Ok(Self::on(stream.await.map_err(|error| anyhow!(error))?))
    }

    fn on(stream: impl Transport + 'static) -> Self {
        Self {
            stream: Box::new(stream),
            buffer: Vec::new(),
        }
    }

    /// Sends a request.
    pub async fn write(
        &mut self,
        address: &str,
        request: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<()> {
        let mut head = format!("{request} HTTP/1.1\r\nHost: {address}\r\n");
        for (name, value) in headers {
            head += &format!("{name}: {value}\r\n");
        }
        head += &format!("Content-Length: {}\r\n\r\n", body.len());
        self.stream.write_all(head.as_bytes()).await?;
        self.stream.write_all(body).await?;
        Ok(self.stream.flush().await?)
    }

    async fn fill(&mut self) -> Result<()> {
        self.buffer.reserve(4_096);
        let read = self.stream.read_buf(&mut self.buffer).await?;
        ensure!(read > 0, "the connection was closed");
        Ok(())
    }

    async fn fill_to(&mut self, length: usize) -> Result<()> {
        while self.buffer.len() < length {
            self.fill().await?;
        }
        Ok(())
    }

    /// Returns the next line without consuming it.
    async fn peek_line(&mut self) -> Result<String> {
        loop {
            if let Some(end) = self.buffer.windows(2).position(|pair| pair == b"\r\n") {
                return Ok(String::from_utf8(self.buffer[..end].to_vec())?);
            }
            self.fill().await?;
        }
    }

    async fn line(&mut self) -> Result<String> {
        let line = self.peek_line().await?;
        self.buffer.drain(..line.len() + 2);
        Ok(line)
    }

    /// Reads this many bytes.
    pub async fn exactly(&mut self, length: usize) -> Result<Vec<u8>> {
        self.fill_to(length).await?;
        Ok(self.buffer.drain(..length).collect())
    }

    /// Reads the status and the headers of a response, and leaves its body empty.
    pub async fn head(&mut self) -> Result<Answer> {
        let first = self.line().await?;
        let status = first.split(' ').nth(1).context("no status")?.parse()?;
        let mut headers = Vec::new();
        while let Some((name, value)) = self.line().await?.split_once(": ") {
            headers.push((name.to_owned(), value.to_owned()));
        }
        Ok(Answer {
            status,
            headers,
            body: Vec::new(),
        })
    }

    /// Reads the head of the response to SUBSCRIBE. Any status but 200 is an error.
    pub async fn stream_head(&mut self) -> Result<Answer> {
        let mut head = self.head().await?;
        if head.status != 200 {
            if let Some(length) = head.header("content-length") {
                head.body = self.exactly(length.parse()?).await?;
            }
            bail!("SUBSCRIBE is answered {}: {}", head.status, head.text());
        }
        Ok(head)
    }

    /// Reads one chunk, or returns `None` at the end of the body. It consumes nothing until the
    /// whole chunk has arrived, so it may be cancelled and repeated.
    pub async fn chunk(&mut self) -> Result<Option<Vec<u8>>> {
        let line = self.peek_line().await?;
        let length = usize::from_str_radix(line.trim(), 16)?;
        let start = line.len() + 2;
        let end = start + length;
        self.fill_to(end + 2).await?;
        let chunk = self.buffer[start..end].to_vec();
        self.buffer.drain(..end + 2);
        Ok((length > 0).then_some(chunk))
    }

    /// Reads one record of RecordIO like [`Self::chunk`]. Some clients rely on each record being
    /// one chunk, so anything else is an error.
    pub async fn record(&mut self) -> Result<Option<Vec<u8>>> {
        let Some(chunk) = self.chunk().await? else {
            return Ok(None);
        };
        let end = chunk.iter().position(|byte| *byte == b'\n');
        let (length, record) = chunk.split_at(end.context("no RecordIO")? + 1);
        let length: usize = std::str::from_utf8(length)?.trim().parse()?;
        ensure!(length == record.len(), "a record is no chunk");
        Ok(Some(record.to_vec()))
    }

    /// Reads one record like [`Self::record`], and parses it as JSON.
    pub async fn json_record(&mut self) -> Result<Option<Value>> {
        let record = self.record().await?;
        Ok(record.map(|it| serde_json::from_slice(&it)).transpose()?)
    }

    /// Reads the rest of a chunked body.
    pub async fn chunks(&mut self) -> Result<Vec<u8>> {
        let mut body = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::DuplexStream;
    use tokio::time::timeout;

    use super::*;

    impl Transport for DuplexStream {}

    fn pair() -> (Connection, DuplexStream) {
        let (client, server) = tokio::io::duplex(1_024);
        (Connection::on(client), server)
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_read_loses_no_part_of_a_record() {
        let (mut connection, mut server) = pair();
        for byte in b"7\r\n5\nhello\r" {
            server.write_all(&[*byte]).await.unwrap();
            let read = timeout(Duration::from_secs(1), connection.record());
            assert!(read.await.is_err());
        }
        server.write_all(b"\n0\r\n\r\n").await.unwrap();
        assert_eq!(connection.record().await.unwrap().unwrap(), b"hello");
        assert_eq!(connection.record().await.unwrap(), None);
    }

    #[tokio::test]
    async fn chunk_must_be_exactly_one_record() {
        for chunk in ["2\nhi2\nhi", "5\nhi", "x\ny", "hi"] {
            let (mut connection, mut server) = pair();
            let bytes = format!("{:x}\r\n{chunk}\r\n", chunk.len());
            server.write_all(bytes.as_bytes()).await.unwrap();
            assert!(connection.record().await.is_err(), "{chunk:?}");
        }
    }
}
