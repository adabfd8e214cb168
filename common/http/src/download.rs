//! Streams an archive that blocking code writes, and aborts the response if it is incomplete.
//!
//! `tar` accepts an archive that ends between two files, so a response that was cut short must not
//! end like a whole one. A [`Body`] cannot fail, and therefore yields an [`interruption`], which
//! the server turns into a broken connection.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use http_body::Frame;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::{Body, Reply, reply};

/// The media type of an archive.
pub const TAR: &str = "application/x-tar";

const INTERRUPTED: HeaderName = HeaderName::from_static("caprock-interrupted");
const PIECE_BYTES: usize = 128 << 10;
const PIECES_WAITING: usize = 2;
/// Clients wait 15 seconds for the headers, so the status cannot be left open for longer.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client may leave its response unread.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Each download has a thread of its own, so that slow clients cannot occupy the runtime's pool.
const DOWNLOADS_MAX: usize = 128;
const DOWNLOADS_PER_CLIENT_MAX: usize = 32;

static DOWNLOADS: Mutex<BTreeMap<String, usize>> = Mutex::new(BTreeMap::new());

/// Returns whether these are the headers of an archive.
pub fn is_archive(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|it| it == TAR)
}

/// Returns the frame that aborts a response.
pub fn interruption() -> Frame<Bytes> {
    let marker = (INTERRUPTED, HeaderValue::from_static("1"));
    Frame::trailers(HeaderMap::from_iter([marker]))
}

fn checked(frame: Frame<Bytes>) -> io::Result<Frame<Bytes>> {
    let trailers = frame.trailers_ref();
    if trailers.is_some_and(|it| it.contains_key(INTERRUPTED)) {
        return Err(io::Error::other("the response was interrupted"));
    }
    Ok(frame)
}

/// A body that fails at an [`interruption`].
pub(crate) struct Abortable(pub Body);

impl http_body::Body for Abortable {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = ready!(Pin::new(&mut self.0).poll_frame(context));
        Poll::Ready(frame.map(|Ok(frame)| checked(frame).map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.0.size_hint()
    }
}

/// One of the limited downloads of a client.
struct Slot(String);

impl Slot {
    fn take(client: &str) -> Option<Self> {
        let mut downloads = DOWNLOADS.lock();
        let own = downloads.get(client).copied().unwrap_or_default();
        if own >= DOWNLOADS_PER_CLIENT_MAX || downloads.values().sum::<usize>() >= DOWNLOADS_MAX {
            return None;
        }
        downloads.insert(client.to_owned(), own + 1);
        Some(Self(client.to_owned()))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut downloads = DOWNLOADS.lock();
        if let Some(own) = downloads.remove(&self.0).filter(|own| *own > 1) {
            downloads.insert(self.0.clone(), own - 1);
        }
    }
}

/// Blocking code that writes an archive.
pub type Work = Box<dyn FnOnce(&mut Sink) -> io::Result<()> + Send>;

/// Runs `work` on a thread, and returns the archive that it writes, or its refusal. The response is
/// aborted if `work` fails.
///
/// # Errors
/// Fails if there are too many downloads, or if `work` calls [`Sink::refuse`] in time.
pub async fn start(client: &str, work: Work) -> Result<Reply, Box<Reply>> {
    let slot = Slot::take(client);
    let slot = slot.ok_or_else(|| reply::too_many("Too many downloads are running: try again"))?;
    let (pieces, receiver) = mpsc::channel(PIECES_WAITING);
    let (status, mut decided) = oneshot::channel();
    let mut sink = Sink {
        buffer: BytesMut::new(),
        pieces,
        status: Some(status),
        runtime: Handle::current(),
    };
    let thread = std::thread::Builder::new().name("download".to_owned());
    let spawned = thread.spawn(move || {
        let outcome = work(&mut sink).and_then(|()| sink.flush());
        if let Err(error) = outcome.and_then(|()| sink.send(None)) {
            tracing::debug!(%error, "a download has ended early");
        }
        drop(slot);
    });
    spawned.map_err(|error| {
        let text = format!("Cannot start the download: {error}");
        reply::text(StatusCode::SERVICE_UNAVAILABLE, text)
    })?;
    let refusal = timeout(STATUS_TIMEOUT, &mut decided).await;
    let refusal = refusal.map(Result::ok).unwrap_or_else(|_| {
        decided.close();
        decided.try_recv().ok()
    });
    if let Some(refusal) = refusal {
        return Err(refusal);
    }
    let mut reply = Reply::new(Body::new(Pieces(Some(receiver))));
    let headers = reply.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(TAR));
    Ok(reply)
}

/// The body of a response, as blocking code writes it.
#[derive(Debug)]
pub struct Sink {
    buffer: BytesMut,
    /// `None` marks the regular end.
    pieces: mpsc::Sender<Option<Bytes>>,
    /// Dropping it starts a response with the status 200.
    status: Option<oneshot::Sender<Box<Reply>>>,
    runtime: Handle,
}

impl Sink {
    /// Replaces the response, unless it has begun. Returns whether it did.
    pub fn refuse(&mut self, refusal: Box<Reply>) -> bool {
        let status = self.status.take();
        status.is_some_and(|status| status.send(refusal).is_ok())
    }

    fn send(&mut self, piece: Option<Bytes>) -> io::Result<()> {
        self.status = None;
        let sent = async { timeout(WRITE_TIMEOUT, self.pieces.send(piece)).await };
        let sent = self.runtime.block_on(sent)?;
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for Sink {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.status = None;
        if self.buffer.len() >= PIECE_BYTES {
            self.flush()?;
        }
        self.buffer.extend_from_slice(data);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let piece = self.buffer.split().freeze();
        self.send(Some(piece))
    }
}

struct Pieces(Option<mpsc::Receiver<Option<Bytes>>>);

impl http_body::Body for Pieces {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(receiver) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let last = match ready!(receiver.poll_recv(context)) {
            Some(Some(piece)) => return Poll::Ready(Some(Ok(Frame::data(piece)))),
            Some(None) => None,
            None => Some(Ok(interruption())),
        };
        self.0 = None;
        Poll::Ready(last)
    }
}

/// Returns the body of another server's response, for a thread that is not one of this runtime. A
/// read fails at an [`interruption`], or if the server is silent for too long.
pub fn reader(body: Body, runtime: Handle) -> impl Read + Send {
    let pieces = stream::unfold(body, |mut body| async move {
        let frame = match timeout(READ_TIMEOUT, body.frame()).await {
            Ok(Some(Ok(frame))) => checked(frame),
            Ok(None) => return None,
            Err(elapsed) => Err(io::Error::from(elapsed)),
        };
        Some((frame.map(|it| it.into_data().unwrap_or_default()), body))
    });
    SyncIoBridge::new_with_handle(StreamReader::new(Box::pin(pieces)), runtime)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::any_body;

    async fn received(fails: bool) -> Option<Bytes> {
        let work = move |sink: &mut Sink| {
            sink.write_all(b"files")?;
            sink.flush()?;
            if fails {
                return Err(io::Error::other("the disk has failed"));
            }
            Ok(())
        };
        let reply = start("ann", Box::new(work)).await.unwrap();
        let body = any_body(reply.into_body()).collect().await;
        body.ok().map(|body| body.to_bytes())
    }

    #[tokio::test]
    async fn failure_after_the_first_bytes_aborts_the_response() {
        assert_eq!(received(false).await.unwrap(), "files");
        assert_eq!(received(true).await, None);
    }

    #[tokio::test]
    async fn refusal_replaces_a_response_that_has_not_begun() {
        let work = |sink: &mut Sink| {
            sink.refuse(reply::status_line(StatusCode::NOT_FOUND).into());
            Ok(())
        };
        let refusal = start("ann", Box::new(work)).await.unwrap_err();
        assert_eq!(refusal.status(), StatusCode::NOT_FOUND);
    }

    /// Reads a body of these pieces on a thread, and returns what arrived and how the read ended.
    fn read(pieces: &[Option<&'static str>], stays_open: bool) -> (String, io::Result<usize>) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        let (sender, receiver) = mpsc::channel(8);
        for piece in pieces {
            sender.try_send(piece.map(Bytes::from)).unwrap();
        }
        let _sender = stays_open.then_some(sender);
        let mut input = reader(Body::new(Pieces(Some(receiver))), runtime.handle().clone());
        let (done, outcome) = oneshot::channel();
        std::thread::spawn(move || {
            let mut bytes = Vec::new();
            let end = input.read_to_end(&mut bytes);
            done.send((String::from_utf8(bytes).unwrap(), end)).unwrap();
        });
        runtime.block_on(outcome).unwrap()
    }

    #[test]
    fn reader_fails_unless_the_body_ends_regularly() {
        let (text, end) = read(&[Some("a"), Some(""), Some("b"), None], false);
        assert_eq!((text.as_str(), end.unwrap()), ("ab", 2));
        let (text, end) = read(&[Some("a")], false);
        assert_eq!(text, "a");
        assert_eq!(end.unwrap_err().to_string(), "the response was interrupted");
        let (_, end) = read(&[Some("a")], true);
        assert_eq!(end.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn one_client_cannot_take_all_downloads() {
        let mut slots = Vec::from_iter(std::iter::from_fn(|| Slot::take("bob")));
        assert_eq!(slots.len(), DOWNLOADS_PER_CLIENT_MAX);
        assert!(Slot::take("eve").is_some());
        slots.pop();
        assert!(Slot::take("bob").is_some());
    }
}
