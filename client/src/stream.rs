//! An open event stream: RecordIO over a chunked HTTP response.

use std::marker::PhantomData;
use std::time::Duration;

use caprock_proto::recordio::Decoder;
use hyper::body::Incoming;
use prost::Message;
use tokio::time::Instant;

use crate::ClientError;
use crate::http::{next_piece, silent};

/// The maximum size of a record. A larger one means that the stream is not RecordIO.
const MAX_RECORD_BYTES: usize = 64 * 1024 * 1024;

/// Masters send a heartbeat every 15 s. After four missed heartbeats the connection counts as dead,
/// because a machine that loses power closes no connections.
pub(crate) const MASTER_SILENCE_MAX: Duration = Duration::from_secs(60);

/// Events of type `E`, in order, until the server ends the stream.
#[derive(Debug)]
pub struct EventStream<E> {
    address: String,
    body: Incoming,
    decoder: Decoder,
    heard_at: Instant,
    silence_max: Duration,
    events: PhantomData<fn() -> E>,
}

impl<E: Message + Default> EventStream<E> {
    /// Creates a stream that fails if it is idle for longer than `silence_max`.
    pub(crate) fn new(address: String, body: Incoming, silence_max: Duration) -> Self {
        let decoder = Decoder::new(MAX_RECORD_BYTES);
        EventStream {
            address,
            body,
            decoder,
            heard_at: Instant::now(),
            silence_max,
            events: PhantomData,
        }
    }

    /// Returns the address of the server.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the next event, or `None` when the server has ended the stream.
    ///
    /// # Errors
    /// Fails if the connection breaks or times out, or if the data is not RecordIO with such
    /// events.
    pub async fn next(&mut self) -> Result<Option<E>, ClientError> {
        loop {
            if let Some(record) = self.decoder.next().map_err(|e| self.bad(&e.to_string()))? {
                return E::decode(record)
                    .map(Some)
                    .map_err(|e| self.bad(&e.to_string()));
            }
            // Callers may cancel and repeat this call, so measure from the last received data.
            let left = self.silence_max.saturating_sub(self.heard_at.elapsed());
            let piece = next_piece(&self.address, &mut self.body);
            let Ok(piece) = tokio::time::timeout(left, piece).await else {
                return Err(silent(&self.address, self.silence_max));
            };
            let Some(piece) = piece? else {
                return Ok(None);
            };
            self.heard_at = Instant::now();
            self.decoder.feed(&piece);
        }
    }

    fn bad(&self, reason: &str) -> ClientError {
        ClientError::BadAnswer {
            address: self.address.clone(),
            reason: reason.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::mesos::v1::scheduler::Event;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::http::Http;

    #[tokio::test]
    async fn idle_stream_times_out_even_if_polled_repeatedly() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (mut server, _) = listener.accept().await.unwrap();
            assert!(server.read(&mut [0; 1024]).await.unwrap() > 0, "a request");
            let head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
            server.write_all(head).await.unwrap();
            // Send one record that holds a two-byte event.
            server.write_all(b"4\r\n2\n\x08\x03\r\n").await.unwrap();
            // Read until the client disconnects.
            while server.read(&mut [0; 1024]).await.unwrap() > 0 {}
        });
        let (address, response) = Http::default().get(&address, "/").await.unwrap();
        let body = response.into_body();
        let mut stream = EventStream::<Event>::new(address, body, Duration::from_millis(300));
        assert_eq!(stream.next().await.unwrap().unwrap().r#type, Some(3));
        let lost = loop {
            let asked = tokio::time::timeout(Duration::from_millis(50), stream.next());
            if let Ok(event) = asked.await {
                break event.unwrap_err();
            }
        };
        assert!(lost.is_retryable(), "{lost}");
        assert!(lost.to_string().ends_with("no data received for 0.3 s"));
    }
}
