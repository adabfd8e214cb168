//! An event stream whose producer need not wait. The reader is disconnected if too many events or
//! too many bytes wait for it, so no single event is ever dropped.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http_body::Frame;
use http_body_util::BodyExt;
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::time::Instant;

use crate::account::{Account, Queue, lock};
use crate::backlog::{self, Backlog};
use crate::{Reply, stream};

/// Why a stream takes no more records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Undelivered {
    /// The reader has disconnected.
    Gone,
    /// The reader does not keep up.
    TooSlow,
}

/// A response extension that marks a body whose records are already charged.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Prepaid;

/// The sending end of a stream. Dropping it ends the stream after the queued records.
#[derive(Debug)]
pub struct Outbox {
    sender: mpsc::Sender<Bytes>,
    backlog: Backlog,
    account: Account,
}

impl Outbox {
    /// Opens a stream whose reader may fall behind by `limit` records; see [`backlog`].
    pub fn open(account: Account, content_type: &'static str, limit: usize) -> (Self, Reply) {
        let (sender, receiver) = mpsc::channel(backlog::capacity(limit.max(1)));
        let queue = Arc::new(Mutex::new(Some(receiver)));
        account.attach(&queue);
        let mut reply = Reply::new(Records(queue).boxed());
        let content_type = HeaderValue::from_static(content_type);
        reply.headers_mut().insert(CONTENT_TYPE, content_type);
        reply.extensions_mut().insert(Prepaid);
        let outbox = Self {
            sender,
            backlog: Backlog::default(),
            account,
        };
        (outbox, reply)
    }

    /// Queues a record as one chunk of RecordIO.
    ///
    /// # Errors
    /// After an error, the caller must drop the outbox.
    pub fn send(&self, record: &[u8]) -> Result<(), Undelivered> {
        let chunk = self.account.charge(stream::frame(record));
        if self.account.is_evicted() {
            return Err(Undelivered::TooSlow);
        }
        let sent = self.backlog.try_send(&self.sender, chunk);
        sent.map_err(|error| match error {
            TrySendError::Closed(_) => Undelivered::Gone,
            TrySendError::Full(_) => Undelivered::TooSlow,
        })
    }

    /// Waits while the queue is nearly full, at most until the deadline. A producer that calls this
    /// between records can send a burst that is larger than the queue.
    pub async fn wait_for_space(&self, deadline: Instant) {
        backlog::wait_for_space(&self.sender, deadline).await;
    }

    /// Completes when the reader has disconnected or was evicted. The stream stays open while the
    /// future exists.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let sender = self.sender.clone();
        async move { sender.closed().await }
    }
}

struct Records(Arc<Queue>);

impl http_body::Body for Records {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let record = match &mut *lock(&self.0) {
            Some(records) => ready!(records.poll_recv(context)),
            None => None,
        };
        Poll::Ready(record.map(|bytes| Ok(Frame::data(bytes))))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::limits::Limits;

    #[tokio::test]
    async fn only_the_stream_that_is_not_read_is_closed_and_its_memory_is_freed() {
        let mut limits = Limits::default();
        limits.max_response_memory_per_client = 100_000;
        let open = || Outbox::open(limits.account(Ipv4Addr::LOCALHOST.into()), "x/y", 1_000);
        let ((stalled, _unread), (healthy, mut read)) = (open(), open());
        let mut queued = 0;
        for _ in 0..100 {
            queued += usize::from(stalled.send(&[0; 10_000]).is_ok());
            healthy.send(&[0; 100]).unwrap();
            read.body_mut().frame().await.unwrap().unwrap();
        }
        assert!((4..=10).contains(&queued), "{queued}");
        assert!(stalled.sender.is_closed());
        let responses = limits.responses();
        assert_eq!((responses.bytes(), responses.evictions()), (0, 1));
    }
}
