//! Opens and seals the CA's private key with the unlock key. `keyring` stores and shares that.

use std::time::SystemTime;

use bytes::Bytes;
use caprock_pki::{Authority, IdentityError, UnlockKey};
use caprock_proto::caprock::registry::AuthorityRecord;
use caprock_raft_store::Purpose;
use tonic::Status;

use super::{Keystore, Pki};
use crate::keyring::{Holders, KeyError, Wanted};

impl Keystore {
    /// Returns the key that decrypts this sealed CA key, for a backup. Returns `Ok(None)` if that
    /// is the key from `--unlock-key-file`, which never leaves this process.
    pub fn key_for_backup(&self, sealed: &[u8]) -> Result<Option<UnlockKey>, IdentityError> {
        let wanted = Wanted::Ca(Bytes::copy_from_slice(sealed));
        match self.keyring.find(&wanted) {
            Some(_) => Ok(self.keyring.find_stored(&wanted)),
            None => Err(IdentityError::OtherUnlockKey),
        }
    }

    /// Returns the unlock key for a new CA, once a majority has it. A generated key differs from
    /// the previous one, which may have been stolen.
    pub(super) async fn next_unlock_key(&self, pki: &Pki) -> Result<UnlockKey, KeyError> {
        let (key, can_replicate) = match self.keyring.external() {
            // The first CA does not wait for masters that lack the flag, so that they are reported.
            Some(key) => {
                let is_first = pki.published.registry().pki().authorities().is_empty();
                (key.clone(), !is_first)
            }
            // The key is sent over TLS only, so a master without a certificate can share it only
            // afterwards.
            None => {
                let own = self.state.lock().own.clone();
                let has_tls = own.is_some_and(|own| own.is_valid(SystemTime::now()));
                let key = pki.keys.generate(Purpose::Ca)?;
                (key, has_tls)
            }
        };
        if can_replicate {
            Box::pin(pki.keys.replicate(Purpose::Ca, &key, Holders::Majority)).await?;
        }
        Ok(key)
    }

    /// Opens the private key of a CA from the log.
    pub(super) async fn open(
        &self,
        pki: &Pki,
        record: &AuthorityRecord,
    ) -> Result<Authority, IdentityError> {
        let wanted = Wanted::Ca(record.sealed_key.clone());
        let error = match Box::pin(pki.keys.obtain(&wanted)).await {
            Ok(key) => return open(record, &key),
            Err(KeyError::Disk(error)) => return Err(error),
            Err(error) => error,
        };
        let cause = match self.keyring.external() {
            Some(_) => {
                "--unlock-key-file is not the key that the CA was sealed with; to change the key, \
                 give the old one in --previous-unlock-key-file"
            }
            None => {
                "this master lacks the CA's unlock key; start it with the --unlock-key-file of the \
                 others or, if the key is lost, run `caprock cert rotate-ca`"
            }
        };
        Err(IdentityError::Refused(format!("{cause}: {error}")))
    }
}

/// Converts the error of a request that needs a key.
pub(super) fn status_of(error: &KeyError) -> Status {
    match error.is_temporary() {
        true => Status::unavailable(error.to_string()),
        // Clients repeat a request whose precondition fails.
        false => Status::invalid_argument(error.to_string()),
    }
}

pub(super) fn open(
    record: &AuthorityRecord,
    unlock: &UnlockKey,
) -> Result<Authority, IdentityError> {
    let AuthorityRecord {
        certificate,
        cross_certificate,
        sealed_key,
        ..
    } = record;
    Authority::open(certificate, cross_certificate, sealed_key, unlock)
}
