//! The keys that this master has, and the encryption of one secret.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use caprock_identity::{IdentityError, UnlockKey, sha256};
use caprock_proto::caprock::registry::SecretRecord;

use super::SecretError;

/// The file in the data directory that holds the keys.
pub(super) const FILE: &str = "secrets.key";

/// Identifies a key without revealing it.
pub fn key_id(key: &UnlockKey) -> Bytes {
    let hash = sha256(&[b"caprock secret key id", key.as_bytes()].concat());
    Bytes::copy_from_slice(&hash[..16])
}

/// Encrypts a value. The name is included, so that records cannot be swapped on a disk.
pub(super) fn seal(key: &UnlockKey, name: &str, value: &[u8]) -> Result<SecretRecord, SecretError> {
    Ok(SecretRecord {
        name: name.to_owned(),
        sealed: key.seal(&[name.as_bytes(), b"\0", value].concat())?.into(),
        key_id: key_id(key),
        ..SecretRecord::default()
    })
}

pub(super) fn open(key: &UnlockKey, record: &SecretRecord) -> Result<Bytes, SecretError> {
    let plain = key.open(&record.sealed).map_err(|_| SecretError::Corrupt)?;
    let value = plain.strip_prefix(&[record.name.as_bytes(), b"\0"].concat()[..]);
    value
        .map(Bytes::copy_from_slice)
        .ok_or(SecretError::Corrupt)
}

/// The keys for secrets: that of `--unlock-key-file`, and those that the masters have generated.
#[derive(Debug)]
pub struct Keyring {
    path: PathBuf,
    pub(super) external: Option<UnlockKey>,
    stored: Mutex<Vec<UnlockKey>>,
    /// The leader holds this lock from when it chooses a key until its write is applied.
    pub(super) writing: tokio::sync::Mutex<()>,
}

impl Keyring {
    pub(crate) fn load(
        data_dir: &Path,
        external: Option<UnlockKey>,
    ) -> Result<Self, IdentityError> {
        let path = data_dir.join(FILE);
        Ok(Self {
            stored: Mutex::new(UnlockKey::load(&path)?),
            path,
            external,
            writing: tokio::sync::Mutex::default(),
        })
    }

    pub(super) fn find(&self, id: &[u8]) -> Option<UnlockKey> {
        let external = self.external.clone().filter(|key| key_id(key) == id);
        external.or_else(|| self.find_stored(id))
    }

    /// Finds a stored key. It never returns the key of `--unlock-key-file`, which must not leave
    /// this process.
    pub(super) fn find_stored(&self, id: &[u8]) -> Option<UnlockKey> {
        self.stored().iter().find(|key| key_id(key) == id).cloned()
    }

    /// Stores a key, and returns once it is on disk.
    pub(super) fn add(&self, key: &UnlockKey) -> Result<(), IdentityError> {
        let mut stored = self.stored();
        if !stored.contains(key) {
            let keys = [std::slice::from_ref(key), &stored].concat();
            UnlockKey::store(&keys, &self.path)?;
            *stored = keys;
        }
        Ok(())
    }

    pub(super) fn forget_stored(&self) -> Result<(), IdentityError> {
        let mut stored = self.stored();
        if !stored.is_empty() {
            UnlockKey::store(&[], &self.path)?;
            stored.clear();
            tracing::info!("removed the stored keys of secrets in favour of --unlock-key-file");
        }
        Ok(())
    }

    fn stored(&self) -> MutexGuard<'_, Vec<UnlockKey>> {
        self.stored.lock().unwrap_or_else(PoisonError::into_inner)
    }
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

    #[test]
    fn external_key_is_neither_stored_nor_shared() {
        let dir = tempfile::tempdir().unwrap();
        let (own, external) = (UnlockKey::new().unwrap(), UnlockKey::new().unwrap());
        let keyring = Keyring::load(dir.path(), Some(external.clone())).unwrap();
        keyring.add(&own).unwrap();
        assert_eq!(keyring.find_stored(&key_id(&external)), None);
        assert_eq!(keyring.find(&key_id(&external)), Some(external));
        assert_eq!(UnlockKey::load(&dir.path().join(FILE)).unwrap(), [own]);
    }
}
