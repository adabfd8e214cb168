//! The machines of a rolling update, as their cloud group and its clients see them, and what a
//! master does on each: it answers `/ready`, and stops in order on request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caprock_raft_store::{MemberId, Store};
use parking_lot::{Mutex, MutexGuard};

use crate::machine::Machine;

/// The interval at which a member and the group look at each other.
pub const POLL: Duration = Duration::from_millis(10);

/// A handle to the machines. In other scenarios there are none.
#[derive(Clone, Debug, Default)]
pub struct Fleet(Arc<Mutex<Machines>>);

#[derive(Debug, Default)]
pub struct Machines {
    /// The machines that exist, which the name of the group resolves to.
    pub phases: BTreeMap<MemberId, Phase>,
    /// The members that have never been ready. A master keeps this on its disk.
    pub newcomers: BTreeSet<MemberId>,
    /// The cluster's setting.
    pub spare_delay_ms: u64,
}

/// What the master on a machine is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    NotReady,
    Ready,
    /// The group has asked it to stop.
    Stopping,
    /// Its process is about to exit.
    Stopped,
}

impl Fleet {
    pub fn lock(&self) -> MutexGuard<'_, Machines> {
        self.0.lock()
    }

    pub fn ids(&self) -> Vec<MemberId> {
        self.lock().phases.keys().copied().collect()
    }

    pub fn phase(&self, id: MemberId) -> Option<Phase> {
        self.lock().phases.get(&id).copied()
    }

    /// Changes the phase of a machine, unless it is gone.
    pub fn set(&self, id: MemberId, phase: Phase) {
        if let Some(own) = self.lock().phases.get_mut(&id) {
            *own = phase;
        }
    }
}

/// Runs beside a member's store until the group stops it.
pub async fn attend(store: Store<Machine>, fleet: Fleet) {
    let id = store.id();
    store.set_takes_offers(true);
    while fleet.phase(id) != Some(Phase::Stopping) {
        store.set_spare_delay(fleet.lock().spare_delay_ms);
        let is_new = fleet.lock().newcomers.contains(&id);
        if store.why_not_usable().is_none() && (!is_new || store.check_seats().is_ok()) {
            fleet.lock().newcomers.remove(&id);
            fleet.set(id, Phase::Ready);
        } else {
            fleet.set(id, Phase::NotReady);
        }
        tokio::time::sleep(POLL).await;
    }
    // A master stops even if no other member takes over.
    drop(store.retire().await);
    store.offer_vote().await;
    drop(store.retire().await);
    fleet.set(id, Phase::Stopped);
}
