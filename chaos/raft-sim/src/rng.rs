//! Random choices that depend only on a seed.

use caprock_model::SplitMix64;

/// A random number generator that can be forked into independent streams.
#[derive(Clone, Debug)]
pub struct Rng(SplitMix64);

impl Rng {
    /// Creates the generator for this seed.
    pub fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    /// Forks a stream for one part of the simulation, so that a change in one part does not shift
    /// the choices of the others.
    pub fn fork(&self, part: u64) -> Self {
        Self(self.0.fork(part))
    }

    /// Returns the next number.
    pub fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a random number in `[low, high]`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.next() % (high - low + 1)
    }

    /// Returns true with a probability of `percent`.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.next() % 100 < percent
    }

    /// Picks a random item, or `None` if there are none.
    pub fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        if items.is_empty() {
            return None;
        }
        let at = self.next() % items.len() as u64;
        items.get(usize::try_from(at).ok()?).cloned()
    }
}
