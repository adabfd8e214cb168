//! Defers the snapshots that the engine asks for. `compaction` explains the policy.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::health::replication::Replicas;

/// Decides whether a snapshot waits for a member that is catching up, or for more changes.
#[derive(Debug)]
pub(crate) struct Deferral {
    replicas: Arc<Replicas>,
    is_demanded: AtomicBool,
    is_overdue: AtomicBool,
    /// Whether the state is too large to be written as often as the engine asks.
    is_state_large: AtomicBool,
}

impl Deferral {
    pub(crate) fn new(replicas: Arc<Replicas>) -> Self {
        Self {
            replicas,
            is_demanded: AtomicBool::new(false),
            is_overdue: AtomicBool::new(false),
            is_state_large: AtomicBool::new(false),
        }
    }

    /// Exempts the next snapshot.
    pub(crate) fn demand(&self) {
        self.is_demanded.store(true, Ordering::Release);
    }

    /// Forgets the demands that arrived while a snapshot was being written. The engine has ignored
    /// their triggers, so they must not exempt a later snapshot.
    pub(crate) fn note_written(&self) {
        self.is_demanded.store(false, Ordering::Release);
    }

    pub(crate) fn note_state_size(&self, is_large: bool) {
        self.is_state_large.store(is_large, Ordering::Release);
    }

    /// Returns whether the last snapshot was deferred for a member that is catching up.
    pub(crate) fn is_overdue(&self) -> bool {
        self.is_overdue.load(Ordering::Acquire)
    }

    /// Returns whether the snapshot that is about to be taken must wait.
    pub(crate) fn defers(&self) -> bool {
        let is_demanded = self.is_demanded.swap(false, Ordering::AcqRel);
        if !is_demanded && self.is_state_large.load(Ordering::Acquire) {
            return true;
        }
        let defers = !is_demanded && self.replicas.is_any_catching_up();
        self.is_overdue.store(defers, Ordering::Release);
        defers
    }
}
