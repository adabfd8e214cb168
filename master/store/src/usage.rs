//! What the owners occupy.

use caprock_model::tree::Digest;
use caprock_store_core::Key;

use crate::Store;

impl Store {
    /// Returns what counts towards the share of an owner.
    pub fn used_by(&self, owner: &str) -> u64 {
        let key = Key::new(owner, Digest([0; 32]));
        self.shelf.ledger().usage_of(&key).claimed()
    }
}
