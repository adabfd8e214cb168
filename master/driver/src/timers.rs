//! The wake-up times that the leader asked for.

use std::collections::BTreeMap;

use caprock_leader::TimerKey;
use caprock_model::Millis;

/// Pending timers, earliest first. Timers with the same time fire in creation order.
#[derive(Debug, Default)]
pub struct Timers {
    pending: BTreeMap<(Millis, u64), TimerKey>,
    made: u64,
}

impl Timers {
    /// Adds a timer, keeping any pending one with the same key.
    pub fn add(&mut self, at: Millis, key: TimerKey) {
        self.made += 1;
        self.pending.insert((at, self.made), key);
    }

    /// Returns when the next timer is due.
    pub fn next_at(&self) -> Option<Millis> {
        self.pending.keys().next().map(|(at, _)| *at)
    }

    /// Removes and returns the earliest timer that is due.
    pub fn pop_due(&mut self, now: Millis) -> Option<TimerKey> {
        let entry = self.pending.first_entry()?;
        (entry.key().0 <= now).then(|| entry.remove())
    }

    /// Removes all timers.
    pub fn clear(&mut self) {
        self.pending.clear();
    }

    /// Returns the number of pending timers.
    pub fn len(&self) -> usize {
        self.pending.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_due_timers_fire_and_in_order() {
        let mut timers = Timers::default();
        timers.add(Millis(30), TimerKey::PingAgents);
        timers.add(Millis(10), TimerKey::Allocate);
        timers.add(Millis(10), TimerKey::AllocateAll);
        assert_eq!(timers.next_at(), Some(Millis(10)));
        assert_eq!(timers.pop_due(Millis(9)), None);
        assert_eq!(timers.pop_due(Millis(20)), Some(TimerKey::Allocate));
        assert_eq!(timers.pop_due(Millis(20)), Some(TimerKey::AllocateAll));
        assert_eq!(timers.pop_due(Millis(20)), None);
        assert_eq!(timers.len(), 1);
    }
}
