//! The encryption of one secret, and the choice of its key.

use bytes::Bytes;
use caprock_pki::UnlockKey;
use caprock_proto::caprock::registry::SecretRecord;
use caprock_raft_store::Purpose;
use futures::future::BoxFuture;

use super::{SecretError, SecretStore};
use crate::keyring::{Holders, KeyError, Wanted, key_id};

/// The current key, in a form that can encrypt but not decrypt. Other crates get only this.
pub struct Sealer(UnlockKey);

impl Sealer {
    /// Returns the sealer for new secrets. Only the leader has one.
    pub fn current(secrets: &SecretStore) -> BoxFuture<'_, Result<Self, SecretError>> {
        Box::pin(async { current_key(secrets).await.map(Self) })
    }

    /// Encrypts the value of the secret with this name.
    pub fn seal(&self, name: &str, value: &[u8]) -> Result<SecretRecord, SecretError> {
        seal(&self.0, name, value)
    }

    /// Identifies a value, so that a retry can be recognized.
    pub fn fingerprint(&self, value: &[u8]) -> Bytes {
        fingerprint(&self.0, value)
    }
}

impl std::fmt::Debug for Sealer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sealer").finish_non_exhaustive()
    }
}

/// Returns whether this master has a key, or can fetch it from another one.
pub async fn has_key(secrets: &SecretStore, id: &Bytes) -> bool {
    key(secrets, id).await.is_ok()
}

/// Encrypts a value. The name is included, so that records cannot be swapped on a disk.
pub(crate) fn seal(key: &UnlockKey, name: &str, value: &[u8]) -> Result<SecretRecord, SecretError> {
    Ok(SecretRecord {
        name: name.to_owned(),
        sealed: key.seal(&[name.as_bytes(), b"\0", value].concat())?.into(),
        key_id: key_id(key),
        ..SecretRecord::default()
    })
}

pub(crate) fn open(key: &UnlockKey, record: &SecretRecord) -> Result<Bytes, SecretError> {
    let plain = key.open(&record.sealed).map_err(|_| SecretError::Corrupt)?;
    let value = plain.strip_prefix(&[record.name.as_bytes(), b"\0"].concat()[..]);
    value
        .map(Bytes::copy_from_slice)
        .ok_or(SecretError::Corrupt)
}

/// Identifies a value to those who have the key. The result starts with the key's ID.
pub(crate) fn fingerprint(key: &UnlockKey, value: &[u8]) -> Bytes {
    let digest = caprock_registry::request_digest(&[key.as_bytes(), value]);
    Bytes::from([&key_id(key)[..], &digest[..]].concat())
}

/// Returns a key if this master has it.
pub(super) fn find(secrets: &SecretStore, id: &Bytes) -> Option<UnlockKey> {
    secrets.keys.keyring.find(&Wanted::Secrets(id.clone()))
}

/// Returns a key. If this master lacks it, it is fetched from another one.
pub(crate) fn key<'a>(
    secrets: &'a SecretStore,
    id: &'a Bytes,
) -> BoxFuture<'a, Result<UnlockKey, SecretError>> {
    Box::pin(async move {
        match Box::pin(secrets.keys.obtain(&Wanted::Secrets(id.clone()))).await {
            Err(KeyError::Missing(_)) => Err(SecretError::KeyMissing),
            key => Ok(key?),
        }
    })
}

/// Returns a key once these holders have it.
pub(super) async fn shared(
    secrets: &SecretStore,
    key: &UnlockKey,
    holders: Holders,
) -> Result<UnlockKey, SecretError> {
    Box::pin(secrets.keys.replicate(Purpose::Secrets, key, holders)).await?;
    Ok(key.clone())
}

pub(super) async fn new_key(secrets: &SecretStore) -> Result<UnlockKey, SecretError> {
    let key = secrets.keys.generate(Purpose::Secrets)?;
    shared(secrets, &key, Holders::Majority).await
}

/// Returns the ID of the key that was used last.
pub(super) fn latest_key_id(secrets: &SecretStore) -> Option<Bytes> {
    secrets.published.registry().latest_secret_key_id().cloned()
}

/// Returns the key for new ciphertext, which a majority has: the one that was used last, until all
/// masters have another `--unlock-key-file`. A lost key is replaced, so that secrets can be set
/// again.
pub(crate) fn current_key(secrets: &SecretStore) -> BoxFuture<'_, Result<UnlockKey, SecretError>> {
    Box::pin(choose_key(secrets))
}

async fn choose_key(secrets: &SecretStore) -> Result<UnlockKey, SecretError> {
    secrets.keys.check_leader()?;
    let latest = match latest_key_id(secrets) {
        Some(id) => match key(secrets, &id).await {
            Err(SecretError::KeyMissing) => None,
            key => Some(key?),
        },
        None => None,
    };
    let external = secrets.keys.keyring.external();
    if let (Some(external), Some(latest)) = (external, &latest)
        && external != latest
        && let Ok(key) = shared(secrets, external, Holders::AllRunning).await
    {
        return Ok(key);
    }
    match latest.as_ref().or(external) {
        Some(key) => shared(secrets, key, Holders::Majority).await,
        None => new_key(secrets).await,
    }
}

/// Returns those of the given keys that the masters generated. Keys that no master has are omitted,
/// so that a lost key does not prevent backups.
pub async fn keys_for_backup<'a>(
    secrets: &SecretStore,
    ids: impl IntoIterator<Item = &'a Bytes>,
) -> Vec<UnlockKey> {
    let mut keys = Vec::new();
    for id in ids {
        match key(secrets, id).await {
            Ok(_) => keys.extend(
                secrets
                    .keys
                    .keyring
                    .find_stored(&Wanted::Secrets(id.clone())),
            ),
            Err(error) => tracing::warn!(%error, "a backup lacks the key of a secret"),
        }
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ciphertext_opens_only_under_its_own_name_and_key() {
        let (key, other) = (UnlockKey::new().unwrap(), UnlockKey::new().unwrap());
        let mut record = seal(&key, "db", b"\0\xffvalue").unwrap();
        assert_eq!(&open(&key, &record).unwrap()[..], b"\0\xffvalue");
        assert!(open(&other, &record).is_err());
        record.name = "d".to_owned();
        assert!(open(&key, &record).is_err());
    }
}
