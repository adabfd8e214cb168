//! Ends a response that a lost leader will never complete. The client cannot notice that itself,
//! because its own connection leads to a healthy follower or gateway.
//!
//! A change of leader is not enough: after a transfer, the former leader finishes its responses.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use caprock_http::Reply;
use futures::future::BoxFuture;
use http::{Request, Uri};
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use super::Gateway;
use super::forward::{Attempt, Responded};
use super::response::pass_on;

/// The delay before each probe of a former leader.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// How long a probe may take if the client can repeat its request.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

impl Gateway {
    /// Streams the leader's response until it ends, or until that leader is lost.
    pub(crate) fn pass_on(&self, answer: Responded) -> Reply {
        let Responded { leader, response } = answer;
        pass_on(response.map(|body| self.until_lost(leader, PROBE_TIMEOUT, body)))
    }

    /// Makes a body fail if its sender is [lost](Self::lost) while the body waits for data.
    pub(crate) fn until_lost<B>(&self, sender: String, timeout: Duration, body: B) -> UntilLost<B> {
        UntilLost {
            body,
            gateway: self.clone(),
            sender,
            timeout,
            lost: None,
        }
    }

    /// Waits until another member leads, and this one does not answer a probe within the timeout.
    pub(crate) async fn lost(self, address: String, timeout: Duration) {
        let (mut request, ()) = Request::new(()).into_parts();
        request.uri = Uri::from_static("/health");
        loop {
            self.leader.other_than(&address).await;
            tokio::time::sleep(PROBE_INTERVAL).await;
            let probe = || {
                self.forwarder
                    .attempt(&address, &request, Bytes::new(), None)
            };
            let response = Box::pin(async {
                while !matches!(probe().await, Attempt::Responded(_)) {
                    tokio::time::sleep(PROBE_INTERVAL).await;
                }
            });
            if tokio::time::timeout(timeout, response).await.is_err() {
                return;
            }
        }
    }
}

/// The result of [`Gateway::until_lost`].
pub(crate) struct UntilLost<B> {
    body: B,
    gateway: Gateway,
    sender: String,
    timeout: Duration,
    /// This exists while the body waits for data. The mutex only makes the body `Sync`.
    lost: Option<Mutex<BoxFuture<'static, ()>>>,
}

impl<B: Body<Data = Bytes, Error: ToString> + Unpin> Body for UntilLost<B> {
    type Data = Bytes;
    type Error = String;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, String>>> {
        let this = self.get_mut();
        if let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) {
            this.lost = None;
            return Poll::Ready(frame.map(|it| it.map_err(|error| error.to_string())));
        }
        let lost = this.lost.get_or_insert_with(|| {
            let lost = this.gateway.clone().lost(this.sender.clone(), this.timeout);
            Mutex::new(Box::pin(lost))
        });
        let lost = lost.get_mut();
        ready!(lost.as_mut().poll(context));
        this.lost = None;
        Poll::Ready(Some(Err(format!(
            "the former leader {} is silent",
            this.sender
        ))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
