//! The registry as the state machine of the replicated log.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use caprock_process::{clock, threads};
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::{CreateCluster, Entry, SnapshotChunk, entry};
use caprock_raft_store::{
    ApplyError, CHUNK_BYTES_MAX, Committed, FrozenState, Leadership, StateMachine, Store,
};
use caprock_registry::{FORMAT, Limits, Outcome, Registry};

use crate::published::Published;
use crate::published::change::Change;

/// The replicated log with the registry on top.
pub type RegistryStore = Store<RegistryMachine>;

/// Questions about this member's role in the quorum.
pub trait Leading {
    /// Returns the current leader as known to this member.
    fn current_leadership(&self) -> Leadership;

    /// Returns whether this member is the leader, even if its lease is in doubt.
    fn leads(&self) -> bool {
        self.current_leadership().leading_term().is_some()
    }

    /// Returns whether this member may answer for the cluster at this moment.
    fn is_serving(&self) -> bool;
}

impl Leading for RegistryStore {
    fn current_leadership(&self) -> Leadership {
        self.leadership().borrow().clone()
    }

    fn is_serving(&self) -> bool {
        self.leads() && self.has_quorum_lease()
    }
}

/// Snapshot chunks are packed into pieces of about this size.
const PIECE_BYTES: usize = 128 * 1024;

/// Applies committed entries and publishes the registry after each batch.
#[derive(Debug)]
pub struct RegistryMachine {
    registry: Registry,
    published: Arc<Published>,
}

impl RegistryMachine {
    /// Creates an empty registry that publishes its state to `published`.
    pub fn new(published: Arc<Published>) -> Self {
        Self {
            registry: Registry::new(Limits::default()),
            published,
        }
    }

    /// Converts a registry to the form that is written to a snapshot.
    pub fn frozen(registry: Registry, published: Arc<Published>) -> Box<dyn FrozenState> {
        Box::new(FrozenRegistry {
            registry,
            published,
        })
    }

    /// Applies entries and publishes the result. From the first potentially slow entry on, the work
    /// moves off the Raft thread so that heartbeats continue.
    fn apply_all(
        &mut self,
        batch: &[Committed],
        outcomes: &mut Vec<Outcome>,
        has_stepped_aside: bool,
    ) -> Result<(), ApplyError> {
        for (place, committed) in batch.iter().enumerate() {
            let entry = decode(committed)?;
            if !has_stepped_aside && !costs_by_size(&entry) {
                return threads::compute(true, || self.apply_all(&batch[place..], outcomes, true));
            }
            outcomes.push(self.apply_one(committed, entry)?);
        }
        self.published.set_registry(self.registry.clone());
        Ok(())
    }

    fn apply_one(
        &mut self,
        committed: &Committed,
        entry: Box<Entry>,
    ) -> Result<Outcome, ApplyError> {
        let watched = self.published.change_watchers() > 0;
        let before = watched.then(|| self.registry.clone());
        let outcome = self
            .registry
            .apply(committed.index.0, &entry)
            .map_err(|error| ApplyError(format!("entry {}: {error}", committed.index)))?;
        if entry.checkpoint {
            let kept = Arc::new(self.registry.clone());
            self.published.checkpoint.send_replace(Some(kept));
        }
        if let Some(before) = before {
            let after = self.registry.clone();
            self.published.publish_change(Change {
                index: committed.index.0,
                entry: *entry,
                before,
                after,
            });
        }
        Ok(outcome)
    }
}

/// Decodes into a box, because an entry is as large as its largest command and each move copies it.
fn decode(committed: &Committed) -> Result<Box<Entry>, ApplyError> {
    let mut entry = Box::<Entry>::default();
    let merged = entry.merge_protobuf((&committed.command).into());
    merged.map(|()| entry).map_err(|error| {
        ApplyError(format!(
            "cannot decode log entry {}: {error}",
            committed.index
        ))
    })
}

/// Returns whether an entry's cost is proportional to its size. A small entry that removes a
/// framework may terminate a hundred thousand tasks.
fn costs_by_size(entry: &Entry) -> bool {
    use entry::Command;
    matches!(
        entry.command,
        Some(
            Command::Launch(_)
                | Command::RecordUpdates(_)
                | Command::AcknowledgeTask(_)
                | Command::RequestKill(_)
                | Command::WriteJobs(_)
                | Command::ReviveRoles(_)
                | Command::UpdateWeights(_)
        )
    )
}

impl StateMachine for RegistryMachine {
    type Outcome = Outcome;

    fn apply(&mut self, batch: &[Committed]) -> Result<Vec<Outcome>, ApplyError> {
        let bytes = batch.iter().map(|committed| committed.command.len()).sum();
        let is_large = threads::is_large(bytes);
        let mut outcomes = Vec::with_capacity(batch.len());
        let published = Arc::clone(&self.published);
        let _applying = published.begin_batch();
        threads::compute(is_large, || self.apply_all(batch, &mut outcomes, is_large))?;
        Ok(outcomes)
    }

    fn first_command(&self, cluster_id: &str) -> Option<Bytes> {
        if self.registry.cluster_id().is_some() {
            return None;
        }
        let entry = Entry {
            format: FORMAT,
            time_ms: clock::now().0,
            command: Some(entry::Command::CreateCluster(CreateCluster {
                cluster_id: cluster_id.to_owned(),
            })),
            ..Entry::default()
        };
        Some(entry.to_protobuf().into())
    }

    fn revision(&self) -> u32 {
        self.registry.revision()
    }

    fn raise_command(&self, revision: u32) -> Option<Bytes> {
        let entry = caprock_registry::entry(clock::now(), entry::Command::RaiseRevision(revision));
        Some(entry.to_protobuf().into())
    }

    fn freeze(&self) -> Box<dyn FrozenState> {
        Box::new(FrozenRegistry {
            registry: self.registry.clone(),
            published: Arc::clone(&self.published),
        })
    }

    fn restore(
        &mut self,
        chunks: &mut dyn Iterator<Item = anyhow::Result<Bytes>>,
    ) -> anyhow::Result<()> {
        let (mut bytes, mut read, mut rest) = (0, Ok(()), BytesMut::new());
        // Decode one piece at a time, because all chunks together would take more memory than the
        // registry.
        let pieces = chunks.map_while(|piece| {
            let piece = piece.inspect(|piece| bytes += piece.len());
            let unpacked = piece.and_then(|piece| unpack(&mut rest, &piece));
            unpacked.map_err(|error| read = Err(error)).ok()
        });
        let restored = Registry::restore(pieces.flatten());
        read?;
        anyhow::ensure!(rest.is_empty(), "the snapshot ends inside a record");
        self.registry = restored?;
        self.published.set_snapshot_bytes(bytes);
        self.published.set_registry(self.registry.clone());
        Ok(())
    }
}

struct FrozenRegistry {
    registry: Registry,
    published: Arc<Published>,
}

impl FrozenState for FrozenRegistry {
    fn write(
        self: Box<Self>,
        sink: &mut dyn FnMut(Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut bytes = 0;
        let mut sink = |piece: Bytes| {
            bytes += piece.len();
            // A record that exceeds the limit of the log continues in the next pieces.
            let mut parts = piece.chunks(CHUNK_BYTES_MAX);
            parts.try_for_each(|part| sink(piece.slice_ref(part)))
        };
        let mut piece = BytesMut::new();
        for chunk in self.registry.encoded_chunks() {
            piece.extend_from_slice(&chunk);
            if piece.len() >= PIECE_BYTES {
                sink(piece.split().freeze())?;
            }
        }
        if !piece.is_empty() {
            sink(piece.freeze())?;
        }
        self.published.set_snapshot_bytes(bytes);
        Ok(())
    }
}

/// Decodes the chunks that end in this piece. `rest` holds the start of an incomplete one.
fn unpack(rest: &mut BytesMut, piece: &[u8]) -> anyhow::Result<Vec<SnapshotChunk>> {
    rest.extend_from_slice(piece);
    let mut chunks = Vec::new();
    while !rest.is_empty() {
        let mut body = &rest[..];
        let length = prost::decode_length_delimiter(&mut body)?;
        if body.len() < length {
            break;
        }
        chunks.push(SnapshotChunk::from_delimited(&mut *rest)?);
    }
    Ok(chunks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::published::Shown;

    fn machine() -> RegistryMachine {
        RegistryMachine::new(Arc::new(Published::new(Shown {
            completed_frameworks: 1,
            completed_tasks_per_framework: 1,
            unreachable_tasks_per_framework: 1,
        })))
    }

    fn snapshot(machine: &RegistryMachine) -> Vec<Bytes> {
        let mut pieces = Vec::new();
        let keep = &mut |piece| {
            pieces.push(piece);
            Ok(())
        };
        machine.freeze().write(keep).unwrap();
        pieces
    }

    #[test]
    fn the_size_of_the_registry_is_that_of_its_snapshot() {
        let mut machine = machine();
        let published = Arc::clone(&machine.published);
        let measured = published.registry_bytes();
        let pieces = snapshot(&machine);
        let written: usize = pieces.iter().map(Bytes::len).sum();
        assert!(written > 0);
        assert_eq!(measured, written as u64);
        published.set_snapshot_bytes(0);
        machine.restore(&mut pieces.into_iter().map(Ok)).unwrap();
        assert_eq!(published.snapshot_bytes(), written as u64);
    }

    #[test]
    fn record_larger_than_a_piece_is_split_and_restored() {
        let mut large = machine();
        let cluster_id = "x".repeat(2 * CHUNK_BYTES_MAX);
        let command = large.first_command(&cluster_id).unwrap();
        let entry = Entry::from_protobuf(&command).unwrap();
        large.registry.apply(1, &entry).unwrap();
        let pieces = snapshot(&large);
        let sizes: Vec<usize> = pieces.iter().map(Bytes::len).collect();
        assert_eq!(sizes[..2], [CHUNK_BYTES_MAX; 2]);

        let mut restored = machine();
        let mut cut = pieces[..2].iter().cloned().map(Ok);
        let error = restored.restore(&mut cut).unwrap_err();
        assert_eq!(error.to_string(), "the snapshot ends inside a record");
        let mut whole = pieces.iter().cloned().map(Ok);
        restored.restore(&mut whole).unwrap();
        assert!(snapshot(&restored) == pieces, "the registries differ");
    }

    #[test]
    fn watcher_that_begins_during_a_batch_misses_no_change() {
        let mut machine = machine();
        let published = Arc::clone(&machine.published);
        let nothing = entry::Command::RecordUpdates(Default::default());
        let nothing = caprock_registry::entry(clock::now(), nothing).to_protobuf();
        let first = machine.first_command("cluster").unwrap();
        let commands = std::iter::once(first).chain(std::iter::repeat_n(nothing.into(), 5_000));
        let batch = (1..).zip(commands).map(|(index, command)| Committed {
            index: caprock_raft_store::LogIndex(index),
            term: 1,
            command,
        });
        let batch: Vec<Committed> = batch.collect();
        let mut early = published.watch_changes();
        std::thread::scope(|scope| {
            scope.spawn(|| machine.apply(&batch).unwrap());
            // A watcher that begins now does not receive this change, so its registry must have it.
            let announced = early.blocking_recv().unwrap().index;
            published.wait_for_batch();
            assert!(published.registry().applied() >= announced);
        });
    }

    #[test]
    fn unreadable_piece_is_reported_at_any_position() {
        let mut machine = machine();
        let whole = snapshot(&machine);
        for place in 0..=whole.len() {
            let mut pieces: Vec<_> = whole.iter().cloned().map(Ok).collect();
            pieces.insert(place, Err(anyhow::anyhow!("wrong checksum")));
            let error = machine.restore(&mut pieces.into_iter()).unwrap_err();
            assert_eq!(error.to_string(), "wrong checksum");
        }
    }
}
