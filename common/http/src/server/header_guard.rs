//! Closes connections whose headers are too large or too slow. hyper's own limits give no reason,
//! and its timeout also closes idle connections, which schedulers expect to stay open.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use caprock_process::pauses::{Sleep, sleep};
use http::StatusCode;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use super::forward_writes::forward_writes;
use super::{CLOSE_TIMEOUT, closing_response};
use crate::limits::Limits;

/// Counts the requests of a connection that have started, and those that were answered.
#[derive(Debug, Default)]
pub struct Requests {
    begun: AtomicU64,
    answered: AtomicU64,
}

impl Requests {
    /// Records that the headers of a request are complete.
    pub fn begin(&self) {
        self.begun.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a response. Further bytes belong to the next request's headers.
    pub fn answer(&self) {
        self.answered.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of the request whose headers are awaited, if none is being answered.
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
    /// The number of header bytes received so far.
    bytes: usize,
    deadline: Option<Sleep>,
    /// Set after a rejection. Input is discarded until then, because closing a socket with unread
    /// data resets it and loses the response.
    linger: Option<Sleep>,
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

    /// Returns the error response if a limit is exceeded. It is called when hyper reads, so any
    /// headers received so far are incomplete.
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
            return Some(closing_response(
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
                &text,
            ));
        }
        let deadline = self.deadline.get_or_insert_with(|| sleep(self.timeout));
        let text = "Timed out reading the request headers (--request-header-timeout)";
        let has_expired = Pin::new(deadline).poll(context).is_ready();
        has_expired.then(|| closing_response(StatusCode::REQUEST_TIMEOUT, text))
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
            // If even one line cannot be written, the client is not reading and gets no response.
            let _written = Pin::new(&mut this.stream).poll_write(context, answer.as_bytes())?;
            this.linger = Some(sleep(CLOSE_TIMEOUT));
        }
        let before = buffer.filled().len();
        if let Some(linger) = &mut this.linger {
            while Pin::new(&mut *linger).poll(context).is_pending() {
                ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
                if buffer.filled().len() == before {
                    break;
                }
                buffer.set_filled(before);
            }
            return Poll::Ready(Err(io::Error::other("request headers rejected")));
        }
        let remaining = this
            .awaited
            .map_or(u64::MAX, |_| (this.bytes_max - this.bytes) as u64);
        ready!(Pin::new(&mut (&mut this.stream).take(remaining)).poll_read(context, buffer))?;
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
    forward_writes!();
}
