//! Begins the quarantine of a recovery, between the replay of the log and the new snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use caprock_job_runner::quarantine;
use caprock_jobs::view::quarantine::Restart;
use caprock_master_state::machine::RegistryMachine;
use caprock_master_state::published::Published;
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::Entry;
use caprock_raft_store::{ApplyError, Committed, FrozenState, StateMachine};
use caprock_registry::{Outcome, Registry};

/// A machine whose snapshot is the first state of a recovered cluster.
pub(super) struct Quarantining {
    machine: RegistryMachine,
    restart: Restart,
    pub published: Arc<Published>,
    /// The time of the last entry that was applied, or 0.
    pub last_entry_ms: Arc<AtomicI64>,
}

impl Quarantining {
    pub fn new(restart: Restart) -> Self {
        let (machine, published) = super::machine();
        Self {
            machine,
            restart,
            published,
            last_entry_ms: Arc::default(),
        }
    }
}

impl StateMachine for Quarantining {
    type Outcome = Outcome;

    fn apply(&mut self, batch: &[Committed]) -> Result<Vec<Outcome>, ApplyError> {
        // The machine reports an entry that cannot be decoded.
        if let Some(Ok(last)) = batch.last().map(|it| Entry::from_protobuf(&it.command)) {
            self.last_entry_ms.store(last.time_ms, Ordering::Relaxed);
        }
        self.machine.apply(batch)
    }

    fn freeze(&self) -> Box<dyn FrozenState> {
        let mut registry = Registry::clone(&self.published.registry());
        quarantine::begin(&mut registry, self.restart);
        RegistryMachine::frozen(registry, Arc::clone(&self.published))
    }

    fn restore(
        &mut self,
        chunks: &mut dyn Iterator<Item = anyhow::Result<Bytes>>,
    ) -> anyhow::Result<()> {
        self.machine.restore(chunks)
    }
}
