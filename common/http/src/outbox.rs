//! An event stream whose producer need not wait. The reader is disconnected if too many events or
//! too many bytes wait for it, so no single event is ever dropped. A producer that can wait
//! avoids that with [`Outbox::wait_for_reader`].

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http_body::Frame;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::time::Instant;

use crate::account::{Account, Queue};
use crate::backlog::{self, Backlog};
use crate::{Reply, stream};

/// A producer that waits for its reader queues at most this fraction of the client's memory limit.
const AHEAD_FRACTION: usize = 8;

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
    queued_bytes: Arc<AtomicUsize>,
    backlog: Backlog,
    account: Account,
}

impl Outbox {
    /// Opens a stream whose reader may fall behind by `limit` records; see [`backlog`].
    pub fn open(account: Account, content_type: &'static str, limit: usize) -> (Self, Reply) {
        let (sender, receiver) = mpsc::channel(backlog::capacity(limit.max(1)));
        let queue = Arc::new(Mutex::new(Some(receiver)));
        account.attach(&queue);
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let records = Records {
            queue,
            queued_bytes: Arc::clone(&queued_bytes),
        };
        let mut reply = Reply::new(records.boxed());
        let content_type = HeaderValue::from_static(content_type);
        reply.headers_mut().insert(CONTENT_TYPE, content_type);
        reply.extensions_mut().insert(Prepaid);
        let outbox = Self {
            sender,
            queued_bytes,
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
        self.send_chunk(stream::frame(record))
    }

    /// Queues a record without copying it.
    ///
    /// # Errors
    /// Fails like [`Self::send`].
    pub fn send_large(&self, record: Vec<u8>) -> Result<(), Undelivered> {
        self.send_chunk(stream::frame_in_place(record))
    }

    fn send_chunk(&self, chunk: Bytes) -> Result<(), Undelivered> {
        let chunk = self.account.charge(chunk);
        if self.account.is_evicted() {
            return Err(Undelivered::TooSlow);
        }
        self.queued_bytes.fetch_add(chunk.len(), Ordering::Relaxed);
        let sent = self.backlog.try_send(&self.sender, chunk);
        sent.map_err(|error| match error {
            TrySendError::Closed(_) => Undelivered::Gone,
            TrySendError::Full(_) => Undelivered::TooSlow,
        })
    }

    /// Waits until fewer than `records` are queued, and they use only a small part of the client's
    /// memory. A producer that calls this between records goes at the pace of its reader.
    ///
    /// # Errors
    /// Fails like [`Self::send`], also if the reader stalls meanwhile.
    pub async fn wait_for_reader(&self, records: usize) -> Result<(), Undelivered> {
        let (sender, bytes) = (&self.sender, self.account.limit() / AHEAD_FRACTION);
        while sender.max_capacity() - sender.capacity() >= records.max(1)
            || self.queued_bytes.load(Ordering::Relaxed) > bytes
        {
            if self.account.is_evicted() || self.backlog.is_stalled(sender, 0) {
                return Err(Undelivered::TooSlow);
            }
            if sender.is_closed() {
                return Err(Undelivered::Gone);
            }
            tokio::time::sleep(backlog::POLL_INTERVAL).await;
        }
        Ok(())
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

struct Records {
    queue: Arc<Queue>,
    queued_bytes: Arc<AtomicUsize>,
}

impl http_body::Body for Records {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let record = match &mut *self.queue.lock() {
            Some(records) => ready!(records.poll_recv(context)),
            None => None,
        };
        let taken = record.as_ref().map_or(0, Bytes::len);
        self.queued_bytes.fetch_sub(taken, Ordering::Relaxed);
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

    #[tokio::test(start_paused = true)]
    async fn producer_waits_for_a_slow_reader_but_not_for_a_stalled_one() {
        let mut limits = Limits::default();
        limits.max_response_memory_per_client = 100_000;
        let account = limits.account(Ipv4Addr::LOCALHOST.into());
        let (outbox, mut reply) = Outbox::open(account, "x/y", 10);
        let produce = async {
            loop {
                if let Err(cause) = outbox.wait_for_reader(40).await {
                    return cause;
                }
                outbox.send(&[0; 1_000]).unwrap();
                assert!(limits.responses().bytes() < 20_000);
            }
        };
        let read = async {
            for _ in 0..200 {
                tokio::time::sleep(backlog::POLL_INTERVAL * 10).await;
                reply.body_mut().frame().await.unwrap().unwrap();
            }
        };
        assert_eq!(tokio::join!(produce, read).0, Undelivered::TooSlow);
    }
}
