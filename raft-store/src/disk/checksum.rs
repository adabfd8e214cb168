//! The checksum of snapshots, log entries and the record of synced writes.

/// A checksum (FNV-1a) over the length and the bytes of each chunk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Digest(u64);

impl Default for Digest {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Digest {
    pub(crate) fn add(&mut self, chunk: &[u8]) {
        let length = (chunk.len() as u64).to_be_bytes();
        for byte in length.iter().chain(chunk) {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    pub(crate) fn value(self) -> u64 {
        self.0
    }
}
