//! Generates version 4 UUIDs from the step's entropy and a counter, so that the same inputs produce
//! the same IDs.

use bytes::Bytes;
use caprock_model::SplitMix64;

/// A deterministic ID generator.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ids {
    entropy: u128,
    counter: u64,
}

impl Ids {
    /// Sets the entropy at the start of a step.
    pub fn seed(&mut self, entropy: u128) {
        self.entropy = entropy;
    }

    /// Generates a UUID as 16 bytes.
    pub fn uuid(&mut self) -> Bytes {
        Bytes::copy_from_slice(&self.next())
    }

    /// Generates a UUID as text.
    pub fn uuid_text(&mut self) -> String {
        let bytes = self.next();
        let groups = [0..4, 4..6, 6..8, 8..10, 10..16];
        groups.map(|group| hex::encode(&bytes[group])).join("-")
    }

    fn next(&mut self) -> [u8; 16] {
        self.counter += 1;
        let high = mix((self.entropy >> 64) as u64 ^ mix(self.counter));
        let low = mix((self.entropy as u64).wrapping_add(high));
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&high.to_be_bytes());
        bytes[8..].copy_from_slice(&low.to_be_bytes());
        bytes[6] = (bytes[6] & 0x0f) | 0x40;
        bytes[8] = (bytes[8] & 0x3f) | 0x80;
        bytes
    }
}

/// Mixes each bit into the whole word. Distinct inputs give distinct outputs.
fn mix(value: u64) -> u64 {
    SplitMix64::new(value).next_u64()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ids_are_version_4_uuids_and_differ() {
        let mut ids = Ids::default();
        let mut seen = BTreeSet::new();
        for entropy in 0..100 {
            ids.seed(entropy);
            for _ in 0..100 {
                let uuid = ids.uuid();
                assert_eq!((uuid[6] >> 4, uuid[8] >> 6), (4, 2));
                assert!(seen.insert(uuid));
            }
        }
    }

    #[test]
    fn uuid_text_has_the_standard_format() {
        let mut ids = Ids::default();
        let text = ids.uuid_text();
        let lengths: Vec<usize> = text.split('-').map(str::len).collect();
        assert_eq!(lengths, [8, 4, 4, 4, 12]);
    }
}
