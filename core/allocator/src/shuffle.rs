//! Seeded randomness for the agent order, which is the same on every machine.

use caprock_model::SplitMix64;

/// The random number generator for one cycle.
#[derive(Debug)]
pub(crate) struct Random(SplitMix64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    /// Returns a random number below `bound`. The bias is below one in 2^32 for any number of
    /// agents.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.0.next_u64()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a number in the range from 0 up to but excluding 1.
    pub(crate) fn fraction(&mut self) -> f64 {
        (self.0.next_u64() >> 11) as f64 / (1u64 << 53) as f64
    }

    /// Returns the numbers below `count` in random order.
    pub(crate) fn permutation(&mut self, count: usize) -> Vec<u32> {
        let mut order: Vec<u32> = (0..count as u32).collect();
        for last in (1..count).rev() {
            let chosen = self.below(last as u64 + 1) as usize;
            order.swap(last, chosen);
        }
        order
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permutation_contains_every_number_once() {
        let mut order = Random::new(7).permutation(100);
        assert_ne!(order, (0..100).collect::<Vec<u32>>());
        order.sort_unstable();
        assert_eq!(order, (0..100).collect::<Vec<u32>>());
        assert!(Random::new(7).permutation(0).is_empty());
    }

    #[test]
    fn seed_determines_the_permutation() {
        let order = |seed| Random::new(seed).permutation(50);
        assert_eq!(order(1), order(1));
        assert_ne!(order(1), order(2));
    }

    #[test]
    fn all_positions_are_equally_likely() {
        let mut first = [0u32; 4];
        for seed in 0..4000 {
            first[Random::new(seed).permutation(4)[0] as usize] += 1;
        }
        assert!(
            first.iter().all(|times| (900..1100).contains(times)),
            "{first:?}"
        );
    }
}
