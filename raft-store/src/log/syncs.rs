//! Measures how long syncs of the log take.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::health::latencies::Latencies;

/// The measured times; clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Syncs {
    start: Instant,
    latencies: Arc<Mutex<Latencies>>,
}

impl Default for Syncs {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            latencies: Arc::default(),
        }
    }
}

impl Syncs {
    fn latencies(&self) -> MutexGuard<'_, Latencies> {
        self.latencies
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin(&self) {
        self.latencies().begin(self.start.elapsed());
    }

    pub(crate) fn end(&self) {
        self.latencies().end(self.start.elapsed());
    }

    /// Returns how long the sync in flight has taken so far.
    pub(crate) fn in_flight(&self) -> Option<Duration> {
        self.latencies().in_flight(self.start.elapsed())
    }

    pub(crate) fn p99(&self) -> Duration {
        self.latencies().p99(self.start.elapsed())
    }
}
