//! The state that HTTP handlers read: the registry after each batch of applied entries, and the
//! leader's view after each step of the driver. Readers never block the writers.

pub mod change;
pub(crate) mod timer;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};

use arc_swap::{ArcSwap, Guard};
use caprock_leader::LeaderView;
use caprock_model::Millis;
use caprock_model::opening::Openings;
use caprock_process::clock;
use caprock_quorum::outages::Watch;
use caprock_quorum::staleness::Evidence;
pub use caprock_quorum::staleness::{Standing, WITNESS_AGE_MIN_MS};
use caprock_registry::{Limits, PkiState, Registry};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, broadcast, watch};

use crate::config::MasterConfig;
use crate::file_certificates::FileCertificates;
use crate::settings::Effective;
use change::Change;
use timer::Timer;

/// An operator stream that lags by more than this many changes is closed.
const CHANGE_BUFFER: usize = 16_384;
/// A leader's lease is sampled, so an age up to this value only means that no sample was due yet.
const LEADER_AGE_MAX_MS: u64 = 500;

/// Counts the jobs and secrets that were refused because of the quota. Like the counters of the
/// leader's state machine, which has all other refusals, it restarts with each leadership.
#[derive(Debug, Default)]
pub struct Refusals(Mutex<(u64, u64)>);

impl Refusals {
    /// Counts refusals in the leadership that has this view.
    pub fn add(&self, view: &LeaderView, more: u64) {
        let mut counted = self.0.lock();
        let earlier = if counted.0 == view.serial {
            counted.1
        } else {
            0
        };
        *counted = (view.serial, earlier + more);
    }

    /// Returns the refusals in the leadership that has this view.
    pub fn of(&self, view: &LeaderView) -> u64 {
        let counted = self.0.lock();
        if counted.0 == view.serial {
            counted.1
        } else {
            0
        }
    }
}

/// Counts of the objects that the driver currently holds open.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Open {
    pub scheduler_streams: usize,
    pub agent_streams: usize,
    pub timers: usize,
}

/// The number of entries shown from each history until a leader has written its limits to the
/// log.
#[derive(Debug, Clone, Copy)]
pub struct Shown {
    pub completed_frameworks: usize,
    pub completed_tasks_per_framework: usize,
    /// This limit always applies, because the registry keeps all unreachable tasks.
    pub unreachable_tasks_per_framework: usize,
}

impl Shown {
    /// Shows all history if the registry applies the limits itself, so that all members agree.
    pub fn of(self, registry: &Registry) -> Self {
        registry.history_limits().map_or(self, |_| Self {
            completed_frameworks: usize::MAX,
            completed_tasks_per_framework: usize::MAX,
            ..self
        })
    }
}

/// The published state of this member.
#[derive(Debug)]
pub struct Published {
    pub shown: Shown,
    pub settings: Effective,
    /// Held while the settings are derived from a registry, until that registry is the published
    /// one.
    deriving: Mutex<()>,
    registry: ArcSwap<Registry>,
    view: ArcSwap<LeaderView>,
    /// Wakes the job runner when the view has a supply that its waiting jobs have not seen.
    pub new_supply: Notify,
    pki: watch::Sender<Arc<PkiState>>,
    openings: watch::Sender<Arc<Openings>>,
    changes: broadcast::Sender<Arc<Change>>,
    /// Held from the first change of a batch until the registry has them all.
    applying: Mutex<()>,
    /// When the registry was last known to be current, by the steady clock; 0 if that is unknown.
    current_at_ms: AtomicI64,
    /// The registry after the last checkpoint entry, until its digest has been requested.
    pub checkpoint: watch::Sender<Option<Arc<Registry>>>,
    /// The size of the last snapshot, or zero before this process has written or read one.
    snapshot_bytes: AtomicU64,
    scheduler_streams: AtomicUsize,
    agent_streams: AtomicUsize,
    timers: AtomicUsize,
    pub file_certificates: Arc<FileCertificates>,
    /// Set when an operator starts to close the wide opening. Agents that have joined through it
    /// then ask for certificates.
    pub certificates_wanted: watch::Sender<bool>,
    pub timings: Timings,
    pub state_refusals: Refusals,
    /// When this member last knew of a serving leader.
    pub outages: Mutex<Watch>,
    evidence: Mutex<Evidence>,
}

/// The timers for the leader's work.
#[derive(Debug, Default)]
pub struct Timings {
    /// One run of the allocator.
    pub allocation_run: Timer,
    /// The time from the first request for a run until it starts.
    pub allocation_run_latency: Timer,
    /// The time from proposing an entry until it is applied.
    pub state_store: Timer,
}

impl Published {
    /// Creates an empty state.
    pub fn new(shown: Shown) -> Self {
        Self {
            shown,
            settings: Effective::default(),
            deriving: Mutex::default(),
            registry: ArcSwap::from_pointee(Registry::new(Limits::default())),
            view: ArcSwap::default(),
            new_supply: Notify::new(),
            pki: watch::Sender::default(),
            openings: watch::Sender::default(),
            changes: broadcast::Sender::new(CHANGE_BUFFER),
            applying: Mutex::default(),
            current_at_ms: AtomicI64::new(0),
            checkpoint: watch::Sender::default(),
            snapshot_bytes: AtomicU64::new(0),
            scheduler_streams: AtomicUsize::new(0),
            agent_streams: AtomicUsize::new(0),
            timers: AtomicUsize::new(0),
            file_certificates: Arc::default(),
            certificates_wanted: watch::Sender::default(),
            timings: Timings::default(),
            state_refusals: Refusals::default(),
            outages: Mutex::new(Watch::new(clock::now())),
            evidence: Mutex::default(),
        }
    }

    /// Derives the configuration with this handle, instead of from default flags.
    #[must_use]
    pub fn with_settings(self, settings: Effective) -> Self {
        Self { settings, ..self }
    }

    /// Returns the configuration that is in effect, with the settings of the cluster.
    pub fn config(&self) -> Arc<MasterConfig> {
        self.settings.current()
    }

    /// Replaces this master's own configuration, after its files have been read again.
    pub fn set_own_config(&self, own: MasterConfig) {
        self.settings.set_own(own);
        self.refresh_settings();
    }

    /// Derives the configuration again, because this master may have obtained a key.
    pub fn refresh_settings(&self) {
        let _deriving = self.deriving.lock();
        self.settings.derive(&self.registry());
    }

    /// Borrows the current registry. This is cheap, but the guard must be held only briefly.
    pub fn registry(&self) -> Guard<Arc<Registry>> {
        self.registry.load()
    }

    /// Returns the current registry as an owned handle.
    pub fn registry_to_keep(&self) -> Arc<Registry> {
        self.registry.load_full()
    }

    /// Watches the CAs, join tokens and certificates.
    pub fn pki(&self) -> watch::Receiver<Arc<PkiState>> {
        self.pki.subscribe()
    }

    /// Watches the narrow openings.
    pub fn openings(&self) -> watch::Receiver<Arc<Openings>> {
        self.openings.subscribe()
    }

    pub fn set_registry(&self, registry: Registry) {
        let _deriving = self.deriving.lock();
        if !Arc::ptr_eq(self.registry().settings(), registry.settings()) {
            self.settings.derive(&registry);
        }
        self.openings.send_if_modified(|published| {
            let previous = std::mem::replace(published, Arc::clone(registry.openings()));
            !Arc::ptr_eq(&previous, published)
        });
        self.pki.send_if_modified(|published| {
            let changed = !Arc::ptr_eq(published, registry.pki());
            if changed {
                *published = Arc::clone(registry.pki());
            }
            changed
        });
        self.registry.store(Arc::new(registry));
    }

    /// Returns the size of the last snapshot. Before the first one, the registry is small enough to
    /// measure directly.
    pub fn registry_bytes(&self) -> u64 {
        match self.snapshot_bytes() {
            0 => snapshot_bytes(&self.registry_to_keep()) as u64,
            bytes => bytes,
        }
    }

    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_snapshot_bytes(&self, bytes: usize) {
        self.snapshot_bytes.store(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the time since the published registry was last known to be current. It is zero on a
    /// leader that has a quorum, and the time since 1970 if it is unknown.
    pub fn age_ms(&self) -> u64 {
        let current_at = self.current_at_ms.load(Ordering::Relaxed);
        let age = u64::try_from(clock::now().0.saturating_sub(current_at)).unwrap_or(0);
        match self.view.load().term != 0 && age <= LEADER_AGE_MAX_MS {
            true => 0,
            false => age,
        }
    }

    /// Returns how the published registry compares with those of the other masters.
    pub fn standing(&self) -> Standing {
        self.evidence().standing(clock::now(), self.age_ms())
    }

    /// Locks the facts behind [`Self::standing`].
    pub fn evidence(&self) -> MutexGuard<'_, Evidence> {
        self.evidence.lock()
    }

    /// Records that the published registry had all entries that were committed at this time.
    pub(crate) fn note_current(&self, at: Millis) {
        self.current_at_ms.fetch_max(at.0, Ordering::Relaxed);
    }

    /// Returns the leader's current view, or an empty one with term 0 if this member is not the
    /// leader.
    pub fn view(&self) -> Arc<LeaderView> {
        self.view.load_full()
    }

    pub fn set_view(&self, view: LeaderView) {
        self.view.store(Arc::new(view));
    }

    /// Subscribes to future changes of the registry.
    pub fn watch_changes(&self) -> broadcast::Receiver<Arc<Change>> {
        self.changes.subscribe()
    }

    /// Blocks until the registry has all changes that were announced before this call.
    pub fn wait_for_batch(&self) {
        drop(self.begin_batch());
    }

    pub(crate) fn begin_batch(&self) -> MutexGuard<'_, ()> {
        self.applying.lock()
    }

    /// Returns the number of subscribers to changes.
    pub fn change_watchers(&self) -> usize {
        self.changes.receiver_count()
    }

    pub(crate) fn publish_change(&self, change: Change) {
        if self.changes.send(Arc::new(change)).is_err() {
            tracing::trace!("the last operator event stream has closed");
        }
    }

    /// Returns the counts of what the driver holds open.
    pub fn open(&self) -> Open {
        Open {
            scheduler_streams: self.scheduler_streams.load(Ordering::Relaxed),
            agent_streams: self.agent_streams.load(Ordering::Relaxed),
            timers: self.timers.load(Ordering::Relaxed),
        }
    }

    pub fn set_open(&self, open: Open) {
        self.scheduler_streams
            .store(open.scheduler_streams, Ordering::Relaxed);
        self.agent_streams
            .store(open.agent_streams, Ordering::Relaxed);
        self.timers.store(open.timers, Ordering::Relaxed);
    }
}

/// Returns the size that a snapshot of the registry would have.
fn snapshot_bytes(registry: &Registry) -> usize {
    registry.encoded_chunks().map(|chunk| chunk.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_restart_when_the_leader_resumes_in_its_term() {
        let [first, second] = [1, 2].map(|serial| LeaderView {
            term: 7,
            serial,
            ..LeaderView::default()
        });
        let refusals = Refusals::default();
        refusals.add(&first, 2);
        refusals.add(&first, 1);
        assert_eq!((refusals.of(&first), refusals.of(&second)), (3, 0));
        refusals.add(&second, 1);
        assert_eq!(refusals.of(&second), 1);
    }
}
