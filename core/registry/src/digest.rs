//! A hash of the whole state. Equal states have equal digests, regardless of their history.

use std::fmt;

use sha2::{Digest as _, Sha256};

use crate::{FORMAT, Registry};

/// The SHA-256 of a snapshot's records, excluding its header and trailer. It does not cover the
/// index of the last entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub [u8; 32]);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({self})")
    }
}

impl Registry {
    /// Computes the digest. This reads the whole state, so use a clone where latency matters.
    pub fn digest(&self) -> Digest {
        let mut hasher = Hasher::new(self);
        for record in self.records() {
            hasher.add_encoded(&record);
        }
        hasher.finish()
    }
}

/// Computes a digest incrementally.
pub struct Hasher {
    sha: Sha256,
}

impl Hasher {
    pub(crate) fn new(registry: &Registry) -> Self {
        Self::of_cluster(registry.cluster_id().unwrap_or_default())
    }

    /// Starts the digest of a snapshot of this cluster.
    pub fn of_cluster(cluster_id: &str) -> Self {
        let mut sha = Sha256::new();
        sha.update(FORMAT.to_be_bytes());
        sha.update((cluster_id.len() as u64).to_be_bytes());
        sha.update(cluster_id);
        Self { sha }
    }

    /// Adds the next record as it is stored, with its length prefix.
    pub fn add_encoded(&mut self, record: &[u8]) {
        self.sha.update(record);
    }

    /// Returns the digest of the records that were added.
    pub fn finish(self) -> Digest {
        Digest(self.sha.finalize().into())
    }
}

impl fmt::Debug for Hasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hasher").finish_non_exhaustive()
    }
}
