//! Delays the calls that exceed their [rate limit](crate::rate).
//!
//! A call uses the rate when it is released, not when it arrives, so one that is withdrawn costs
//! nothing. The parties that share a limit take turns, and the one with the longest backlog loses a
//! call when the capacity is reached.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::rate::{Rate, RateLimits};
use crate::{Client, Source};

/// Identifies a call that waits.
#[derive(Debug)]
pub struct Ticket {
    client: Client,
    number: u64,
}

/// A call for which there is no capacity.
#[derive(Debug, PartialEq, Eq)]
pub struct Rejected<T> {
    pub call: T,
    /// There is capacity for another call after this time.
    pub retry_after: Duration,
}

/// The calls that wait for their limits. `T` is what the caller needs to resume a call.
#[derive(Debug)]
pub struct Throttle<T> {
    limits: RateLimits,
    /// The queue of each listed principal, and under `None` that of all other frameworks.
    queues: BTreeMap<Option<Arc<str>>, Queue<T>>,
    tickets: u64,
}

/// The parties of the default limit are principals. Those of a principal's own limit are its
/// frameworks, and a framework without a principal is a party of its own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Party {
    Principal(Arc<str>),
    Source(Source),
}

#[derive(Debug)]
struct Queue<T> {
    rate: Rate,
    is_default: bool,
    /// When the next call may proceed.
    next: Duration,
    waiting: u32,
    /// The calls of each party, by their ticket numbers.
    backlogs: BTreeMap<Party, BTreeMap<u64, (Client, T)>>,
    /// The keys of `backlogs`, in the order of their turns.
    turns: VecDeque<Party>,
}

impl<T> Throttle<T> {
    pub fn new(limits: RateLimits) -> Self {
        Self {
            limits,
            queues: BTreeMap::new(),
            tickets: 0,
        }
    }

    /// Lets a call proceed if its limit allows that now and no other call waits for the limit.
    pub fn try_start(&mut self, client: &Client, now: Duration) -> bool {
        let Some(queue) = self.queue_of(client, now) else {
            return true;
        };
        let may_start = queue.waiting == 0 && queue.next <= now;
        if may_start {
            queue.next = now + queue.rate.interval;
        }
        may_start
    }

    /// Adds a call that [`Self::try_start`] has refused. If that exceeds the capacity, it returns
    /// the call that is rejected, which may be this one.
    pub fn push(
        &mut self,
        client: &Client,
        now: Duration,
        call: T,
    ) -> (Ticket, Option<Rejected<T>>) {
        self.tickets += 1;
        let number = self.tickets;
        let queue = self.queue_of(client, now);
        let queue = queue.expect("only a call with a limit has to wait");
        let party = queue.add(number, client.clone(), call);
        let client = client.clone();
        (Ticket { client, number }, queue.shed(&party, now))
    }

    /// Removes a call whose sender has left. Returns `None` if the call no longer waits.
    pub fn withdraw(&mut self, ticket: &Ticket) -> Option<T> {
        let (name, _) = self.limits.of(ticket.client.principal.as_deref())?;
        let queue = self.queues.get_mut(&name)?;
        queue.remove(&queue.party_of(&ticket.client), ticket.number)
    }

    /// Returns the calls that may proceed now.
    pub fn release(&mut self, now: Duration) -> Vec<T> {
        let mut released = Vec::new();
        for queue in self.queues.values_mut() {
            released.extend(std::iter::from_fn(|| queue.pop(now)));
        }
        released
    }

    /// Returns when [`Self::release`] has the next call, or `None` if no call waits.
    pub fn next_release(&self) -> Option<Duration> {
        let queues = self.queues.values().filter(|queue| queue.waiting > 0);
        queues.map(|queue| queue.next).min()
    }

    /// Applies other limits. The calls that wait keep their order, even beyond a lower capacity.
    /// Returns those that no longer have a limit.
    pub fn replace_limits(&mut self, limits: RateLimits, now: Duration) -> Vec<T> {
        self.limits = limits;
        let mut calls = BTreeMap::new();
        for (name, old) in std::mem::take(&mut self.queues) {
            let limit = self.limits.of(name.as_deref());
            if let Some((_, rate)) = limit.filter(|(new_name, _)| *new_name == name) {
                let next = old.next.clamp(now, now + rate.interval);
                let queue = Queue::new(rate, name.is_none(), next);
                self.queues.insert(name, queue);
            }
            calls.extend(old.backlogs.into_values().flatten());
        }
        let mut unlimited = Vec::new();
        for (number, (client, call)) in calls {
            match self.queue_of(&client, now) {
                Some(queue) => drop(queue.add(number, client, call)),
                None => unlimited.push(call),
            }
        }
        unlimited
    }

    fn queue_of(&mut self, client: &Client, now: Duration) -> Option<&mut Queue<T>> {
        let (name, rate) = self.limits.of(client.principal.as_deref())?;
        let is_default = name.is_none();
        let queue = self.queues.entry(name);
        Some(queue.or_insert_with(|| Queue::new(rate, is_default, now)))
    }
}

impl<T> Queue<T> {
    fn new(rate: Rate, is_default: bool, next: Duration) -> Self {
        Self {
            rate,
            is_default,
            next,
            waiting: 0,
            backlogs: BTreeMap::new(),
            turns: VecDeque::new(),
        }
    }

    fn party_of(&self, client: &Client) -> Party {
        match &client.principal {
            Some(name) if self.is_default => Party::Principal(Arc::clone(name)),
            _ => Party::Source(client.source.clone()),
        }
    }

    fn add(&mut self, number: u64, client: Client, call: T) -> Party {
        let party = self.party_of(&client);
        let backlog = self.backlogs.entry(party.clone()).or_default();
        if backlog.is_empty() {
            self.turns.push_back(party.clone());
        }
        backlog.insert(number, (client, call));
        self.waiting += 1;
        party
    }

    fn remove(&mut self, party: &Party, number: u64) -> Option<T> {
        let backlog = self.backlogs.get_mut(party)?;
        let (_, call) = backlog.remove(&number)?;
        self.waiting -= 1;
        if backlog.is_empty() {
            self.backlogs.remove(party);
            self.turns.retain(|other| other != party);
        }
        // A party without a turn would never be served, and one without calls would block the rest.
        assert_eq!(
            self.turns.len(),
            self.backlogs.len(),
            "the turns differ from the backlogs"
        );
        Some(call)
    }

    fn pop(&mut self, now: Duration) -> Option<T> {
        let party = self.turns.front().filter(|_| self.next <= now)?.clone();
        let number = *self.backlogs.get(&party)?.first_key_value()?.0;
        self.turns.rotate_left(1);
        // Adding to `now` would lower the rate by the delay of the caller's timer.
        self.next += self.rate.interval;
        self.remove(&party, number)
    }

    /// Removes the newest call of the longest backlog if the capacity is exceeded.
    fn shed(&mut self, newcomer: &Party, now: Duration) -> Option<Rejected<T>> {
        let Rate {
            interval,
            delay_max,
        } = self.rate;
        let last = (self.next).saturating_add(interval.saturating_mul(self.waiting - 1));
        let retry_after = last.saturating_sub(now).saturating_sub(delay_max);
        if retry_after.is_zero() {
            return None;
        }
        let backlogs = self.backlogs.iter();
        let longest = backlogs.max_by_key(|(party, calls)| (calls.len(), *party == newcomer));
        let (party, calls) = longest?;
        // Parties of the default limit do not know each other, so each may have one call waiting.
        if self.is_default && calls.len() == 1 && interval <= delay_max {
            return None;
        }
        let (party, number) = (party.clone(), *calls.last_key_value()?.0);
        let call = self.remove(&party, number)?;
        Some(Rejected { call, retry_after })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn limits(text: &str) -> RateLimits {
        RateLimits::parse(text).unwrap()
    }

    fn own_limit(qps: u32, capacity: u32) -> RateLimits {
        let limit = format!(r#"{{"principal": "a", "qps": {qps}, "capacity": "{capacity}"}}"#);
        limits(&format!(r#"{{"limits": [{limit}]}}"#))
    }

    /// Sends one call for each letter at time zero, from a principal named by its lower case.
    /// Returns the tickets and the rejected calls.
    fn send(throttle: &mut Throttle<char>, calls: &str) -> (Vec<Ticket>, String) {
        let (mut tickets, mut rejections) = (Vec::new(), String::new());
        for call in calls.chars() {
            let client = client(Some(&call.to_lowercase().to_string()), "f");
            if !throttle.try_start(&client, ms(0)) {
                let (ticket, rejected) = throttle.push(&client, ms(0), call);
                tickets.push(ticket);
                rejections.extend(rejected.map(|it| it.call));
            }
        }
        (tickets, rejections)
    }

    fn release(throttle: &mut Throttle<char>, now: u64) -> String {
        throttle.release(ms(now)).into_iter().collect()
    }

    #[test]
    fn calls_are_spaced_and_rejected_beyond_the_capacity() {
        let (mut throttle, a) = (Throttle::new(own_limit(10, 2)), client(Some("a"), "f"));
        assert_eq!(send(&mut throttle, "aaAbbbb").1, "");
        let (call, retry_after) = ('x', ms(100));
        let rejected = throttle.push(&a, ms(0), call).1;
        assert_eq!(rejected, Some(Rejected { call, retry_after }));
        let released = [99, 100, 199, 200].map(|now| release(&mut throttle, now));
        assert_eq!(released, ["", "a", "", "A"]);
        assert_eq!(throttle.next_release(), None);
        let started = [299, 5_000, 5_099].map(|now| throttle.try_start(&a, ms(now)));
        assert_eq!(started, [false, true, false]);
    }

    #[test]
    fn unlisted_frameworks_share_the_default_and_listed_ones_do_not() {
        let text = r#"{"limits": [{"principal": "f"}], "aggregate_default_qps": 0.025}"#;
        let mut throttle = Throttle::new(limits(text));
        assert_eq!(send(&mut throttle, "abfffB").1, "B");
        assert!(!throttle.try_start(&client(None, "f"), ms(0)));
        assert_eq!(throttle.next_release(), Some(ms(40_000)));
    }

    #[test]
    fn withdrawn_calls_use_neither_the_rate_nor_the_capacity() {
        let mut throttle = Throttle::new(own_limit(10, 5));
        for ticket in send(&mut throttle, "aaaaaa").0 {
            assert_eq!(throttle.withdraw(&ticket), Some('a'));
            assert_eq!(throttle.withdraw(&ticket), None);
        }
        assert_eq!(send(&mut throttle, "AAAAA").1, "");
        assert_eq!(release(&mut throttle, 100), "A");
    }

    #[test]
    fn flood_neither_rejects_nor_long_delays_another_principal() {
        for (capacity, order) in [(1, "ab"), (4, "abaa")] {
            let text = r#"{"aggregate_default_qps": 10, "aggregate_default_capacity": "#;
            let mut throttle = Throttle::new(limits(&format!("{text}{capacity}}}")));
            assert!(!send(&mut throttle, "aaaaaaaabaaaa").1.contains('b'));
            assert_eq!(release(&mut throttle, 10_000), order);
        }
    }

    #[test]
    fn new_limits_keep_the_waiting_calls_and_their_tickets() {
        let mut throttle = Throttle::new(own_limit(1, 5));
        let (tickets, _) = send(&mut throttle, "aaAaAa");
        assert_eq!(throttle.replace_limits(own_limit(10, 0), ms(50)), []);
        assert_eq!(throttle.next_release(), Some(ms(150)));
        assert_eq!(release(&mut throttle, 250), "aA");
        let default = limits(r#"{"aggregate_default_qps": 1}"#);
        assert_eq!(throttle.replace_limits(default, ms(250)), []);
        assert_eq!(throttle.withdraw(&tickets[2]), Some('a'));
        let none = RateLimits::default();
        assert_eq!(throttle.replace_limits(none, ms(250)), ['A', 'a']);
        assert_eq!(throttle.next_release(), None);
    }
}
