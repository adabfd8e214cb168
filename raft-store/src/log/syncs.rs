//! Measures how long syncs of the log take.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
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
    pub(crate) fn begin(&self) {
        self.latencies.lock().begin(self.start.elapsed());
    }

    pub(crate) fn end(&self) {
        self.latencies.lock().end(self.start.elapsed());
    }

    /// Returns how long the sync in flight has taken so far.
    pub(crate) fn in_flight(&self) -> Option<Duration> {
        self.latencies.lock().in_flight(self.start.elapsed())
    }

    pub(crate) fn p99(&self) -> Duration {
        self.latencies.lock().p99(self.start.elapsed())
    }
}
