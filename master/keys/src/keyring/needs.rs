//! Which keys the registry needs, and which this master has. The leader decides from these facts
//! which masters are usable.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use caprock_master_state::published::Published;
use caprock_pki::UnlockKey;
use caprock_process::clock;
use caprock_raft_store::{HeldKeys, Key, KeyId, KeySource, Purpose};
use caprock_tls::{Mode, Tls};

use super::local::{id_of, short_hash};
use super::{Keyring, Wanted};

/// Compares the registry with the keyring.
#[derive(Debug)]
pub struct Needs {
    pub published: Arc<Published>,
    pub tls: Tls,
    pub keyring: Arc<Keyring>,
    pub manages_certificates: bool,
    /// Set by `keep`; see `is_stuck`.
    pub cannot_fetch: AtomicBool,
}

impl Needs {
    /// Returns the keys that decrypt something in the registry.
    pub(super) fn in_use(&self) -> Vec<Wanted> {
        let secrets = self.published.registry().secret_key_ids();
        let ca = self.sealed_ca().map(Wanted::Ca).into_iter();
        ca.chain(secrets.into_iter().map(Wanted::Secrets)).collect()
    }

    /// Returns the keys that this master needs and lacks.
    pub(super) fn missing(&self) -> Vec<Wanted> {
        let mut missing = self.in_use();
        missing.retain(|it| self.manages_certificates || it.purpose() != Purpose::Ca);
        missing.retain(|it| self.keyring.find(it).is_none());
        missing
    }

    /// Returns whether certificates are in use that this master could not renew.
    pub fn lacks_key_of_used_ca(&self) -> bool {
        self.missing().iter().any(|it| it.purpose() == Purpose::Ca) && self.is_ca_used()
    }

    /// Returns whether this master has been trying in vain to fetch a key.
    pub(crate) fn is_stuck(&self) -> bool {
        self.cannot_fetch.load(Ordering::Relaxed)
    }

    fn sealed_ca(&self) -> Option<Bytes> {
        let registry = self.published.registry();
        Some(registry.pki().authorities().last()?.sealed_key.clone())
    }

    /// Masters create a CA by default, and use it among themselves if they can.
    fn is_ca_used(&self) -> bool {
        (self.manages_certificates && self.tls.mode() == Mode::Require)
            || self.published.registry().pki().is_used_at(clock::wall())
    }
}

// The record of a CA does not name its key. A leader that lacks the key therefore identifies it by
// the hash of the sealed data, and every member that can open that data also reports this hash.
impl KeySource for Needs {
    fn held(&self) -> HeldKeys {
        let sealed = self.sealed_ca();
        let ids = |keys: &[UnlockKey]| -> BTreeSet<KeyId> {
            let opens = |sealed: &&Bytes| keys.iter().any(|key| key.open(sealed).is_ok());
            let opened = sealed.as_ref().filter(opens).map(|it| short_hash(it));
            keys.iter().map(id_of).chain(opened).collect()
        };
        let stored = |purpose| ids(&self.keyring.stored(purpose));
        HeldKeys {
            stored: &stored(Purpose::Ca) | &stored(Purpose::Secrets),
            given: ids(self.keyring.given()),
            ignores_ca: !self.manages_certificates,
            cannot_fetch: self.is_stuck(),
        }
    }

    fn needed(&self) -> Vec<Key> {
        let key = |wanted: Wanted| {
            let id = match (&wanted, self.keyring.find(&wanted)) {
                (_, Some(key)) => id_of(&key),
                (Wanted::Ca(sealed), None) => short_hash(sealed),
                (Wanted::NextCa(id) | Wanted::Secrets(id), None) => id[..].try_into().ok()?,
            };
            let purpose = wanted.purpose();
            Some(Key {
                id,
                purpose,
                has_dependents: purpose == Purpose::Secrets || self.is_ca_used(),
            })
        };
        self.in_use().into_iter().filter_map(key).collect()
    }
}
