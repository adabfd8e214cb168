//! A queue in which every client gets an equal share of a limited number of slots.
//!
//! It is a start-time fair queue (Goyal, Vin and Cheng, 1996). Each client has a virtual time that
//! advances by the cost of its requests, and the client that is furthest behind goes next. A client
//! that was idle starts at the current virtual time, so it overtakes every backlog.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::Client;

/// The capacity of a queue.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// No request starts while the running ones have this total cost.
    pub slots: usize,
    /// The same for one client. The remainder lets another client start without waiting.
    pub slots_per_client: usize,
    /// The number of requests that may wait. One client may have half of them.
    pub waiting: usize,
}

/// A request whose turn has come. It must be returned with [`FairQueue::finish`].
#[derive(Debug, PartialEq, Eq)]
pub struct Turn {
    client: Client,
    cost: usize,
}

/// The requests that run or wait. `T` is what the caller needs to resume a request.
#[derive(Debug)]
pub struct FairQueue<T> {
    capacity: Capacity,
    running: usize,
    waiting: usize,
    virtual_time: u64,
    flows: BTreeMap<Client, Flow<T>>,
    /// The clients that may start a request, by their virtual time.
    ready: BTreeSet<(u64, Client)>,
    /// The clients that wait, by the length of their backlog.
    backlogs: BTreeSet<(usize, Client)>,
    /// The number of flows of each principal.
    siblings: BTreeMap<Arc<str>, u64>,
}

#[derive(Debug)]
struct Flow<T> {
    virtual_time: u64,
    running: usize,
    waiting: VecDeque<(usize, T)>,
}

impl<T> FairQueue<T> {
    pub fn new(capacity: Capacity) -> Self {
        Self {
            capacity,
            running: 0,
            waiting: 0,
            virtual_time: 0,
            flows: BTreeMap::new(),
            ready: BTreeSet::new(),
            backlogs: BTreeSet::new(),
            siblings: BTreeMap::new(),
        }
    }

    /// Starts a request if a slot is free and nobody is ahead of it.
    pub fn try_start(&mut self, client: &Client, cost: usize) -> Option<Turn> {
        let is_free = |flow: &Flow<T>| {
            flow.waiting.is_empty() && flow.running < self.capacity.slots_per_client
        };
        let may_start = self.running < self.capacity.slots
            && self.ready.is_empty()
            && self.flows.get(client).is_none_or(is_free);
        may_start.then(|| self.start(client.clone(), cost))
    }

    /// Adds a request that has to wait. If the queue is full, it returns the request that is
    /// rejected: the newest one of the client with the longest backlog.
    pub fn push(&mut self, client: &Client, cost: usize, request: T) -> Option<T> {
        let own = self.update(client, |flow| {
            flow.waiting.push_back((cost, request));
            flow.waiting.len()
        });
        let loser = if own > self.capacity.waiting.div_ceil(2) {
            client.clone()
        } else if self.waiting > self.capacity.waiting {
            let longest = self.backlogs.last().filter(|(length, _)| *length > own);
            longest.map_or(client, |(_, other)| other).clone()
        } else {
            return None;
        };
        let (_, rejected) = self.update(&loser, |flow| flow.waiting.pop_back())?;
        Some(rejected)
    }

    /// Removes a waiting request whose sender has left. `number_of` must increase in the order in
    /// which requests were added.
    pub fn withdraw(
        &mut self,
        client: &Client,
        number: u64,
        number_of: impl Fn(&T) -> u64,
    ) -> Option<T> {
        let waiting = &self.flows.get(client)?.waiting;
        let at = waiting.binary_search_by_key(&number, |(_, request)| number_of(request));
        let at = at.ok()?;
        let (_, request) = self.update(client, |flow| flow.waiting.remove(at))?;
        Some(request)
    }

    /// Starts the next request, if a slot is free.
    pub fn pop(&mut self) -> Option<(Turn, T)> {
        if self.running >= self.capacity.slots {
            return None;
        }
        let (virtual_time, client) = self.ready.first()?.clone();
        self.virtual_time = self.virtual_time.max(virtual_time);
        let (cost, request) = self.update(&client, |flow| flow.waiting.pop_front())?;
        Some((self.start(client, cost), request))
    }

    /// Frees the slots of a request. Call [`FairQueue::pop`] afterwards until it returns `None`.
    pub fn finish(&mut self, turn: Turn) {
        let Turn { client, cost } = turn;
        self.running -= cost;
        self.update(&client, |flow| flow.running -= cost);
        // A leaked slot would never be freed, and enough of them would block every request.
        assert!(
            !self.flows.is_empty() || (self.running == 0 && self.waiting == 0),
            "requests are counted, but no client has any"
        );
    }

    /// Returns the number of requests that wait.
    pub fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns the number of requests of one client that wait.
    pub fn waiting_of(&self, client: &Client) -> usize {
        self.flows.get(client).map_or(0, |flow| flow.waiting.len())
    }

    fn start(&mut self, client: Client, cost: usize) -> Turn {
        assert!(
            self.running < self.capacity.slots,
            "a request starts without a free slot"
        );
        let cost = cost.clamp(1, self.capacity.slots_per_client.max(1));
        // The clients of one principal divide one share, so that more frameworks gain nothing.
        let siblings = client.principal.as_ref();
        let siblings = siblings.and_then(|name| self.siblings.get(name));
        let advance = cost as u64 * siblings.copied().unwrap_or(1);
        // Service that nobody competed for is not held against a client later.
        let is_contended = self.waiting > 0 && self.backlogs.iter().any(|(_, it)| *it != client);
        let now = self.virtual_time;
        self.running += cost;
        self.update(&client, |flow| {
            flow.running += cost;
            flow.virtual_time = match is_contended {
                true => flow.virtual_time.max(now) + advance,
                false => now + advance,
            };
        });
        Turn { client, cost }
    }

    /// Changes a flow and keeps the indexes in step. A flow exists only while it has requests.
    fn update<R>(&mut self, client: &Client, change: impl FnOnce(&mut Flow<T>) -> R) -> R {
        let flow = self.flows.entry(client.clone()).or_insert_with(|| {
            if let Some(name) = &client.principal {
                *self.siblings.entry(Arc::clone(name)).or_default() += 1;
            }
            Flow {
                virtual_time: self.virtual_time,
                running: 0,
                waiting: VecDeque::new(),
            }
        });
        if !flow.waiting.is_empty() {
            self.ready.remove(&(flow.virtual_time, client.clone()));
            // A stale entry would make `push` reject the request of the wrong client.
            let was_indexed = self.backlogs.remove(&(flow.waiting.len(), client.clone()));
            assert!(was_indexed, "a backlog is missing from its index");
            self.waiting -= flow.waiting.len();
        }
        let result = change(flow);
        if !flow.waiting.is_empty() {
            if flow.running < self.capacity.slots_per_client {
                self.ready.insert((flow.virtual_time, client.clone()));
            }
            self.backlogs.insert((flow.waiting.len(), client.clone()));
            self.waiting += flow.waiting.len();
        } else if flow.running == 0 {
            self.flows.remove(client);
            if let Some(name) = &client.principal {
                match self.siblings.get_mut(name) {
                    Some(count) if *count > 1 => *count -= 1,
                    _ => _ = self.siblings.remove(name),
                }
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client;

    fn queue(slots: usize, slots_per_client: usize, waiting: usize) -> FairQueue<char> {
        FairQueue::new(Capacity {
            slots,
            slots_per_client,
            waiting,
        })
    }

    fn add(queue: &mut FairQueue<char>, principal: Option<&str>, name: char, cost: usize, n: u32) {
        for _ in 0..n {
            let client = client(principal, &name.to_string());
            assert_eq!(queue.push(&client, cost, name), None);
        }
    }

    fn serve(queue: &mut FairQueue<char>, count: usize) -> String {
        let next = |_| {
            let (turn, name) = queue.pop()?;
            queue.finish(turn);
            Some(name)
        };
        (0..count).map_while(next).collect()
    }

    #[test]
    fn a_newcomer_overtakes_a_backlog() {
        let mut queue = queue(1, 1, 10_000);
        add(&mut queue, None, 'a', 1, 1_000);
        assert_eq!(serve(&mut queue, 500).len(), 500);
        add(&mut queue, None, 'b', 1, 1);
        assert_eq!(serve(&mut queue, 2), "ba");
    }

    #[test]
    fn shares_are_equal_in_cost_and_a_principal_has_one_share() {
        let mut queue = queue(8, 8, 10_000);
        add(&mut queue, None, 'a', 1, 500);
        add(&mut queue, None, 'b', 4, 500);
        for name in ['w', 'x', 'y', 'z'] {
            add(&mut queue, Some("many"), name, 1, 500);
        }
        let served = serve(&mut queue, 225);
        let count = |name| served.matches(name).count();
        for (name, share) in [('a', 100), ('b', 25), ('w', 25), ('z', 25)] {
            assert!(count(name).abs_diff(share) <= 2, "{name}: {}", count(name));
        }
    }

    #[test]
    fn service_without_competition_is_not_held_against_a_client() {
        let mut queue = queue(2, 2, 10_000);
        let a = client(None, "a");
        let _long = queue.try_start(&a, 1).unwrap();
        for _ in 0..1_000 {
            let turn = queue.try_start(&a, 1).unwrap();
            queue.finish(turn);
        }
        add(&mut queue, None, 'b', 1, 100);
        add(&mut queue, None, 'a', 1, 100);
        assert!(serve(&mut queue, 20).matches('a').count() >= 9);
    }

    #[test]
    fn one_client_cannot_take_the_last_slots() {
        let mut queue = queue(4, 3, 100);
        let (a, b) = (client(None, "a"), client(None, "b"));
        let first = queue.try_start(&a, 1_000).unwrap();
        assert_eq!(queue.try_start(&a, 1), None);
        add(&mut queue, None, 'a', 1, 1);
        assert_eq!(queue.pop(), None);
        assert!(queue.try_start(&b, 1).is_some());
        assert_eq!(queue.try_start(&client(None, "c"), 1), None);
        queue.finish(first);
        assert_eq!(serve(&mut queue, 2), "a");
    }

    #[test]
    fn a_full_queue_rejects_the_longest_backlog_and_an_empty_one_keeps_nothing() {
        let mut queue = queue(1, 1, 6);
        add(&mut queue, Some("p"), 'a', 1, 3);
        assert_eq!(queue.push(&client(Some("p"), "a"), 1, 'A'), Some('A'));
        add(&mut queue, Some("p"), 'b', 1, 2);
        add(&mut queue, None, 'c', 1, 1);
        assert_eq!(queue.push(&client(None, "d"), 1, 'd'), Some('a'));
        assert_eq!(queue.push(&client(None, "d"), 1, 'D'), Some('D'));
        assert_eq!((queue.waiting(), serve(&mut queue, 10).len()), (6, 6));
        assert!(queue.flows.is_empty() && queue.siblings.is_empty() && queue.backlogs.is_empty());
    }
}
