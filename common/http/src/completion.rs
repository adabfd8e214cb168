//! Streams that break off unless their producer completes them. Some clients reconnect only if
//! a response lacks its final chunk.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::Response;
use http_body::{Body, Frame};
use http_body_util::BodyExt;

use crate::Reply;
use crate::server::AnyBody;

/// Records whether a stream is complete. A stream also ends when the task of its producer is
/// dropped at shutdown, so breaking off is the default.
#[derive(Debug, Clone, Default)]
pub struct Completion(Arc<AtomicBool>);

impl Completion {
    /// Makes the server break this response off at the end of its body, unless it was confirmed.
    pub fn require_for(&self, reply: &mut Reply) {
        reply.extensions_mut().insert(self.clone());
    }

    /// Lets the response end normally. The producer calls this before it ends the body.
    pub fn confirm(&self) {
        self.0.store(true, Ordering::Release);
    }

    fn is_confirmed(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Applies the [`Completion`] of a response, if it has one.
pub(crate) fn enforce(mut response: Response<AnyBody>) -> Response<AnyBody> {
    let Some(completion) = response.extensions_mut().remove::<Completion>() else {
        return response;
    };
    response.map(|body| {
        let enforced = Enforced {
            body,
            completion,
            breaks_off: false,
        };
        enforced.boxed_unsync()
    })
}

struct Enforced {
    body: AnyBody,
    completion: Completion,
    breaks_off: bool,
}

impl Body for Enforced {
    type Data = Bytes;
    type Error = <AnyBody as Body>::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if self.breaks_off {
            let error = io::Error::other("the stream ended before it was complete");
            return Poll::Ready(Some(Err(error.into())));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if frame.is_some() || self.completion.is_confirmed() {
            return Poll::Ready(frame);
        }
        // hyper discards its write buffer when a body fails, so it first gets a turn to flush.
        self.breaks_off = true;
        context.waker().wake_by_ref();
        Poll::Pending
    }
}
