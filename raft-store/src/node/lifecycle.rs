//! The stages in the life of a running member: it is opened, then admitted, and finally stops.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// Whether this member takes part in the cluster, and the tasks that end when it stops.
pub(crate) struct Lifecycle {
    opened_at: Instant,
    /// Whether this member may vote and acknowledge entries.
    admitted: Arc<AtomicBool>,
    refusal: OnceLock<Refusal>,
    stopping: watch::Sender<bool>,
    tasks: Mutex<Vec<AbortHandle>>,
}

/// Why a member has stopped by itself.
pub(crate) struct Refusal {
    pub(crate) reason: String,
    pub(crate) is_permanent: bool,
}

impl Lifecycle {
    /// Call this once the data directory is open. Leases are counted from that moment, because
    /// another process may have used the directory until then.
    pub(crate) fn begin() -> Self {
        Self {
            opened_at: Instant::now(),
            admitted: Arc::default(),
            refusal: OnceLock::new(),
            stopping: watch::Sender::new(false),
            tasks: Mutex::default(),
        }
    }

    pub(crate) fn opened_at(&self) -> Instant {
        self.opened_at
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.admitted.load(Ordering::Acquire)
    }

    pub(crate) fn set_admitted(&self, is_admitted: bool) {
        self.admitted.store(is_admitted, Ordering::Release);
    }

    /// Returns the flag behind `is_admitted`, for the member-to-member service.
    pub(crate) fn admitted_flag(&self) -> Arc<AtomicBool> {
        self.admitted.clone()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    pub(crate) fn watch_stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    pub(crate) fn set_stopping(&self) {
        self.stopping.send_replace(true);
    }

    /// Records that this member stops by itself. Only the first reason counts.
    pub(crate) fn refuse(&self, refusal: Refusal) {
        self.set_admitted(false);
        let _already_refused = self.refusal.set(refusal);
        self.set_stopping();
    }

    pub(crate) fn refusal(&self) -> Option<&Refusal> {
        self.refusal.get()
    }

    pub(crate) fn add_task(&self, task: AbortHandle) {
        self.tasks.lock().push(task);
    }

    pub(crate) fn abort_tasks(&self) {
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
    }
}
