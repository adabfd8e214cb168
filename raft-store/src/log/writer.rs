//! The thread that writes the log, with group commit: it writes all operations in its queue as one
//! batch, syncs once, and then answers all callers.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::time::Duration;

use openraft::entry::RaftEntry;
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use prost::Message;
use rocksdb::WriteBatch;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;

use super::key;
use super::syncs::Syncs;
use super::tail::Tail;
use crate::disk::db::{Db, LOG, META};
use crate::engine::convert::{entry_to_proto, log_id_to_proto, vote_to_proto};
use crate::engine::types::{Entry, LogId, TypeConfig, Vote};
use crate::faults::{self, Fault};
use crate::simulation::World;

/// The maximum size of a batch, which bounds how long its first caller waits.
const BATCH_BYTES: usize = 4 * 1024 * 1024;
/// How long the write of a commit index is delayed after the previous write, so that it can be
/// batched with entries. Any other operation unparks the thread.
const COMMITTED_WAIT: Duration = Duration::from_millis(10);

pub(super) enum Operation {
    Append {
        entries: Vec<(u64, Entry)>,
        done: IOFlushed<TypeConfig>,
    },
    Vote {
        vote: Vote,
        done: oneshot::Sender<io::Result<()>>,
    },
    Committed(Option<LogId>),
    /// Deletes `[from, to)`.
    Truncate {
        from: u64,
        to: u64,
        done: oneshot::Sender<io::Result<()>>,
    },
    Purge {
        upto: LogId,
    },
}

/// A caller that is answered when its batch is on disk.
enum Waiter {
    Append(IOFlushed<TypeConfig>),
    Vote(oneshot::Sender<io::Result<()>>),
    Truncate(oneshot::Sender<io::Result<()>>),
}

impl Waiter {
    /// Returns true, except in a build with injected faults.
    fn wants_sync(&self) -> bool {
        match self {
            Self::Append(_) => !faults::is(Fault::AppendNotSynced),
            Self::Vote(_) => !faults::is(Fault::VoteNotSynced),
            Self::Truncate(_) => true,
        }
    }
}

pub(super) struct Writer {
    pub(super) db: Arc<Db>,
    pub(super) tail: Arc<Mutex<Tail>>,
    pub(super) syncs: Syncs,
    /// The first error. Nothing is written after it: the log would have a gap.
    pub(super) failure: Option<String>,
}

#[derive(Default)]
struct Group {
    batch: WriteBatch,
    waiters: Vec<Waiter>,
    /// The number that `Tail` gave the last entry.
    written: Option<u64>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    /// Whether the batch deletes entries. Deletions are always synced, or a power failure could
    /// leave the next write on disk without them.
    deletes: bool,
}

impl Writer {
    /// Runs until the last handle of the log store is dropped.
    pub(super) fn run(mut self, queue: &Receiver<Operation>) {
        while let Ok(first) = queue.recv() {
            let mut group = Group::default();
            self.add(&mut group, first);
            let mut open = true;
            while open && group.batch.size_in_bytes() < BATCH_BYTES {
                match queue.try_recv() {
                    Ok(operation) => self.add(&mut group, operation),
                    Err(TryRecvError::Empty | TryRecvError::Disconnected) => open = false,
                }
            }
            self.finish(group);
            if !open {
                std::thread::park_timeout(COMMITTED_WAIT);
            }
        }
    }

    /// Runs like `run`, but the simulator decides how long a sync takes.
    pub(super) async fn run_simulated(
        mut self,
        mut queue: UnboundedReceiver<Operation>,
        world: Arc<dyn World>,
    ) {
        while let Some(first) = queue.recv().await {
            let mut group = Group::default();
            self.add(&mut group, first);
            while let Ok(operation) = queue.try_recv() {
                self.add(&mut group, operation);
            }
            // The batch is written but not synced, so a simulated crash may lose all or part of it.
            self.write(std::mem::take(&mut group.batch), false);
            if !group.waiters.is_empty() {
                self.syncs.begin();
            }
            tokio::time::sleep(world.sync_time()).await;
            self.syncs.end();
            self.finish(group);
        }
    }

    fn add(&self, group: &mut Group, operation: Operation) {
        let meta = self.db.family(META);
        let log = self.db.family(LOG);
        match operation {
            Operation::Append { entries, done } => {
                for (number, entry) in entries {
                    // `Tail` takes the last number to mean that all earlier entries are written.
                    assert!(
                        group.written < Some(number),
                        "write {number} is out of order"
                    );
                    let bytes = entry_to_proto(&entry).encode_to_vec();
                    group.batch.put_cf(log, key::entry(entry.index()), bytes);
                    group.written = Some(number);
                }
                group.waiters.push(Waiter::Append(done));
            }
            Operation::Vote { vote, done } => {
                group
                    .batch
                    .put_cf(meta, key::VOTE, vote_to_proto(&vote).encode_to_vec());
                group.vote = Some(vote);
                group.waiters.push(Waiter::Vote(done));
            }
            Operation::Committed(Some(id)) => {
                let bytes = log_id_to_proto(&id).encode_to_vec();
                group.batch.put_cf(meta, key::COMMITTED, bytes);
                group.committed = Some(id);
            }
            Operation::Committed(None) => group.batch.delete_cf(meta, key::COMMITTED),
            Operation::Truncate { from, to, done } => {
                group.deletes = true;
                if !faults::is(Fault::TruncateForgotten) {
                    for index in from..to {
                        group.batch.delete_cf(log, key::entry(index));
                    }
                }
                group.waiters.push(Waiter::Truncate(done));
            }
            Operation::Purge { upto } => {
                group.deletes = true;
                let bytes = log_id_to_proto(&upto).encode_to_vec();
                group.batch.put_cf(meta, key::PURGED, bytes);
                if !faults::is(Fault::PurgeForgotten) {
                    let end = key::entry(upto.index() + 1);
                    group.batch.delete_range_cf(log, key::entry(0), end);
                }
            }
        }
    }

    fn write(&mut self, batch: WriteBatch, sync: bool) {
        if self.failure.is_some() {
            return;
        }
        if sync {
            self.syncs.begin();
        }
        let written = self.db.write(batch, sync);
        if sync {
            self.syncs.end();
        }
        if let Err(error) = written {
            tracing::error!(
                path = %self.db.path().display(),
                %error,
                "cannot write the log; stopping this member. Check the disk, then restart it"
            );
            self.failure = Some(error.to_string());
        }
    }

    fn finish(&mut self, group: Group) {
        // No caller waits for a committed index: it is synced with the next entry.
        let sync = group.deletes || group.waiters.iter().any(Waiter::wants_sync);
        self.write(group.batch, sync);
        if self.failure.is_none() {
            let mut tail = self.tail.lock();
            if let Some(number) = group.written {
                tail.written(number);
            }
            if let Some(vote) = group.vote {
                tail.vote = Some(vote);
            }
            tail.written_committed = group.committed.or(tail.written_committed);
        }
        for waiter in group.waiters {
            let result = match &self.failure {
                None => Ok(()),
                Some(error) => Err(io::Error::other(error.clone())),
            };
            match waiter {
                Waiter::Append(done) => done.io_completed(result),
                // Sending fails if the engine was stopped in the meantime.
                Waiter::Vote(done) | Waiter::Truncate(done) => drop(done.send(result)),
            }
        }
    }
}
