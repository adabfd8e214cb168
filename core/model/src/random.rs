//! Seeded random numbers that are the same on every machine.

/// A SplitMix64 random number generator. It is adequate for fairness, but not for secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SplitMix64(u64);

impl SplitMix64 {
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub const fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Derives an independent generator for one component, so that changes there do not shift the
    /// numbers that others get.
    pub const fn fork(self, part: u64) -> Self {
        let seed = self.0 ^ part.wrapping_mul(0xd134_2543_de82_ef95);
        Self(Self(seed).next_u64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values come from the reference implementation (Vigna, splitmix64.c).
    #[test]
    fn output_matches_the_reference_implementation() {
        let mut random = SplitMix64::new(1_234_567);
        let stream = [(); 3].map(|()| random.next_u64());
        let expected = [
            6_457_827_717_110_365_317,
            3_203_168_211_198_807_973,
            9_817_491_932_198_370_423,
        ];
        assert_eq!(stream, expected);
    }
}
