//! The keys that this master has: those that the operator gave it, and those in its data directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use bytes::Bytes;
use caprock_pki::directory::directory_in;
use caprock_pki::{IdentityError, UnlockKey, sha256};
use caprock_process::threads;
use caprock_raft_store::{KeyId, Purpose};
use parking_lot::Mutex;

/// The file in the data directory that holds the keys of secrets.
pub(crate) const SECRETS_FILE: &str = "secrets.key";

/// How long a stored key is kept after its last use. A new key is shared before its first use, and
/// a backup requests its keys after its snapshot.
const UNUSED_MAX: Duration = Duration::from_secs(15);

/// Identifies a key without revealing it.
pub fn key_id(key: &UnlockKey) -> Bytes {
    Bytes::copy_from_slice(&id_of(key))
}

pub(super) fn id_of(key: &UnlockKey) -> KeyId {
    short_hash(&[b"caprock secret key id", key.as_bytes()].concat())
}

pub(super) fn short_hash(bytes: &[u8]) -> KeyId {
    let hash = sha256(bytes);
    std::array::from_fn(|index| hash[index])
}

/// Identifies a key by what it decrypts, or by its ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The key that opens this sealed private key. The record of a CA does not name its key.
    Ca(Bytes),
    /// The key with this ID, which will encrypt the next CA.
    NextCa(Bytes),
    /// The key with this ID, which encrypts secrets.
    Secrets(Bytes),
}

impl Wanted {
    pub(super) fn purpose(&self) -> Purpose {
        match self {
            Self::Ca(_) | Self::NextCa(_) => Purpose::Ca,
            Self::Secrets(_) => Purpose::Secrets,
        }
    }

    pub(super) fn is(&self, key: &UnlockKey) -> bool {
        match self {
            Self::Ca(sealed) => key.open(sealed).is_ok(),
            Self::NextCa(id) | Self::Secrets(id) => id_of(key) == id[..],
        }
    }
}

/// The keys of this master. Each purpose has its own file, because only the keys of secrets may be
/// sent without TLS.
#[derive(Debug)]
pub struct Keyring {
    /// The key of `--unlock-key-file`, and then that of `--previous-unlock-key-file`, which only
    /// decrypts. They never leave this process.
    given: Vec<UnlockKey>,
    ca: KeyFile,
    secrets: KeyFile,
    /// Since when nothing has used each stored key.
    unused_since: Mutex<BTreeMap<KeyId, Instant>>,
    /// The leader holds this lock from when it chooses a key until its write is applied.
    pub writing: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct KeyFile {
    path: PathBuf,
    /// The keys, newest first. Heartbeats read them, and must not wait for the disk.
    keys: ArcSwap<Vec<UnlockKey>>,
    changing: Mutex<()>,
}

impl KeyFile {
    fn load(path: PathBuf) -> Result<Self, IdentityError> {
        Ok(Self {
            keys: ArcSwap::from_pointee(UnlockKey::load(&path)?),
            path,
            changing: Mutex::default(),
        })
    }

    /// Changes the keys, and returns once they are on disk.
    fn change(&self, change: impl FnOnce(&mut Vec<UnlockKey>)) -> Result<(), IdentityError> {
        // Another change holds the lock for as long as the disk hangs. Waiting for it on a worker
        // thread would stop all requests.
        let _changing = self
            .changing
            .try_lock()
            .unwrap_or_else(|| threads::compute(true, || self.changing.lock()));
        let before = self.keys.load_full();
        let mut keys = Vec::clone(&before);
        change(&mut keys);
        if keys != *before {
            threads::compute(true, || UnlockKey::store(&keys, &self.path))?;
            self.keys.store(Arc::new(keys));
        }
        Ok(())
    }
}

impl Keyring {
    /// Loads the stored keys. `given` holds the operator's current key, and then the previous one.
    pub fn load(data_dir: &Path, given: Vec<UnlockKey>) -> Result<Self, IdentityError> {
        Ok(Self {
            given,
            ca: KeyFile::load(directory_in(data_dir).unlock_key())?,
            secrets: KeyFile::load(data_dir.join(SECRETS_FILE))?,
            unused_since: Mutex::default(),
            writing: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the key of `--unlock-key-file`.
    pub(crate) fn external(&self) -> Option<&UnlockKey> {
        self.given.first()
    }

    pub(super) fn given(&self) -> &[UnlockKey] {
        &self.given
    }

    /// Returns the keys in the data directory, which other masters and backups may receive.
    pub(crate) fn stored(&self, purpose: Purpose) -> Arc<Vec<UnlockKey>> {
        self.file(purpose).keys.load_full()
    }

    pub(crate) fn find(&self, wanted: &Wanted) -> Option<UnlockKey> {
        let given = self.given.iter().find(|key| wanted.is(key)).cloned();
        given.or_else(|| self.find_stored(wanted))
    }

    /// Finds a key that may leave this process.
    pub(crate) fn find_stored(&self, wanted: &Wanted) -> Option<UnlockKey> {
        let stored = self.stored(wanted.purpose());
        stored.iter().find(|key| wanted.is(key)).cloned()
    }

    /// Stores a key, and returns once it is on disk.
    pub(super) fn add(&self, purpose: Purpose, key: &UnlockKey) -> Result<(), IdentityError> {
        self.file(purpose).change(|keys| {
            if !keys.contains(key) {
                keys.insert(0, key.clone());
            }
        })
    }

    /// Deletes the stored keys that nothing has used for some time. They would still decrypt the
    /// previous and deleted values in the log and in old backups.
    pub(super) fn discard_unused(
        &self,
        in_use: &[Wanted],
        now: Instant,
    ) -> Result<(), IdentityError> {
        let is_kept = |key: &UnlockKey| {
            let (id, mut unused_since) = (id_of(key), self.unused_since.lock());
            let is_used = in_use.iter().any(|wanted| wanted.is(key));
            if !is_used && now - *unused_since.entry(id).or_insert(now) < UNUSED_MAX {
                return true;
            }
            unused_since.remove(&id);
            if !is_used {
                tracing::info!("deleting a key that nothing uses any more");
            }
            is_used
        };
        self.ca.change(|keys| keys.retain(is_kept))?;
        self.secrets.change(|keys| keys.retain(is_kept))
    }

    /// Restarts the time for which keys have been unused, because one may be about to be used.
    pub(crate) fn postpone_discarding(&self) {
        self.unused_since.lock().clear();
    }

    fn file(&self, purpose: Purpose) -> &KeyFile {
        match purpose {
            Purpose::Ca => &self.ca,
            Purpose::Secrets => &self.secrets,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_secrets(key: &UnlockKey) -> Wanted {
        Wanted::Secrets(key_id(key))
    }

    #[test]
    fn key_is_discarded_only_after_an_uninterrupted_time_without_use() {
        let (dir, start) = (tempfile::tempdir().unwrap(), Instant::now());
        let keyring = Keyring::load(dir.path(), Vec::new()).unwrap();
        let keys = [(); 2].map(|()| UnlockKey::new().unwrap());
        for key in &keys {
            keyring.add(Purpose::Secrets, key).unwrap();
        }
        let kept_at = |second, used: usize| {
            let now = start + Duration::from_secs(second);
            keyring
                .discard_unused(&[of_secrets(&keys[used])], now)
                .unwrap();
            UnlockKey::load(&dir.path().join(SECRETS_FILE)).unwrap()
        };
        assert_eq!(kept_at(0, 0).len(), 2);
        keyring.postpone_discarding();
        assert_eq!(kept_at(100, 0).len(), 2);
        assert_eq!(kept_at(114, 1).len(), 2);
        assert_eq!(kept_at(128, 1).len(), 2);
        assert_eq!(kept_at(129, 1), keys[1..]);
    }

    #[test]
    fn key_of_the_ca_outlasts_failed_rotations_and_is_no_key_of_secrets() {
        let (dir, start) = (tempfile::tempdir().unwrap(), Instant::now());
        let keyring = Keyring::load(dir.path(), Vec::new()).unwrap();
        let keys = [(); 4].map(|()| UnlockKey::new().unwrap());
        for key in &keys {
            keyring.add(Purpose::Ca, key).unwrap();
        }
        let in_use = [Wanted::Ca(keys[0].seal(b"private").unwrap().into())];
        keyring.discard_unused(&in_use, start).unwrap();
        keyring.discard_unused(&in_use, start + UNUSED_MAX).unwrap();
        let reloaded = Keyring::load(dir.path(), Vec::new()).unwrap();
        assert_eq!(reloaded.stored(Purpose::Ca)[..], keys[..1]);
        assert_eq!(reloaded.find_stored(&of_secrets(&keys[0])), None);
    }

    #[test]
    fn external_key_is_neither_stored_nor_shared() {
        let dir = tempfile::tempdir().unwrap();
        let (own, external) = (UnlockKey::new().unwrap(), UnlockKey::new().unwrap());
        let keyring = Keyring::load(dir.path(), vec![external.clone()]).unwrap();
        keyring.add(Purpose::Secrets, &own).unwrap();
        assert_eq!(keyring.find_stored(&of_secrets(&external)), None);
        assert_eq!(keyring.find(&of_secrets(&external)), Some(external));
        assert_eq!(
            UnlockKey::load(&dir.path().join(SECRETS_FILE)).unwrap(),
            [own]
        );
    }
}
