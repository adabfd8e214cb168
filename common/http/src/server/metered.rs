//! Charges responses to their connection's account, and ends writes that make no progress.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use caprock_process::pauses::{Sleep, sleep};
use http::Response;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{AnyBody, LastRead};
use crate::accept;
use crate::account::Account;
use crate::limits::Limits;
use crate::outbox::Prepaid;

/// Smaller frames are not charged. hyper's write buffer limits their number.
const CHARGED_FROM_BYTES: usize = 4 << 10;

type Polled = Option<Result<Frame<Bytes>, <AnyBody as Body>::Error>>;

/// A response extension for streams that have limits of their own, and whose connections must not
/// be closed to free memory.
#[derive(Debug, Clone, Copy)]
pub struct Uncharged;

/// Charges the body of a response while it waits for the client.
pub(super) fn charge(response: Response<AnyBody>, account: Account) -> Response<AnyBody> {
    let length = response.body().size_hint().exact();
    let is_small = length.is_some_and(|length| length < CHARGED_FROM_BYTES as u64);
    let extensions = response.extensions();
    if is_small || extensions.get::<Prepaid>().is_some() || extensions.get::<Uncharged>().is_some()
    {
        return response;
    }
    // A complete body or a gRPC message is in memory already, but HTTP/2 polls it only if the
    // client has room.
    let is_built = length.is_some() || accept::is_grpc(response.headers());
    response.map(|body| {
        let mut body = ChargedBody {
            first: None,
            body,
            account,
        };
        if is_built
            && let Poll::Ready(first) = body.poll_next(&mut Context::from_waker(Waker::noop()))
        {
            body.first = first;
        }
        body.boxed_unsync()
    })
}

struct ChargedBody {
    first: Polled,
    body: AnyBody,
    account: Account,
}

impl ChargedBody {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Polled> {
        let polled = ready!(Pin::new(&mut self.body).poll_frame(context));
        let charge = |bytes: Bytes| match bytes.len() >= CHARGED_FROM_BYTES {
            true => self.account.charge(bytes),
            false => bytes,
        };
        Poll::Ready(polled.map(|frame| Ok(frame?.map_data(charge))))
    }
}

impl Body for ChargedBody {
    type Data = Bytes;
    type Error = <AnyBody as Body>::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Polled> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(first)),
            None => self.poll_next(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let first = self.first.iter().flatten().find_map(Frame::data_ref);
        let first = first.map_or(0, |bytes| bytes.len() as u64);
        let rest = self.body.size_hint().exact();
        rest.map_or_else(SizeHint::new, |rest| SizeHint::with_exact(first + rest))
    }
}

/// Whether the current response of a connection may wait for its reader indefinitely.
#[derive(Debug, Clone, Default)]
pub(super) struct MayStall(Arc<AtomicBool>);

impl MayStall {
    pub fn set(&self, may_stall: bool) {
        self.0.store(may_stall, Ordering::Relaxed);
    }
}

/// A connection that reports its progress, and fails if there is none.
pub(super) struct Metered<S> {
    stream: S,
    account: Account,
    may_stall: MayStall,
    limits: Limits,
    /// The deadline of a write that is blocked.
    stall: Option<Sleep>,
    last_read: LastRead,
}

impl<S> Metered<S> {
    pub fn new(stream: S, account: Account, may_stall: MayStall, limits: &Limits) -> Self {
        Self {
            stream,
            account,
            may_stall,
            limits: limits.clone(),
            stall: None,
            last_read: LastRead::default(),
        }
    }

    pub fn last_read(&self) -> LastRead {
        self.last_read.clone()
    }

    fn watch<T>(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() || self.may_stall.0.load(Ordering::Relaxed) {
            return polled;
        }
        let timeout = self.limits.response_write_timeout;
        let stall = self.stall.get_or_insert_with(|| sleep(timeout));
        ready!(Pin::new(stall).poll(context));
        self.limits.responses().count_eviction();
        tracing::warn!(
            client = %self.account.client(), limit = "--response-write-timeout",
            "client is not reading its responses; closing its connection"
        );
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        if buffer.filled().len() > before {
            self.last_read.note();
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        if let Poll::Ready(Ok(written)) = polled {
            self.stall = None;
            self.account.wrote(written);
        }
        self.watch(context, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        self.watch(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(context);
        self.watch(context, polled)
    }
}

#[cfg(test)]
mod tests {
    use http::header::CONTENT_TYPE;
    use http_body_util::Full;

    use super::*;

    #[test]
    fn unread_grpc_message_is_charged_unless_its_stream_is_exempt() {
        for is_exempt in [false, true] {
            let limits = Limits::default();
            // Mapping the frames hides the length, as in a gRPC response.
            let body = Full::new(Bytes::from(vec![0; 1 << 20])).map_frame(|frame| frame);
            let body = body.map_err(|never| match never {});
            let response = Response::builder().header(CONTENT_TYPE, "application/grpc");
            let mut response: Response<AnyBody> = response.body(body.boxed_unsync()).unwrap();
            if is_exempt {
                response.extensions_mut().insert(Uncharged);
            }
            let unread = charge(response, limits.account([10, 0, 0, 1].into()));
            assert_eq!(limits.responses().bytes() >= 1 << 20, !is_exempt);
            drop(unread);
            assert_eq!(limits.responses().bytes(), 0);
        }
    }
}
