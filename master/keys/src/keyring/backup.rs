//! Chooses the keys that are saved beside a snapshot.

use bytes::Bytes;
use caprock_pki::UnlockKey;
use caprock_raft_store::Purpose;

use super::{KeyError, Keys, Wanted};

/// The keys that this master had before it took a snapshot. A rotation may delete some of them
/// while a large snapshot is written.
#[derive(Debug)]
pub struct BackupKeys<'a> {
    keys: &'a Keys,
    earlier: Vec<UnlockKey>,
}

impl Keys {
    /// Call this before the snapshot is taken.
    pub fn begin_backup(&self) -> BackupKeys<'_> {
        let stored = [Purpose::Ca, Purpose::Secrets].map(|it| Vec::clone(&self.keyring.stored(it)));
        BackupKeys {
            keys: self,
            earlier: stored.concat(),
        }
    }
}

impl BackupKeys<'_> {
    /// Returns the key of a snapshot's CA, unless it is that of `--unlock-key-file`, which never
    /// leaves this process.
    ///
    /// # Errors
    /// Fails if no master shares the key.
    pub async fn of_ca(&self, sealed: Bytes) -> Result<Option<UnlockKey>, KeyError> {
        self.find(Wanted::Ca(sealed)).await
    }

    /// Like [`Self::of_ca`], for a key of secrets.
    ///
    /// # Errors
    /// Fails if no master shares the key.
    pub async fn of_secrets(&self, id: Bytes) -> Result<Option<UnlockKey>, KeyError> {
        self.find(Wanted::Secrets(id)).await
    }

    async fn find(&self, wanted: Wanted) -> Result<Option<UnlockKey>, KeyError> {
        if let Some(key) = self.earlier.iter().find(|key| wanted.is(key)) {
            return Ok(Some(key.clone()));
        }
        // A follower can apply a rotation before it has the new key.
        Box::pin(self.keys.obtain(&wanted)).await?;
        Ok(self.keys.keyring.find_stored(&wanted))
    }
}
