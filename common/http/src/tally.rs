//! Counts the connections or calls that each client has open, up to a limit.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// Counts the slots that each key holds. A key without any uses no memory.
#[derive(Debug)]
pub struct Tally<K>(Arc<Mutex<BTreeMap<K, usize>>>);

/// One counted use, which is released on drop.
#[derive(Debug)]
pub struct Place<K: Ord> {
    tally: Tally<K>,
    key: K,
}

impl<K> Default for Tally<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Ord + Clone> Tally<K> {
    /// Takes a slot, or returns `None` if the key already holds `limit` slots.
    pub fn take(&self, key: K, limit: usize) -> Option<Place<K>> {
        let mut counts = self.0.lock();
        if counts.get(&key).copied().unwrap_or(0) >= limit {
            return None;
        }
        *counts.entry(key.clone()).or_default() += 1;
        Some(Place {
            tally: Self(Arc::clone(&self.0)),
            key,
        })
    }
}

impl<K: Ord> Drop for Place<K> {
    fn drop(&mut self) {
        let mut counts = self.tally.0.lock();
        match counts.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = counts.remove(&self.key),
        }
    }
}
