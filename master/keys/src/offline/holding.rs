//! Begins the hold of a recovery, between the replay of the log and the new snapshot.

use std::sync::Arc;

use bytes::Bytes;
use caprock_job_runner::quarantine;
use caprock_jobs::view::quarantine::Restart;
use caprock_master_state::machine::RegistryMachine;
use caprock_master_state::published::Published;
use caprock_raft_store::{ApplyError, Committed, FrozenState, StateMachine};
use caprock_registry::{Outcome, Registry};

/// A machine whose snapshot is the first state of a recovered cluster.
pub(super) struct Holding(pub RegistryMachine, pub Arc<Published>);

impl StateMachine for Holding {
    type Outcome = Outcome;

    fn apply(&mut self, batch: &[Committed]) -> Result<Vec<Outcome>, ApplyError> {
        self.0.apply(batch)
    }

    fn freeze(&self) -> Box<dyn FrozenState> {
        let mut registry = Registry::clone(&self.1.registry());
        quarantine::begin(&mut registry, Restart::Recovery);
        RegistryMachine::frozen(registry, Arc::clone(&self.1))
    }

    fn restore(
        &mut self,
        chunks: &mut dyn Iterator<Item = anyhow::Result<Bytes>>,
    ) -> anyhow::Result<()> {
        self.0.restore(chunks)
    }
}
