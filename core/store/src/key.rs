//! The name of a chunk in the store.

use std::sync::Arc;

use caprock_model::tree::{Digest, TreeId};

/// An owner must fit into a file name, with two digits for each byte.
const OWNER_BYTES_MAX: usize = 120;

/// A chunk of one owner. Owners never share a chunk, because a digest would then grant access, and
/// the question which chunks are missing would reveal the files of others.
///
/// The key of a tree is that of its manifest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    owner: Arc<str>,
    pub digest: Digest,
}

impl Key {
    /// Names a chunk. A very long owner is replaced by its digest.
    pub fn new(owner: &str, digest: Digest) -> Self {
        let owner = if owner.len() <= OWNER_BYTES_MAX {
            owner.into()
        } else {
            format!("sha256:{}", Digest::of(owner.as_bytes())).into()
        };
        Self { owner, digest }
    }

    pub fn of_tree(owner: &str, id: TreeId) -> Self {
        Self::new(owner, id.0)
    }

    /// Returns the owner, in a form from which [`Key::new`] builds the same key.
    pub fn owner(&self) -> &Arc<str> {
        &self.owner
    }

    /// Names another chunk of the same owner.
    #[must_use]
    pub fn sibling(&self, digest: Digest) -> Self {
        let owner = Arc::clone(&self.owner);
        Self { owner, digest }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_owners_stay_distinct_and_can_be_read_back() {
        let digest = Digest([1; 32]);
        let [first, second] = ["a", "b"].map(|end| Key::new(&("x".repeat(500) + end), digest));
        assert_ne!(first, second);
        assert!(first.owner().len() <= OWNER_BYTES_MAX);
        assert_eq!(Key::new(first.owner(), digest), first);
    }
}
