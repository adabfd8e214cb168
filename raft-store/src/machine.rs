//! The state machine that the store drives, and its type-erased form. openraft sees only the erased
//! form, so it is compiled once, in this crate.

use std::any::Any;

use bytes::Bytes;

use crate::{ApplyError, LogIndex};

/// A committed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Its index in the log.
    pub index: LogIndex,
    /// The term in which it was proposed.
    pub term: u64,
    /// The command itself.
    pub command: Bytes,
}

/// The replicated state, which every member computes from the committed commands.
pub trait StateMachine: Send + 'static {
    /// The result of a command, which is returned to the proposer.
    type Outcome: Send + 'static;

    /// Applies consecutive committed commands in order, and returns one outcome for each.
    ///
    /// It must be deterministic: no clock, randomness or hash order. An error means that this
    /// member cannot understand a command; the store then stops with that message.
    fn apply(&mut self, batch: &[Committed]) -> Result<Vec<Self::Outcome>, ApplyError>;

    /// Returns the command that starts the log of a new cluster with this ID, or `None` once it is
    /// applied. The first leader proposes it before it starts serving.
    fn first_command(&self, _cluster_id: &str) -> Option<Bytes> {
        None
    }

    /// Returns the log revision that the applied commands have committed, or 0.
    fn revision(&self) -> u32 {
        0
    }

    /// Returns the command that commits this log revision. The leader proposes it once every member
    /// allows the revision.
    fn raise_command(&self, _revision: u32) -> Option<Bytes> {
        None
    }

    /// Returns a cheap frozen view, which another thread writes while `apply` continues.
    fn freeze(&self) -> Box<dyn FrozenState>;

    /// Replaces the whole state with a snapshot, given as the chunks that `FrozenState::write`
    /// produced.
    fn restore(
        &mut self,
        chunks: &mut dyn Iterator<Item = anyhow::Result<Bytes>>,
    ) -> anyhow::Result<()>;
}

/// A frozen view of a state machine.
pub trait FrozenState: Send {
    /// Writes the state in chunks of about 64 to 256 KiB, and at most 4 MiB. `restore` receives the
    /// same chunks.
    fn write(
        self: Box<Self>,
        sink: &mut dyn FnMut(Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<()>;
}

pub(crate) type AnyOutcome = Box<dyn Any + Send>;

/// A state machine whose outcome type is hidden.
pub(crate) trait ErasedMachine: Send {
    fn apply(&mut self, batch: &[Committed]) -> Result<Vec<AnyOutcome>, ApplyError>;
    fn first_command(&self, cluster_id: &str) -> Option<Bytes>;
    fn revision(&self) -> u32;
    fn raise_command(&self, revision: u32) -> Option<Bytes>;
    fn freeze(&self) -> Box<dyn FrozenState>;
    fn restore(
        &mut self,
        chunks: &mut dyn Iterator<Item = anyhow::Result<Bytes>>,
    ) -> anyhow::Result<()>;
}

pub(crate) struct Erased<S>(pub(crate) S);

impl<S: StateMachine> ErasedMachine for Erased<S> {
    fn apply(&mut self, batch: &[Committed]) -> Result<Vec<AnyOutcome>, ApplyError> {
        let outcomes = self.0.apply(batch)?;
        Ok(outcomes
            .into_iter()
            .map(|outcome| Box::new(outcome) as AnyOutcome)
            .collect())
    }

    fn first_command(&self, cluster_id: &str) -> Option<Bytes> {
        self.0.first_command(cluster_id)
    }

    fn revision(&self) -> u32 {
        self.0.revision()
    }

    fn raise_command(&self, revision: u32) -> Option<Bytes> {
        self.0.raise_command(revision)
    }

    fn freeze(&self) -> Box<dyn FrozenState> {
        self.0.freeze()
    }

    fn restore(
        &mut self,
        chunks: &mut dyn Iterator<Item = anyhow::Result<Bytes>>,
    ) -> anyhow::Result<()> {
        self.0.restore(chunks)
    }
}
