//! Counts of HTTP requests, scheduler calls and agent messages, for the metrics, and the type of a
//! request's body.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use http::StatusCode;
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use parking_lot::Mutex;

/// Counters of this process.
#[derive(Debug, Default)]
pub struct Requests {
    in_flight: AtomicUsize,
    by_class: [AtomicU64; 6],
    messages: Mutex<BTreeMap<&'static str, u64>>,
}

/// Counts a request as in flight until it is dropped.
#[derive(Debug)]
pub struct InFlight<'a>(&'a Requests);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Requests {
    /// Records the start of a request.
    pub fn begin(&self) -> InFlight<'_> {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        InFlight(self)
    }

    /// Records a response.
    pub fn answered(&self, status: StatusCode) {
        if let Some(count) = self.by_class.get(usize::from(status.as_u16() / 100)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts a received call or message under this metric name.
    pub fn received(&self, metric: &'static str) {
        let mut messages = self.messages.lock();
        *messages.entry(metric).or_default() += 1;
    }

    /// Returns the counts of received calls and messages by metric name.
    pub fn messages(&self) -> BTreeMap<&'static str, u64> {
        self.messages.lock().clone()
    }

    /// Returns the number of requests in flight.
    pub fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Iterates over the response counts by status class, such as `(2, count of 2xx)`.
    pub fn by_class(&self) -> impl Iterator<Item = (usize, u64)> {
        (1..self.by_class.len()).map(|class| (class, self.by_class[class].load(Ordering::Relaxed)))
    }
}

/// The body of a request that arrived on its own, or in a batch from a follower or a gateway.
pub type RequestBody = Either<Incoming, Full<Bytes>>;
