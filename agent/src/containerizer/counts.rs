//! The containerizer's counters, under the names of Mesos' metrics (Mesos: src/slave/gc.cpp,
//! src/slave/containerizer/).

use std::sync::atomic::{AtomicU64, Ordering};

/// A counter or gauge that threads share.
#[derive(Debug, Default)]
pub(super) struct Count(AtomicU64);

impl Count {
    pub fn add_one(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub fn set(&self, value: usize) {
        self.0.store(value as u64, Ordering::Relaxed);
    }

    fn get(&self) -> f64 {
        self.0.load(Ordering::Relaxed) as f64
    }
}

#[derive(Debug, Default)]
pub(super) struct Counts {
    /// Containers whose URIs were all fetched.
    pub fetches_succeeded: Count,
    /// Containers whose fetch failed or was aborted by a kill.
    pub fetches_failed: Count,
    /// Containers whose processes could not be killed.
    pub destroy_errors: Count,
    /// Sandboxes that wait for their removal.
    pub removals_pending: Count,
    pub removals_succeeded: Count,
    pub removals_failed: Count,
}

impl Counts {
    /// Counts the outcome of fetching a container's URIs.
    pub fn fetched(&self, succeeded: bool) {
        match succeeded {
            true => self.fetches_succeeded.add_one(),
            false => self.fetches_failed.add_one(),
        }
    }

    /// Returns all values by metric name.
    pub fn values(&self) -> [(&'static str, f64); 6] {
        [
            (
                "containerizer/fetcher/task_fetches_succeeded",
                self.fetches_succeeded.get(),
            ),
            (
                "containerizer/fetcher/task_fetches_failed",
                self.fetches_failed.get(),
            ),
            (
                "containerizer/mesos/container_destroy_errors",
                self.destroy_errors.get(),
            ),
            ("gc/path_removals_pending", self.removals_pending.get()),
            ("gc/path_removals_succeeded", self.removals_succeeded.get()),
            ("gc/path_removals_failed", self.removals_failed.get()),
        ]
    }
}
