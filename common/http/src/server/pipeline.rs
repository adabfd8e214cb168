//! Lets pipelined requests, which a client sends without waiting for responses, share a commit.
//!
//! hyper reads a request only after the previous one is answered. A handler may therefore return a
//! provisional 202. Its bytes, and those of all later responses, are held here until the outcome is
//! known, and are replaced if it is an error.
//!
//! A handler that has to wait before it can even start a request may [defer](Pipeline::defer) it,
//! so that the following ones are read meanwhile.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http::StatusCode;
use http::header::RETRY_AFTER;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::raw_response;
use crate::{Reply, reply};

/// Writes block when this many bytes are held.
const HELD_BYTES_MAX: usize = 64 << 10;

/// Resolves to the bytes of an error response, or to `None` if the 202 is correct.
type Verdict = Pin<Box<dyn Future<Output = Option<String>> + Send>>;

/// A request extension that is present from the first pipelined request of a connection.
#[derive(Clone, Default)]
pub struct Pipeline(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    held: Vec<u8>,
    /// The pending outcomes, each with the offset of its 202 in `held`.
    verdicts: VecDeque<(usize, Verdict)>,
    /// Whether hyper's buffer holds no part of an earlier response, so that the offset of the next
    /// one is known.
    is_flushed: bool,
    has_read_since_answer: bool,
    is_used: bool,
    /// Cancelled when the connection's latest deferred request has started.
    last_deferred: Option<CancellationToken>,
    /// Set in the stand-in that a deferred request has in place of its connection's pipeline.
    deferred: Option<Deferred>,
}

#[derive(Clone, Default)]
struct Deferred {
    /// Cancelled when all earlier requests have taken effect.
    settled: CancellationToken,
    /// Cancelled when later requests can no longer overtake this one.
    started: CancellationToken,
}

impl State {
    /// Returns the number of held bytes that may be sent.
    fn released(&mut self, context: &mut Context<'_>) -> usize {
        while let Some((place, verdict)) = self.verdicts.front_mut() {
            let place = *place;
            // A 202 has no body.
            let Some(blank_line) = self.held[place..]
                .windows(4)
                .position(|it| it == b"\r\n\r\n")
            else {
                return place;
            };
            let Poll::Ready(refusal) = verdict.as_mut().poll(context) else {
                return place;
            };
            self.verdicts.pop_front();
            if let Some(refusal) = refusal {
                self.replace(place..place + blank_line + 4, refusal.as_bytes());
            }
        }
        self.held.len()
    }

    /// Replaces bytes that precede the first pending verdict.
    fn replace(&mut self, range: Range<usize>, bytes: &[u8]) {
        for (place, _) in &mut self.verdicts {
            *place = *place + bytes.len() - range.len();
        }
        self.held.splice(range, bytes.iter().copied());
    }

    fn is_idle(&self) -> bool {
        self.held.is_empty() && self.verdicts.is_empty()
    }
}

impl std::fmt::Debug for Pipeline {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pipeline").finish_non_exhaustive()
    }
}

impl Pipeline {
    /// Returns the provisional response to a request whose outcome will be 202 or a plain text
    /// error.
    pub async fn answer_later(
        &self,
        answer: impl Future<Output = Reply> + Send + 'static,
    ) -> Reply {
        if let Some(deferred) = &self.0.lock().deferred {
            deferred.started.cancel();
        }
        if !self.0.lock().is_flushed {
            return answer.await;
        }
        let verdict = async {
            let answer = answer.await;
            match answer.status() {
                StatusCode::ACCEPTED => None,
                status => {
                    let retry_after = answer.headers().get(RETRY_AFTER).cloned();
                    let text = reply::into_text(answer).await;
                    Some(raw_response(
                        status,
                        "keep-alive",
                        retry_after.as_ref(),
                        &text,
                    ))
                }
            }
        };
        let mut state = self.0.lock();
        let place = state.held.len();
        state.verdicts.push_back((place, Box::pin(verdict)));
        reply::empty(StatusCode::ACCEPTED)
    }

    /// Returns the provisional response to a request like [`Self::answer_later`], and handles the
    /// request after all deferred ones before it have started. `handle` receives the pipeline that
    /// it must use. A request has started when its handler calls `answer_later` or returns. It is
    /// abandoned if the connection closes.
    pub async fn defer<F>(&self, handle: impl FnOnce(Self) -> F) -> Reply
    where
        F: Future<Output = Reply> + Send + 'static,
    {
        let (deferred, stand_in) = (Deferred::default(), Self::default());
        stand_in.0.lock().deferred = Some(deferred.clone());
        let Deferred { settled, started } = deferred;
        let previous = self.0.lock().last_deferred.replace(started.clone());
        let answer = handle(stand_in);
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let _started = started.drop_guard();
            if let Some(previous) = previous {
                previous.cancelled().await;
            }
            answer.await
        }));
        if !self.0.lock().is_flushed {
            self.settled().await;
        }
        // Only the oldest pending outcome of a connection is polled.
        let outcome = async move {
            settled.cancel();
            let failed = |error| reply::unfinished(&error);
            task.await.unwrap_or_else(failed)
        };
        self.answer_later(outcome).await
    }

    /// Returns whether a deferred request has yet to start. A later request must then be deferred
    /// too, or wait until the pipeline has settled.
    pub fn has_deferred(&self) -> bool {
        let last = &self.0.lock().last_deferred;
        last.as_ref().is_some_and(|it| !it.is_cancelled())
    }

    /// Waits until all earlier requests have taken effect. It must be called from the task that
    /// handles the request.
    pub async fn settled(&self) {
        let deferred = self.0.lock().deferred.clone();
        if let Some(deferred) = deferred {
            return deferred.settled.cancelled().await;
        }
        poll_fn(|context| {
            let mut state = self.0.lock();
            state.released(context);
            if state.verdicts.is_empty() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Records the start of a request, and returns whether the client pipelines.
    pub(super) fn begin(&self) -> bool {
        let mut state = self.0.lock();
        state.is_used |= !state.has_read_since_answer;
        state.is_used
    }

    /// Records that the request was answered.
    pub(super) fn answer(&self) {
        let mut state = self.0.lock();
        (state.has_read_since_answer, state.is_flushed) = (false, false);
    }
}

/// A connection whose responses can be held back.
pub(super) struct Pipelined<S> {
    pub stream: S,
    pub pipeline: Pipeline,
}

impl<S: AsyncWrite + Unpin> Pipelined<S> {
    /// Writes the released bytes. A pending verdict wakes the task when it resolves.
    fn poll_release(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.pipeline.0.lock();
        while let released @ 1.. = state.released(context) {
            let written =
                ready!(Pin::new(&mut self.stream).poll_write(context, &state.held[..released]))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            state.replace(0..written, &[]);
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Pipelined<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.pipeline.0.lock().has_read_since_answer = true;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Pipelined<S> {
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
        self.pipeline.0.lock().is_flushed = false;
        if self.pipeline.0.lock().is_idle() {
            return Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        }
        ready!(self.poll_release(context))?;
        let held = &mut self.pipeline.0.lock().held;
        if held.len() >= HELD_BYTES_MAX {
            return Poll::Pending;
        }
        Poll::Ready(io::Write::write_vectored(held, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// Does not wait for verdicts: hyper continues, and flushes again whenever its task is woken.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.pipeline.0.lock().is_flushed = true;
        self.poll_release(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_release(context))?;
        if !self.pipeline.0.lock().is_idle() {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn provisional_responses_are_held_and_replaced_on_error() {
        let mut connection = Pipelined {
            stream: Vec::new(),
            pipeline: Pipeline::default(),
        };
        let mut answers = Vec::new();
        for early in ["a\r\n\r\n", "b\r\n\r\n", "c\r\n\r\n"] {
            let (answer, later) = oneshot::channel();
            answers.push(answer);
            connection.flush().await.unwrap();
            connection
                .pipeline
                .answer_later(async { later.await.unwrap() })
                .await;
            connection.write_all(early.as_bytes()).await.unwrap();
        }
        for status in [
            StatusCode::ACCEPTED,
            StatusCode::FORBIDDEN,
            StatusCode::ACCEPTED,
        ] {
            assert_eq!(connection.stream, b"");
            answers
                .pop()
                .unwrap()
                .send(reply::text(status, "no"))
                .unwrap();
            connection.flush().await.unwrap();
        }
        let refusal = raw_response(StatusCode::FORBIDDEN, "keep-alive", None, "no");
        assert_eq!(
            connection.stream,
            format!("a\r\n\r\n{refusal}c\r\n\r\n").as_bytes()
        );
    }
}
