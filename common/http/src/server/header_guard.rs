//! Ends connections whose headers are too large or too slow. hyper's own limits give no reason, and
//! its timeout also ends idle connections, which schedulers expect to stay.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::StatusCode;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::{LAST_WORDS, closing_answer};
use crate::limits::Limits;

/// How many requests of a connection have begun, and how many of them were answered.
#[derive(Debug, Default)]
pub struct Requests {
    begun: AtomicU64,
    answered: AtomicU64,
}

impl Requests {
    /// The headers of one are whole.
    pub fn begin(&self) {
        self.begun.fetch_add(1, Ordering::Relaxed);
    }

    /// What comes from now on is the next one's headers.
    pub fn answer(&self) {
        self.answered.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of the request whose headers are awaited, if none is being answered.
    fn awaited(&self) -> Option<u64> {
        let begun = self.begun.load(Ordering::Relaxed);
        (begun == self.answered.load(Ordering::Relaxed)).then_some(begun)
    }
}

/// A connection whose headers are watched.
pub struct HeaderGuard<S> {
    stream: S,
    requests: Arc<Requests>,
    bytes_max: usize,
    timeout: Duration,
    awaited: Option<u64>,
    /// Of the awaited headers so far.
    bytes: usize,
    deadline: Option<Pin<Box<Sleep>>>,
    /// Set by a refusal: what the client still sends is read until then, or it would tear the
    /// answer away.
    linger: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> HeaderGuard<S> {
    pub fn new(stream: S, requests: Arc<Requests>, limits: &Limits) -> Self {
        Self {
            stream,
            requests,
            bytes_max: limits.max_request_header,
            timeout: limits.request_header_timeout,
            awaited: None,
            bytes: 0,
            deadline: None,
            linger: None,
        }
    }

    /// hyper asks for more: if it has a part of the headers, they are not whole.
    fn refusal(&mut self, context: &mut Context<'_>) -> Option<String> {
        let awaited = self.requests.awaited();
        if awaited.is_none() || awaited != self.awaited {
            (self.awaited, self.bytes, self.deadline) = (awaited, 0, None);
        }
        if self.bytes == 0 {
            return None;
        }
        if self.bytes >= self.bytes_max {
            let text = format!(
                "Headers are larger than {} bytes (--max-request-header)",
                self.bytes_max
            );
            return Some(closing_answer(
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
                &text,
            ));
        }
        let deadline = self
            .deadline
            .get_or_insert_with(|| Box::pin(sleep(self.timeout)));
        let text = "The end of the headers did not come in time (--request-header-timeout)";
        let is_over = deadline.as_mut().poll(context).is_ready();
        is_over.then(|| closing_answer(StatusCode::REQUEST_TIMEOUT, text))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for HeaderGuard<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.linger.is_none()
            && let Some(answer) = this.refusal(context)
        {
            // A client without room for one line does not read, and goes without it.
            let _written = Pin::new(&mut this.stream).poll_write(context, answer.as_bytes())?;
            this.linger = Some(Box::pin(sleep(LAST_WORDS)));
        }
        let before = buffer.filled().len();
        if let Some(linger) = &mut this.linger {
            while linger.as_mut().poll(context).is_pending() {
                ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
                if buffer.filled().len() == before {
                    break;
                }
                buffer.set_filled(before);
            }
            return Poll::Ready(Err(io::Error::other("the headers were refused")));
        }
        let room = this
            .awaited
            .map_or(u64::MAX, |_| (this.bytes_max - this.bytes) as u64);
        ready!(Pin::new(&mut (&mut this.stream).take(room)).poll_read(context, buffer))?;
        // HTTP/2 has limits of its own, and may read a body before its request begins.
        if this.awaited == Some(0)
            && this.bytes == 0
            && buffer.filled()[before..].starts_with(b"PRI * HTTP/2")
        {
            this.requests.begin();
        }
        this.bytes += buffer.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HeaderGuard<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
