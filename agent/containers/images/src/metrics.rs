//! Metrics of pulls and of the image store.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::store::Usage;

/// Counters since the process started, and the current size of the store.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Metrics {
    /// Completed pulls, including failed ones.
    pub pulls: u64,
    pub failures: u64,
    /// Compressed layer bytes received.
    pub bytes: u64,
    pub seconds: f64,
    /// The number of stored images.
    pub images: usize,
    pub layers: usize,
    pub bytes_on_disk: u64,
}

#[derive(Debug, Default)]
pub struct Counters {
    pulls: AtomicU64,
    failures: AtomicU64,
    bytes: AtomicU64,
    milliseconds: AtomicU64,
}

impl Counters {
    pub fn pulled(&self, succeeded: bool, bytes: u64, took: Duration) {
        self.pulls.fetch_add(1, Relaxed);
        self.failures.fetch_add(u64::from(!succeeded), Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
        let took = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        self.milliseconds.fetch_add(took, Relaxed);
    }

    pub fn with(&self, usage: Usage) -> Metrics {
        Metrics {
            pulls: self.pulls.load(Relaxed),
            failures: self.failures.load(Relaxed),
            bytes: self.bytes.load(Relaxed),
            seconds: Duration::from_millis(self.milliseconds.load(Relaxed)).as_secs_f64(),
            images: usage.images,
            layers: usage.layers,
            bytes_on_disk: usage.bytes,
        }
    }
}
