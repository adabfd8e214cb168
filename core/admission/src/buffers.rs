//! Accounts for the responses and events that clients have not read yet, and chooses which
//! connections to close when they use too much memory.
//!
//! Each limit has two stages. Above half of it, connections that read slowly are closed, and new
//! large responses should wait for [`Ledger::has_room`]. Above the limit, the largest connections
//! are closed however fast they read. The largest single buffer does not count towards that, so
//! that a response which exceeds the limit can still be delivered.
//!
//! The first stage spares one slow connection that still reads, and does not count its backlog. A
//! lone reader on a slow link therefore gets its whole response, and delays no other client.

use core::time::Duration;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A connection is slow if it needs longer than this for one step of its backlog.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// A step is this fraction of the backlog.
const STEPS: usize = 16;
/// A connection has stopped reading if it takes nothing for this long. TCP reports the progress of
/// a slow reader only in steps of a few hundred kilobytes.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Closing a connection that holds less than this fraction of a client's limit frees too little to
/// be worth it before a limit is reached.
const SMALL_FRACTION: usize = 256;
/// The minimum interval between two searches for slow connections.
const SEARCH_INTERVAL: Duration = Duration::from_millis(20);

/// The limits, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    pub total: usize,
    pub per_client: usize,
}

/// A piece of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Buffer {
    pub bytes: usize,
    /// Identifies memory that several connections may send. It is counted once.
    pub shared: Option<usize>,
}

/// The limit because of which a connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exceeded {
    Total,
    PerClient,
}

/// A connection that must be closed. The ledger has already forgotten it.
#[derive(Debug, PartialEq, Eq)]
pub struct Eviction<C> {
    pub connection: C,
    pub client: IpAddr,
    pub bytes: usize,
    pub exceeded: Exceeded,
}

/// The unread buffers of all connections. `C` identifies a connection.
#[derive(Debug)]
pub struct Ledger<C> {
    holders: BTreeMap<C, Holder>,
    total: Pool,
    clients: BTreeMap<IpAddr, Pool>,
    next_search: Duration,
}

#[derive(Debug)]
struct Holder {
    client: IpAddr,
    bytes: usize,
    shared: Vec<Buffer>,
    largest_buffer: usize,
    step_began: Duration,
    written_in_step: usize,
    last_write: Option<Duration>,
}

impl Holder {
    fn is_slow(&self, now: Duration) -> bool {
        now.saturating_sub(self.step_began) >= STEP_TIMEOUT
    }

    fn still_reads(&self, now: Duration) -> bool {
        (self.last_write).is_some_and(|at| now.saturating_sub(at) < READ_TIMEOUT)
    }
}

/// The connections are closed in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pace {
    Slow,
    Spared,
    Fast,
}

impl Budget {
    fn limits(self) -> [(Exceeded, usize); 2] {
        [
            (Exceeded::PerClient, self.per_client),
            (Exceeded::Total, self.total),
        ]
    }
}

#[derive(Debug, Default)]
struct Pool {
    bytes: usize,
    /// The number of references to each shared buffer, by its ID and size.
    references: BTreeMap<(usize, usize), usize>,
}

impl Pool {
    fn add(&mut self, buffer: Buffer) {
        if let Some(id) = buffer.shared {
            let count = self.references.entry((id, buffer.bytes)).or_default();
            *count += 1;
            if *count > 1 {
                return;
            }
        }
        self.bytes += buffer.bytes;
    }

    fn remove(&mut self, buffer: Buffer) {
        if let Some(key) = buffer.shared.map(|id| (id, buffer.bytes)) {
            if let Some(count) = self.references.get_mut(&key).filter(|count| **count > 1) {
                *count -= 1;
                return;
            }
            self.references.remove(&key);
        }
        self.bytes -= buffer.bytes;
    }
}

impl<C> Default for Ledger<C> {
    fn default() -> Self {
        Self {
            holders: BTreeMap::new(),
            total: Pool::default(),
            clients: BTreeMap::new(),
            next_search: Duration::ZERO,
        }
    }
}

impl<C: Ord + Clone> Ledger<C> {
    /// Records a buffer that waits for a connection. Returns the client that it is charged to,
    /// which differs if a proxy's connection still holds the response for another one.
    pub fn add(&mut self, connection: &C, client: IpAddr, buffer: Buffer, now: Duration) -> IpAddr {
        let holder = self.holders.entry(connection.clone()).or_insert(Holder {
            client,
            bytes: 0,
            shared: Vec::new(),
            largest_buffer: 0,
            step_began: now,
            written_in_step: 0,
            last_write: None,
        });
        holder.bytes += buffer.bytes;
        holder.largest_buffer = holder.largest_buffer.max(buffer.bytes);
        holder.shared.extend(buffer.shared.map(|_| buffer));
        self.total.add(buffer);
        self.clients.entry(holder.client).or_default().add(buffer);
        holder.client
    }

    /// Records that a buffer was sent or dropped.
    pub fn remove(&mut self, connection: &C, buffer: Buffer) {
        let Some(holder) = self.holders.get_mut(connection) else {
            return;
        };
        holder.bytes -= buffer.bytes;
        if let Some(at) = holder.shared.iter().position(|it| *it == buffer) {
            holder.shared.swap_remove(at);
        }
        let client = holder.client;
        if holder.bytes == 0 {
            self.holders.remove(connection);
        }
        self.refund(client, buffer);
    }

    /// Records that the peer of a connection has taken some bytes.
    pub fn wrote(&mut self, connection: &C, bytes: usize, now: Duration) {
        if let Some(holder) = self.holders.get_mut(connection) {
            holder.last_write = Some(now);
            holder.written_in_step += bytes;
            if holder.written_in_step >= holder.bytes / STEPS {
                (holder.step_began, holder.written_in_step) = (now, 0);
            }
        }
    }

    /// Returns whether another large response should be built for a client.
    pub fn has_room(&self, budget: Budget, client: IpAddr, now: Duration) -> bool {
        budget.limits().into_iter().all(|(scope, limit)| {
            let excess = self.used(scope, client).saturating_sub(limit / 2);
            let spared = || self.spared(scope, client, now);
            excess == 0 || spared().is_some_and(|(_, it)| excess <= it.bytes)
        })
    }

    /// Returns the connections to close because this client, or all together, hold too much.
    pub fn evict(&mut self, budget: Budget, client: IpAddr, now: Duration) -> Vec<Eviction<C>> {
        let exceeds = |divisor: usize| {
            let mut limits = budget.limits().into_iter();
            limits.any(|(scope, limit)| self.used(scope, client) > limit / divisor)
        };
        if !exceeds(2) || (!exceeds(1) && now < self.next_search) {
            return Vec::new();
        }
        self.next_search = now + SEARCH_INTERVAL;
        let mut evicted = Vec::new();
        for (scope, limit) in budget.limits() {
            let spared = self.spared(scope, client, now);
            let spared_bytes = spared.map_or(0, |(_, it)| it.bytes);
            let holders = self.holders_in(scope, client).map(|(id, it)| {
                let pace = match spared {
                    Some((spared, _)) if spared == id => Pace::Spared,
                    _ if it.is_slow(now) => Pace::Slow,
                    _ => Pace::Fast,
                };
                (pace, Reverse(it.bytes), id.clone(), it.largest_buffer)
            });
            let mut order: Vec<_> = holders.collect();
            order.sort_unstable();
            let reading = order.iter().filter(|(pace, ..)| *pace != Pace::Slow);
            let allowance = reading.map(|(.., largest)| *largest).max().unwrap_or(0);
            let hard_limit = limit.saturating_add(allowance);
            for (pace, Reverse(bytes), connection, _) in order {
                let tolerated = match pace {
                    Pace::Slow if bytes >= budget.per_client / SMALL_FRACTION => {
                        hard_limit.min(limit / 2 + spared_bytes)
                    }
                    _ => hard_limit,
                };
                if self.used(scope, client) > tolerated {
                    evicted.extend(self.forget(connection, scope));
                }
            }
        }
        evicted
    }

    /// Returns the bytes that all connections hold.
    pub fn bytes(&self) -> usize {
        self.total.bytes
    }

    /// Returns the bytes that the connections of one client hold.
    pub fn bytes_of(&self, client: IpAddr) -> usize {
        self.clients.get(&client).map_or(0, |pool| pool.bytes)
    }

    fn used(&self, scope: Exceeded, client: IpAddr) -> usize {
        match scope {
            Exceeded::PerClient => self.bytes_of(client),
            Exceeded::Total => self.total.bytes,
        }
    }

    fn holders_in(&self, scope: Exceeded, client: IpAddr) -> impl Iterator<Item = (&C, &Holder)> {
        let holders = self.holders.iter();
        holders.filter(move |(_, it)| scope == Exceeded::Total || it.client == client)
    }

    /// Returns the largest of the slow connections that still read.
    fn spared(&self, scope: Exceeded, client: IpAddr, now: Duration) -> Option<(&C, &Holder)> {
        let holders = self.holders_in(scope, client);
        let slow = holders.filter(|(_, it)| it.is_slow(now) && it.still_reads(now));
        slow.max_by_key(|(_, it)| it.bytes)
    }

    fn forget(&mut self, connection: C, exceeded: Exceeded) -> Option<Eviction<C>> {
        let holder = self.holders.remove(&connection)?;
        let private = Buffer {
            bytes: holder.bytes - holder.shared.iter().map(|it| it.bytes).sum::<usize>(),
            shared: None,
        };
        for buffer in holder.shared.into_iter().chain([private]) {
            self.refund(holder.client, buffer);
        }
        Some(Eviction {
            connection,
            client: holder.client,
            bytes: holder.bytes,
            exceeded,
        })
    }

    fn refund(&mut self, client: IpAddr, buffer: Buffer) {
        self.total.remove(buffer);
        if let Some(pool) = self.clients.get_mut(&client) {
            pool.remove(buffer);
            if pool.bytes == 0 {
                self.clients.remove(&client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: Budget = Budget {
        total: 20_000,
        per_client: 10_000,
    };
    const NOW: Duration = Duration::ZERO;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn private(bytes: usize) -> Buffer {
        let shared = None;
        Buffer { bytes, shared }
    }

    fn evict(ledger: &mut Ledger<u32>, client: u8, now: Duration) -> Vec<(u32, Exceeded)> {
        let evicted = ledger.evict(BUDGET, address(client), now).into_iter();
        evicted.map(|it| (it.connection, it.exceeded)).collect()
    }

    #[test]
    fn slow_readers_are_closed_only_above_half_of_a_limit() {
        let mut ledger = Ledger::default();
        for (connection, bytes) in [(1, 3_000), (2, 1_990), (3, 10)] {
            ledger.add(&connection, address(1), private(bytes), NOW);
        }
        assert_eq!(evict(&mut ledger, 1, STEP_TIMEOUT), []);
        ledger.add(&4, address(1), private(4_000), NOW);
        let has_room = [1, 2].map(|client| ledger.has_room(BUDGET, address(client), NOW));
        assert_eq!(has_room, [false, true]);
        assert_eq!(evict(&mut ledger, 1, STEP_TIMEOUT / 2), []);
        ledger.wrote(&4, 250, STEP_TIMEOUT);
        assert_eq!(
            evict(&mut ledger, 1, STEP_TIMEOUT),
            [(1, Exceeded::PerClient), (2, Exceeded::PerClient)]
        );
        ledger.remove(&1, private(3_000));
        assert_eq!(ledger.bytes(), 4_010);
    }

    #[test]
    fn one_slow_reader_is_spared_until_it_stops_reading() {
        for bytes in [9_000, 50_000] {
            let (mut ledger, now) = (Ledger::default(), STEP_TIMEOUT * 5);
            ledger.add(&1, address(1), private(bytes), NOW);
            ledger.add(&2, address(1), private(6_000), NOW);
            ledger.add(&3, address(1), private(100), now);
            [1, 2].iter().for_each(|it| ledger.wrote(it, 1, now));
            assert!(!ledger.has_room(BUDGET, address(1), now));
            assert_eq!(evict(&mut ledger, 1, now), [(2, Exceeded::PerClient)]);
            assert!(ledger.has_room(BUDGET, address(1), now));
            let evicted = evict(&mut ledger, 1, now + READ_TIMEOUT);
            assert_eq!(evicted, [(1, Exceeded::PerClient)]);
        }
    }

    #[test]
    fn spared_reader_cannot_grow_beyond_the_limit() {
        let mut ledger = Ledger::default();
        (0..102).for_each(|_| _ = ledger.add(&1, address(1), private(100), NOW));
        ledger.wrote(&1, 1, STEP_TIMEOUT);
        let evicted = evict(&mut ledger, 1, STEP_TIMEOUT);
        assert_eq!(evicted, [(1, Exceeded::PerClient)]);
    }

    #[test]
    fn a_limit_holds_for_fast_readers_apart_from_one_buffer() {
        let mut ledger = Ledger::default();
        ledger.add(&1, address(1), private(50_000), NOW);
        ledger.add(&2, address(1), private(100), NOW);
        assert_eq!(evict(&mut ledger, 1, NOW), []);
        ledger.remove(&1, private(50_000));
        for _ in 0..100 {
            ledger.add(&2, address(1), private(100), NOW);
        }
        assert_eq!(evict(&mut ledger, 1, NOW), []);
        ledger.add(&2, address(1), private(1), NOW);
        assert_eq!(evict(&mut ledger, 1, NOW), [(2, Exceeded::PerClient)]);
        assert!(ledger.holders.is_empty() && ledger.clients.is_empty());
    }

    #[test]
    fn many_clients_and_many_small_connections_stay_within_the_total() {
        let mut ledger = Ledger::default();
        for connection in 0..2_001 {
            ledger.add(&connection, address(connection as u8), private(10), NOW);
        }
        assert_eq!(evict(&mut ledger, 1, STEP_TIMEOUT), [(0, Exceeded::Total)]);
        assert_eq!(ledger.bytes(), BUDGET.total);
    }

    #[test]
    fn a_shared_buffer_is_counted_once() {
        let mut ledger = Ledger::default();
        let buffer = Buffer {
            bytes: 4_000,
            shared: Some(7),
        };
        for connection in 0..100 {
            ledger.add(&connection, address(connection as u8 % 2), buffer, NOW);
        }
        assert_eq!(
            (ledger.bytes(), ledger.bytes_of(address(1))),
            (4_000, 4_000)
        );
        assert_eq!(evict(&mut ledger, 1, STEP_TIMEOUT), []);
        (0..99).for_each(|connection| ledger.remove(&connection, buffer));
        assert_eq!((ledger.bytes(), ledger.bytes_of(address(0))), (4_000, 0));
        ledger.remove(&99, buffer);
        assert_eq!((ledger.bytes(), ledger.total.references.len()), (0, 0));
    }
}
