//! The event queue, ordered by time. Events that are due in the same millisecond come out in the
//! order in which they were added.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use crate::event::Event;

/// The events that are still to come.
#[derive(Debug, Default)]
pub struct Queue {
    slots: BinaryHeap<Slot>,
    sequence: u64,
}

#[derive(Debug)]
struct Slot {
    at: i64,
    sequence: u64,
    event: Box<Event>,
}

impl Queue {
    pub fn add(&mut self, at: i64, event: Event) {
        self.sequence += 1;
        let (sequence, event) = (self.sequence, Box::new(event));
        self.slots.push(Slot {
            at,
            sequence,
            event,
        });
    }

    /// Removes and returns the next event, if it is due before the end of this millisecond.
    pub fn pop_until(&mut self, end: i64) -> Option<(i64, Event)> {
        if self.slots.peek()?.at > end {
            return None;
        }
        let slot = self.slots.pop()?;
        Some((slot.at, *slot.event))
    }
}

impl Ord for Slot {
    /// Reverses the order, because the heap pops its greatest element first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}

impl PartialOrd for Slot {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Slot {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Slot {}
