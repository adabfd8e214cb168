//! An open event stream: RecordIO over a chunked HTTP response.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caprock_proto::recordio::Decoder;
use hyper::body::Incoming;
use prost::Message;
use tokio::time::{Instant, timeout};

use crate::ClientError;
use crate::failover::handover::Handover;
use crate::failover::source::Source;
use crate::http::silent;

/// The maximum size of a record. A larger one means that the stream is not RecordIO.
const MAX_RECORD_BYTES: usize = 64 * 1024 * 1024;

/// Masters send a heartbeat every 15 s. After four missed heartbeats the connection counts as dead,
/// because a machine that loses power closes no connections.
pub(crate) const MASTER_SILENCE_MAX: Duration = Duration::from_secs(60);

/// The meaning of the events of a stream that can move.
pub(crate) trait Observer<E>: Debug + Send + Sync {
    /// Adjusts an event for the application, and returns whether it ends the stream.
    fn inspect(&self, event: &mut E) -> bool;
    /// Returns the next event that the application receives before those of a successor.
    fn before_successor(&self) -> Option<E>;
}

/// Events of type `E`, in order, until the server ends the stream.
#[derive(Debug)]
pub struct EventStream<E> {
    source: Source,
    decoder: Decoder,
    heard_at: Instant,
    silence_max: Duration,
    handover: Option<Handover>,
    observer: Option<Arc<dyn Observer<E>>>,
    /// Whether the stream has moved, and nothing of the successor has been read yet.
    has_moved: bool,
    /// How the current response has ended, until it is known whether a successor continues it.
    end: Option<Result<Option<Bytes>, ClientError>>,
}

impl<E: Message + Default> EventStream<E> {
    /// Creates a stream that fails if it is idle for longer than `silence_max`.
    pub(crate) fn new(address: String, body: Incoming, silence_max: Duration) -> Self {
        Self::of(Source::new(address, body), silence_max)
    }

    fn of(source: Source, silence_max: Duration) -> Self {
        let decoder = Decoder::new(MAX_RECORD_BYTES);
        EventStream {
            source,
            decoder,
            heard_at: Instant::now(),
            silence_max,
            handover: None,
            observer: None,
            has_moved: false,
            end: None,
        }
    }

    /// Creates a stream of a master that continues with the successors from `handover`.
    pub(crate) fn movable(
        source: Source,
        handover: Handover,
        observer: Option<Arc<dyn Observer<E>>>,
    ) -> Self {
        Self {
            handover: Some(handover),
            observer,
            ..Self::of(source, MASTER_SILENCE_MAX)
        }
    }

    /// Returns the address of the server.
    pub fn address(&self) -> &str {
        &self.source.address
    }

    /// Returns the next event, or `None` when the server has ended the stream.
    ///
    /// # Errors
    /// Fails if the connection breaks or times out, or if the data is not RecordIO with such
    /// events.
    pub async fn next(&mut self) -> Result<Option<E>, ClientError> {
        loop {
            if self.end.is_none() {
                let record = self.next_record().await;
                if let Ok(Some(record)) = &record
                    && let (event, false) = self.decode(record.clone())?
                {
                    return Ok(Some(event));
                }
                self.end = Some(record);
            }
            // A successor ends the old response, and that may arrive before the successor itself.
            let left = self.silence_left();
            if let Some(handover) = &mut self.handover
                && let Ok(Some(successor)) = timeout(left, handover.outcome()).await
            {
                self.continue_with(successor);
                continue;
            }
            self.handover = None;
            let last = self.end.take().transpose()?.flatten();
            return last.map(|record| Ok(self.decode(record)?.0)).transpose();
        }
    }

    /// Returns an event, and whether it ends the stream.
    fn decode(&self, record: Bytes) -> Result<(E, bool), ClientError> {
        let mut event = E::decode(record).map_err(|e| self.bad(&e.to_string()))?;
        let is_last = self
            .observer
            .as_ref()
            .is_some_and(|it| it.inspect(&mut event));
        Ok((event, is_last))
    }

    async fn next_record(&mut self) -> Result<Option<Bytes>, ClientError> {
        loop {
            let observer = self.observer.as_ref().filter(|_| self.has_moved);
            if let Some(event) = observer.and_then(|it| it.before_successor()) {
                return Ok(Some(event.encode_to_vec().into()));
            }
            self.has_moved = false;
            if let Some(record) = self.decoder.next().map_err(|e| self.bad(&e.to_string()))? {
                return Ok(Some(record));
            }
            let piece = timeout(self.silence_left(), self.source.next());
            let successor = async { self.handover.as_mut()?.successors.recv().await };
            let piece = tokio::select! {
                biased;
                piece = piece => piece.map_err(|_| silent(&self.source.server, self.silence_max))?,
                Some(successor) = successor => {
                    self.continue_with(successor);
                    continue;
                }
            };
            let Some(piece) = piece? else {
                return Ok(None);
            };
            self.heard_at = Instant::now();
            self.decoder.feed(&piece);
        }
    }

    /// Starts the idle time again, for a reader that may have paused the stream itself.
    pub(crate) fn resume(&mut self) {
        self.heard_at = Instant::now();
    }

    /// Returns how much longer the stream may be idle. Callers may cancel and repeat a read, so
    /// this counts from the last received data. It is not a deadline, because an executor's limit
    /// is too large to be added to an instant.
    fn silence_left(&self) -> Duration {
        self.silence_max.saturating_sub(self.heard_at.elapsed())
    }

    fn continue_with(&mut self, source: Source) {
        self.source = source;
        self.decoder = Decoder::new(MAX_RECORD_BYTES);
        self.heard_at = Instant::now();
        self.end = None;
        self.has_moved = true;
    }

    fn bad(&self, reason: &str) -> ClientError {
        ClientError::BadAnswer {
            address: self.source.server.clone(),
            reason: reason.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::mesos::v1::scheduler::Event;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::http::Http;

    /// Opens a stream and reads its only event. Also returns the server's end of the connection.
    async fn after_one_event(silence_max: Duration) -> (EventStream<Event>, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tokio::spawn(async move {
            let (mut server, _) = listener.accept().await.unwrap();
            assert!(server.read(&mut [0; 1024]).await.unwrap() > 0, "a request");
            let head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
            server.write_all(head).await.unwrap();
            // Send one record that holds a two-byte event.
            server.write_all(b"4\r\n2\n\x08\x03\r\n").await.unwrap();
            server
        });
        let (address, response) = Http::default().get(&address, "/").await.unwrap();
        let server = server.await.unwrap();
        let mut stream = EventStream::<Event>::new(address, response.into_body(), silence_max);
        assert_eq!(stream.next().await.unwrap().unwrap().r#type, Some(3));
        (stream, server)
    }

    #[tokio::test]
    async fn stream_without_an_idle_limit_can_end_or_break() {
        let (mut stream, mut server) = after_one_event(Duration::MAX).await;
        server.write_all(b"0\r\n\r\n").await.unwrap();
        assert_eq!(stream.next().await.unwrap(), None);

        let (mut stream, server) = after_one_event(Duration::MAX).await;
        drop(server);
        assert!(stream.next().await.unwrap_err().is_retryable());
    }

    #[tokio::test]
    async fn idle_stream_times_out_even_if_polled_repeatedly() {
        let (mut stream, _server) = after_one_event(Duration::from_millis(300)).await;
        let lost = loop {
            let asked = timeout(Duration::from_millis(50), stream.next());
            if let Ok(event) = asked.await {
                break event.unwrap_err();
            }
        };
        assert!(lost.is_retryable(), "{lost}");
        assert!(lost.to_string().ends_with("no data received for 300ms"));
    }
}
