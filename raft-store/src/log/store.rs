//! Implements the log storage of openraft with `Tail` (memory), `Writer` (queue) and RocksDB.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;

use anyhow::{Context, anyhow};
use openraft::LogState;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use rocksdb::IteratorMode;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::syncs::Syncs;
use super::tail::Tail;
use super::writer::{Operation, Writer};
use super::{LogBounds, key};
use crate::disk::db::{Db, LOG, META, describe};
use crate::engine::convert::{log_id_from_proto, vote_from_proto};
use crate::engine::types::{Entry, LogId, TypeConfig, Vote};
use crate::simulation::World;

use caprock_proto::caprock::raft as pb;

/// A handle of the log. The writer thread ends when the last handle is dropped.
#[derive(Clone)]
pub(crate) struct LogStore {
    pub(super) db: Arc<Db>,
    pub(super) tail: Arc<Mutex<Tail>>,
    queue: Arc<Queue>,
    syncs: Syncs,
    highest_index: Arc<AtomicU64>,
}

/// Read access to the bounds of a log.
#[derive(Clone, Debug)]
pub(crate) struct LogView(Arc<Mutex<Tail>>);

impl LogView {
    /// Returns the current bounds, the committed entry and the vote that is on disk.
    pub(crate) fn bounds(&self) -> LogBounds {
        let tail = self.0.lock();
        LogBounds {
            purged: tail.purged,
            last: tail.last,
            vote: tail.vote,
            committed: tail.committed,
        }
    }

    /// Returns the last entry that a restart would know to be committed.
    pub(crate) fn written_committed(&self) -> Option<LogId> {
        let tail = self.0.lock();
        tail.written_committed.max(tail.purged)
    }
}

/// The queue of the writer thread. Dropping the last handle waits for the thread, so that it no
/// longer uses the database when the process ends.
struct Queue {
    operations: Option<Operations>,
    writer: Option<JoinHandle<()>>,
}

/// The sender to the writer thread, or to the writer task of a simulation.
enum Operations {
    Thread(Sender<Operation>),
    Task(UnboundedSender<Operation>),
}

impl Operations {
    fn send(&self, operation: Operation) -> bool {
        match self {
            Self::Thread(queue) => queue.send(operation).is_ok(),
            Self::Task(queue) => queue.send(operation).is_ok(),
        }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.operations.take();
        if let Some(Err(_)) = self.writer.take().map(JoinHandle::join) {
            tracing::error!("the log writer thread panicked");
        }
    }
}

impl LogStore {
    /// Reads the first and last entry of the log and starts the writer.
    pub(crate) fn open(db: Arc<Db>, world: Option<Arc<dyn World>>) -> anyhow::Result<Self> {
        let tail = load(&db)?;
        let highest_index = Arc::new(AtomicU64::new(tail.last.map_or(0, |id| id.index())));
        let tail = Arc::new(Mutex::new(tail));
        let syncs = Syncs::default();
        let writer = Writer {
            db: db.clone(),
            tail: tail.clone(),
            syncs: syncs.clone(),
            failure: None,
        };
        let queue = match world {
            Some(world) => start_task(writer, world),
            None => start_thread(writer)?,
        };
        Ok(Self {
            db,
            tail,
            queue: Arc::new(queue),
            syncs,
            highest_index,
        })
    }

    /// Returns the current bounds, vote and committed entry.
    pub(crate) fn state(&self) -> LogBounds {
        self.view().bounds()
    }

    /// Returns a view of the bounds that does not keep the database open.
    pub(crate) fn view(&self) -> LogView {
        LogView(self.tail.clone())
    }

    /// Returns the highest index that the log has had since it was opened.
    pub(crate) fn highest_index(&self) -> Arc<AtomicU64> {
        self.highest_index.clone()
    }

    /// Returns the measured sync latencies.
    pub(crate) fn syncs(&self) -> Syncs {
        self.syncs.clone()
    }

    pub(super) fn tail(&self) -> MutexGuard<'_, Tail> {
        self.tail.lock()
    }

    /// Queues an operation, and waits until it is on disk.
    async fn write(
        &self,
        operation: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Operation,
    ) -> io::Result<()> {
        let (done, written) = oneshot::channel();
        self.enqueue(operation(done))?;
        written
            .await
            .map_err(|_| io::Error::other("the log writer thread has exited"))?
    }

    fn enqueue(&self, operation: Operation) -> io::Result<()> {
        let is_urgent = !matches!(operation, Operation::Committed(_));
        let sent = self
            .queue
            .operations
            .as_ref()
            .map(|queue| queue.send(operation));
        if is_urgent && let Some(writer) = &self.queue.writer {
            writer.thread().unpark();
        }
        match sent {
            Some(true) => Ok(()),
            _ => Err(io::Error::other("the log writer thread has exited")),
        }
    }
}

fn start_thread(writer: Writer) -> anyhow::Result<Queue> {
    let (queue, operations) = channel();
    let thread = std::thread::Builder::new()
        .name("raft-log".to_owned())
        .spawn(move || writer.run(&operations))
        .context("cannot start the log writer thread")?;
    Ok(Queue {
        operations: Some(Operations::Thread(queue)),
        writer: Some(thread),
    })
}

fn start_task(writer: Writer, world: Arc<dyn World>) -> Queue {
    let (queue, operations) = unbounded_channel();
    // The task ends when the queue is closed or the simulated process ends.
    drop(tokio::spawn(writer.run_simulated(operations, world)));
    Queue {
        operations: Some(Operations::Task(queue)),
        writer: None,
    }
}

fn load(db: &Db) -> anyhow::Result<Tail> {
    let purged = load_log_id(db, key::PURGED)?;
    let committed = load_log_id(db, key::COMMITTED)?;
    let vote = match db.get(META, key::VOTE)? {
        Some(bytes) => Some(decode_vote(&bytes)?),
        None => None,
    };
    let mut from_end = db.rocks().iterator_cf(db.family(LOG), IteratorMode::End);
    let last = match from_end.next() {
        Some(item) => {
            let (_, bytes) = item.map_err(|error| anyhow!(describe(&error)))?;
            let entry = pb::Entry::decode(bytes.as_ref())?;
            let id = entry.id.context("the last log entry has no id")?;
            Some(log_id_from_proto(&id))
        }
        None => None,
    };
    let last = last.max(purged);
    Ok(Tail {
        purged,
        last,
        vote,
        committed,
        written_committed: committed,
        ..Tail::default()
    })
}

fn load_log_id(db: &Db, key: &[u8]) -> anyhow::Result<Option<LogId>> {
    let Some(bytes) = db.get(META, key)? else {
        return Ok(None);
    };
    let id = pb::LogId::decode(bytes.as_slice())?;
    Ok(Some(log_id_from_proto(&id)))
}

fn decode_vote(bytes: &[u8]) -> anyhow::Result<Vote> {
    let vote = pb::Vote::decode(bytes)?;
    Ok(vote_from_proto(Some(&vote))?)
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let tail = self.tail();
        Ok(LogState {
            last_purged_log_id: tail.purged,
            last_log_id: tail.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let stored = self.tail().vote;
        assert!(
            stored.is_none_or(|stored| stored.leader_id.term <= vote.leader_id.term),
            "vote {vote} would replace {stored:?}, which has a later term"
        );
        self.write(|done| Operation::Vote { vote: *vote, done })
            .await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.tail().committed = committed;
        self.enqueue(Operation::Committed(committed))
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.tail().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut numbered = Vec::new();
        {
            let mut tail = self.tail();
            for entry in entries {
                assert!(
                    tail.purged
                        .is_none_or(|purged| purged.index() < entry.index()),
                    "entry {} is appended to the purged part of the log",
                    entry.index()
                );
                numbered.push((tail.push(entry.clone()), entry));
            }
            let last = tail.last.map_or(0, |id| id.index());
            self.highest_index.fetch_max(last, Ordering::AcqRel);
        }
        self.enqueue(Operation::Append {
            entries: numbered,
            done: callback,
        })
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let from = last_log_id.as_ref().map_or(0, |id| id.index() + 1);
        let to = {
            let mut tail = self.tail();
            let to = tail.last.as_ref().map_or(0, |id| id.index() + 1);
            if from >= to {
                return Ok(());
            }
            tail.truncate_after(last_log_id);
            to
        };
        // The engine may install a snapshot next, which does not pass through the writer's queue.
        // A crash must not leave that snapshot beside the entries that contradict it.
        self.write(|done| Operation::Truncate { from, to, done })
            .await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.tail().purge(log_id);
        self.highest_index
            .fetch_max(log_id.index(), Ordering::AcqRel);
        self.enqueue(Operation::Purge { upto: log_id })
    }
}
