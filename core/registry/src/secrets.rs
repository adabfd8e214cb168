//! The secrets of `caprock secret`. The registry holds only their ciphertext.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use caprock_proto::caprock::registry::SecretRecord;

use crate::{Map, Registry};

/// The secrets by name.
pub type Secrets = Map<Arc<str>, SecretRecord>;

impl Registry {
    /// Returns all secrets as a map that is cheap to clone.
    pub fn secrets_by_name(&self) -> &Secrets {
        &self.secrets
    }

    /// Returns the secret with this name.
    pub fn secret(&self, name: &str) -> Option<&SecretRecord> {
        self.secrets.get(name)
    }

    /// Returns all secrets, ordered by name.
    pub fn secrets(&self) -> impl ExactSizeIterator<Item = &SecretRecord> {
        self.secrets.values()
    }

    /// Returns the secrets that an owner is charged for, which are all but the encrypted settings.
    pub(crate) fn owned_secrets(&self) -> impl Iterator<Item = &SecretRecord> {
        let secrets = self.secrets();
        secrets.filter(|it| crate::settings::of_secret(&it.name).is_none())
    }

    /// Returns the IDs of the keys that are needed to decrypt all secrets.
    pub fn secret_key_ids(&self) -> BTreeSet<Bytes> {
        self.secrets().map(|it| it.key_id.clone()).collect()
    }

    pub(crate) fn put_secret(&mut self, record: &SecretRecord) {
        // Decoded bytes would keep the whole entry in memory.
        let record = SecretRecord {
            sealed: Bytes::copy_from_slice(&record.sealed),
            key_id: Bytes::copy_from_slice(&record.key_id),
            ..record.clone()
        };
        self.secrets.insert_mut(record.name.as_str().into(), record);
    }
}
