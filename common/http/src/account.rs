//! Charges the bytes that wait for a client to its connection, and closes the connections that
//! `caprock_admission::buffers` chooses.

use std::cmp::Ordering;
use std::net::IpAddr;
use std::sync::atomic::{self, AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_admission::buffers::{Budget, Buffer, Eviction, Exceeded, Ledger};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The memory that a queued buffer needs in addition to its content.
const OVERHEAD_BYTES: usize = 128;

/// The records that wait for a stream's reader. It is `None` after an eviction.
pub(crate) type Queue = Mutex<Option<mpsc::Receiver<Bytes>>>;

/// The unread responses of a process.
#[derive(Debug)]
pub struct Responses {
    ledger: Mutex<Ledger<Handle>>,
    started_at: Instant,
    evictions: AtomicU64,
}

impl Default for Responses {
    fn default() -> Self {
        Self {
            ledger: Mutex::default(),
            started_at: Instant::now(),
            evictions: AtomicU64::new(0),
        }
    }
}

impl Responses {
    /// Returns the bytes that wait for all clients.
    pub fn bytes(&self) -> usize {
        self.ledger.lock().bytes()
    }

    /// Returns the bytes that wait for the clients at one address.
    pub fn bytes_of(&self, client: IpAddr) -> usize {
        self.ledger.lock().bytes_of(client)
    }

    /// Returns the number of connections that were closed because they did not read.
    pub fn evictions(&self) -> u64 {
        self.evictions.load(atomic::Ordering::Relaxed)
    }

    pub(crate) fn count_eviction(&self) {
        self.evictions.fetch_add(1, atomic::Ordering::Relaxed);
    }

    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }
}

#[derive(Debug)]
struct Connection {
    responses: Arc<Responses>,
    budget: Budget,
    /// It is cancelled under the ledger's lock, so that nothing is charged afterwards.
    evicted: CancellationToken,
    /// Whether anything was ever charged. The writes of other connections skip the ledger.
    is_charged: AtomicBool,
    queues: Mutex<Vec<Weak<Queue>>>,
}

/// A connection, ordered by its memory address.
#[derive(Debug, Clone)]
struct Handle(Arc<Connection>);

impl Ord for Handle {
    fn cmp(&self, other: &Self) -> Ordering {
        Arc::as_ptr(&self.0).cmp(&Arc::as_ptr(&other.0))
    }
}

impl PartialOrd for Handle {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Handle {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Handle {}

/// A request extension that identifies the connection and the client that a response is for.
#[derive(Debug, Clone)]
pub struct Account {
    connection: Handle,
    client: IpAddr,
}

/// Bytes that stay charged until their last reference is dropped.
struct Charged {
    bytes: Bytes,
    buffer: Buffer,
    connection: Handle,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Charged {
    fn drop(&mut self) {
        self.connection
            .0
            .responses
            .ledger
            .lock()
            .remove(&self.connection, self.buffer);
    }
}

impl Account {
    pub(crate) fn new(responses: Arc<Responses>, budget: Budget, client: IpAddr) -> Self {
        let connection = Handle(Arc::new(Connection {
            responses,
            budget,
            evicted: CancellationToken::new(),
            is_charged: AtomicBool::new(false),
            queues: Mutex::default(),
        }));
        let client = client.to_canonical();
        Self { connection, client }
    }

    /// Returns the account of the same connection for a client behind a proxy.
    pub(crate) fn on_behalf_of(&self, client: IpAddr) -> Self {
        Self {
            connection: self.connection.clone(),
            client: client.to_canonical(),
        }
    }

    pub fn client(&self) -> IpAddr {
        self.client
    }

    /// Returns whether a large response should be built now. If not, it closes slow readers.
    pub fn make_room(&self) -> bool {
        let connection = &self.connection.0;
        self.evict(connection.responses.ledger.lock(), self.client);
        let now = connection.responses.now();
        connection
            .responses
            .ledger
            .lock()
            .has_room(connection.budget, self.client, now)
    }

    /// Returns the limit of the bytes that may wait for this client.
    pub(crate) fn limit(&self) -> usize {
        let budget = self.connection.0.budget;
        budget.per_client.min(budget.total)
    }

    /// Charges bytes until the result is dropped. Other responses may share them.
    pub fn charge(&self, bytes: Bytes) -> Bytes {
        let connection = &self.connection.0;
        let buffer = Buffer {
            bytes: bytes.len() + OVERHEAD_BYTES,
            shared: (!bytes.is_unique()).then(|| bytes.as_ptr().addr()),
        };
        let mut ledger = connection.responses.ledger.lock();
        if self.is_evicted() {
            return bytes;
        }
        connection.is_charged.store(true, atomic::Ordering::Relaxed);
        let now = connection.responses.now();
        let client = ledger.add(&self.connection, self.client, buffer, now);
        self.evict(ledger, client);
        Bytes::from_owner(Charged {
            bytes,
            buffer,
            connection: self.connection.clone(),
        })
    }

    /// Records that the client has taken some bytes.
    pub(crate) fn wrote(&self, bytes: usize) {
        let connection = &self.connection.0;
        if connection.is_charged.load(atomic::Ordering::Relaxed) {
            let now = connection.responses.now();
            connection
                .responses
                .ledger
                .lock()
                .wrote(&self.connection, bytes, now);
        }
    }

    /// Registers a queue that an eviction empties, even if nobody polls it.
    pub(crate) fn attach(&self, queue: &Arc<Queue>) {
        let mut queues = self.connection.0.queues.lock();
        queues.retain(|other| other.strong_count() > 0);
        queues.push(Arc::downgrade(queue));
    }

    /// Returns whether the connection must be closed because too many bytes wait for it.
    pub fn is_evicted(&self) -> bool {
        self.connection.0.evicted.is_cancelled()
    }

    /// Completes when the connection must be closed.
    pub(crate) async fn evicted(&self) {
        self.connection.0.evicted.cancelled().await;
    }

    fn evict(&self, mut ledger: MutexGuard<'_, Ledger<Handle>>, client: IpAddr) {
        let Connection {
            responses, budget, ..
        } = &*self.connection.0;
        let evictions = ledger.evict(*budget, client, responses.now());
        for eviction in &evictions {
            eviction.connection.0.evicted.cancel();
        }
        // Dropping a queue releases its charges, which needs the lock.
        drop(ledger);
        evictions.iter().for_each(close);
    }
}

fn close(eviction: &Eviction<Handle>) {
    let connection = &eviction.connection.0;
    connection.responses.count_eviction();
    let limit = match eviction.exceeded {
        Exceeded::Total => "--max-response-memory",
        Exceeded::PerClient => "--max-response-memory-per-client",
    };
    tracing::warn!(
        client = %eviction.client, unread_bytes = eviction.bytes, limit,
        "client is not reading its responses; closing its connection"
    );
    let queues = std::mem::take(&mut *connection.queues.lock());
    for queue in queues.iter().filter_map(Weak::upgrade) {
        let records = queue.lock().take();
        drop(records);
    }
}
