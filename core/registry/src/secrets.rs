//! The secrets of `caprock secret`. The registry holds only their ciphertext.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use caprock_proto::caprock::registry::SecretRecord;

use crate::{LogIndex, Map, Registry, Set};

/// The secrets by name.
pub type Secrets = Map<Arc<str>, SecretRecord>;

/// Answers the periodic checks of the keys without a visit to each secret. It is derived, and
/// never stored.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct KeyIndex {
    /// The number of secrets that each key encrypts.
    counts: Map<Bytes, usize>,
    /// The index of the last write, the name and the key of each secret.
    writes: Set<(LogIndex, String, Bytes)>,
}

impl KeyIndex {
    fn add(&mut self, secret: &SecretRecord) {
        let count = self.counts.get(&secret.key_id).copied().unwrap_or(0);
        self.counts.insert_mut(secret.key_id.clone(), count + 1);
        self.writes.insert_mut(write_of(secret));
    }

    fn remove(&mut self, secret: &SecretRecord) {
        match self.counts.get_mut(&secret.key_id) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.counts.remove_mut(&secret.key_id)),
        }
        self.writes.remove_mut(&write_of(secret));
    }
}

fn write_of(secret: &SecretRecord) -> (LogIndex, String, Bytes) {
    (secret.index, secret.name.clone(), secret.key_id.clone())
}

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

    /// Returns the secrets whose names start with this prefix, ordered by name.
    pub fn secrets_under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a SecretRecord> {
        let first: Arc<str> = prefix.into();
        let secrets = self.secrets.range(first..).map(|(_, secret)| secret);
        secrets.take_while(move |it| it.name.starts_with(prefix))
    }

    /// Returns the secrets that an owner is charged for, which are all but the encrypted settings.
    pub(crate) fn owned_secrets(&self) -> impl Iterator<Item = &SecretRecord> {
        let secrets = self.secrets();
        secrets.filter(|it| crate::settings::of_secret(&it.name).is_none())
    }

    /// Returns the IDs of the keys that are needed to decrypt all secrets.
    pub fn secret_key_ids(&self) -> BTreeSet<Bytes> {
        self.secret_keys.counts.keys().cloned().collect()
    }

    /// Returns the number of secrets that this key encrypts.
    pub fn count_secrets_with_key(&self, id: &Bytes) -> usize {
        self.secret_keys.counts.get(id).copied().unwrap_or(0)
    }

    /// Returns the ID of the key of the secret that was written last.
    pub fn latest_secret_key_id(&self) -> Option<&Bytes> {
        self.secret_keys.writes.last().map(|(_, _, id)| id)
    }

    /// Describes a difference between the secrets and the index of their keys.
    pub(crate) fn check_secret_keys(&self) -> Option<String> {
        let mut expected = KeyIndex::default();
        self.secrets().for_each(|secret| expected.add(secret));
        (expected != self.secret_keys).then(|| "secrets: the index of the keys is wrong".to_owned())
    }

    /// Removes a secret, and returns whether it existed.
    pub(crate) fn remove_secret(&mut self, name: &str) -> bool {
        if let Some(secret) = self.secrets.get(name) {
            self.secret_keys.remove(secret);
        }
        self.secrets.remove_mut(name)
    }

    pub(crate) fn put_secret(&mut self, record: &SecretRecord) {
        // Decoded bytes would keep the whole entry in memory.
        let record = SecretRecord {
            sealed: Bytes::copy_from_slice(&record.sealed),
            key_id: Bytes::copy_from_slice(&record.key_id),
            ..record.clone()
        };
        self.remove_secret(&record.name);
        self.secret_keys.add(&record);
        self.secrets.insert_mut(record.name.as_str().into(), record);
    }
}
