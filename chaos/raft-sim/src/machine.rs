//! The real registry as the state machine, with its events recorded.

use bytes::{Bytes, BytesMut};
use caprock_model::Millis;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{Entry, SnapshotChunk};
use caprock_raft_store::{ApplyError, Committed, FrozenState, MemberId, StateMachine};
use caprock_registry::{Limits, Outcome, Registry};
use prost::Message;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::event::{Applied, What};
use crate::faults::{self, Fault};
use crate::leading::Stamp;
use crate::world::World;

/// The chunk size is small, so that a snapshot has many chunks.
const PIECE_BYTES: usize = 2 * 1024;

/// Where bandwidth is limited, a snapshot starts with these chunks, so that sending it takes time.
static PADDING: [u8; 32 * 1024] = [0xff; 32 * 1024];
const PADDING_PIECES: usize = 3;

/// The shared registry of one incarnation of a member.
pub type Shared = Arc<Mutex<Registry>>;

/// Applies entries to the registry and records each.
#[derive(Debug)]
pub struct Machine {
    member: MemberId,
    registry: Registry,
    shared: Shared,
    world: World,
}

impl Machine {
    /// Creates a machine with an empty registry.
    pub fn new(member: MemberId, world: World) -> Self {
        let registry = Registry::new(Limits::default());
        Self {
            member,
            shared: Arc::new(Mutex::new(registry.clone())),
            registry,
            world,
        }
    }

    /// Returns a handle to the registry.
    pub fn shared(&self) -> Shared {
        self.shared.clone()
    }

    fn publish(&self) {
        let mut shared = self.shared.lock();
        *shared = self.registry.clone();
    }

    fn apply_one(&mut self, committed: &Committed) -> Result<Outcome, ApplyError> {
        let unreadable = |error: &dyn std::fmt::Display| {
            ApplyError(format!("entry {}: {error}", committed.index))
        };
        let mut entry =
            Entry::decode(committed.command.clone()).map_err(|error| unreadable(&error))?;
        let stamp = Stamp::decode(committed.command.clone()).map_err(|error| unreadable(&error))?;
        let key = entry.idempotency_key.clone();
        let repeated = self.registry.remembered(&key).is_some();
        if repeated && faults::is(Fault::KeysForgotten) {
            entry.idempotency_key.clear();
        }
        let outcome = self.registry.apply(committed.index.0, &entry);
        let outcome = outcome.map_err(|error| unreadable(&error))?;
        self.world.record(What::Applied(Applied {
            member: self.member,
            index: committed.index.0,
            term: committed.term,
            proposal: stamp.proposal,
            key,
            hash: hash(&committed.command),
            first: first_of(&outcome),
            rejection: rejection_of(&outcome),
            registry: self.registry.clone(),
        }));
        Ok(outcome)
    }
}

/// Returns the index of the original, if the outcome belongs to a duplicate.
pub fn first_of(outcome: &Outcome) -> Option<u64> {
    match outcome {
        Outcome::Duplicate { first, .. } => Some(*first),
        _ => None,
    }
}

/// Returns why the command, or one of its tasks, was rejected.
pub fn rejection_of(outcome: &Outcome) -> Option<String> {
    let of_task = match outcome {
        Outcome::Launched { rejected, .. } => rejected.first().map(|(_, why)| why.to_string()),
        Outcome::Recorded { ignored } => ignored.first().map(|(_, _, why)| why.to_string()),
        Outcome::Duplicate { rejected_tasks, .. } => {
            rejected_tasks.first().map(|(_, why)| why.to_string())
        }
        _ => None,
    };
    outcome.rejection().or(of_task)
}

/// Computes an FNV-1a hash.
fn hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

impl StateMachine for Machine {
    type Outcome = Outcome;

    fn apply(&mut self, batch: &[Committed]) -> Result<Vec<Outcome>, ApplyError> {
        let outcomes = batch.iter().map(|committed| self.apply_one(committed));
        let outcomes = outcomes.collect();
        self.publish();
        outcomes
    }

    fn revision(&self) -> u32 {
        self.registry.revision()
    }

    fn raise_command(&self, revision: u32) -> Option<Bytes> {
        let mut entry = caprock_registry::entry(Millis(0), Command::RaiseRevision(revision));
        // The oracles identify a command by its key.
        entry.idempotency_key = format!("revision-{revision}");
        Some(entry.encode_to_vec().into())
    }

    fn freeze(&self) -> Box<dyn FrozenState> {
        let is_padded = self.world.plan().bytes_per_second.is_some();
        Box::new(Frozen(self.registry.clone(), is_padded))
    }

    fn restore(
        &mut self,
        chunks: &mut dyn Iterator<Item = anyhow::Result<Bytes>>,
    ) -> anyhow::Result<()> {
        let mut unpacked = Vec::new();
        for piece in chunks {
            let mut piece = piece?;
            while !piece.is_empty() && piece != PADDING[..] {
                unpacked.push(SnapshotChunk::decode_length_delimited(&mut piece)?);
            }
        }
        self.registry = Registry::restore(unpacked)?;
        self.publish();
        self.world.record(What::Restored {
            member: self.member,
            registry: self.registry.clone(),
        });
        Ok(())
    }
}

/// A registry, and whether its snapshot is padded.
struct Frozen(Registry, bool);

impl FrozenState for Frozen {
    fn write(
        self: Box<Self>,
        sink: &mut dyn FnMut(Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if self.1 {
            (0..PADDING_PIECES).try_for_each(|_| sink(Bytes::from_static(&PADDING)))?;
        }
        let mut piece = BytesMut::new();
        for chunk in self.0.encoded_chunks() {
            piece.extend_from_slice(&chunk);
            if piece.len() >= PIECE_BYTES {
                sink(piece.split().freeze())?;
            }
        }
        if piece.is_empty() {
            Ok(())
        } else {
            sink(piece.freeze())
        }
    }
}
