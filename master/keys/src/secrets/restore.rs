//! The keys of the secrets in a restored snapshot.

use std::path::Path;

use caprock_pki::{IdentityError, UnlockKey};
use caprock_registry::Registry;

use crate::keyring::{SECRETS_FILE, key_id};
use crate::pki::restore::Keys;

/// A snapshot has secrets or encrypted settings that none of the given keys decrypts. Nothing has
/// been written.
#[derive(Debug, thiserror::Error)]
#[error(
    "the key of the snapshot's {0} is missing: put the .key file that `caprock snapshot \
     save` wrote beside the snapshot, or name it or a master's secrets.key in --key-file; if the \
     masters ran with --unlock-key-file, give that flag. If the key is lost, use \
     --without-secrets, and set the secrets and the encrypted settings again"
)]
pub struct KeyMissing(String);

/// Returns the saved keys that the restored member needs. It removes the settings whose key is
/// lost, so that the flags of the restored masters give them again.
pub fn select(registry: &mut Registry, keys: &Keys) -> Result<Vec<UnlockKey>, KeyMissing> {
    let given: Vec<_> = keys
        .saved
        .iter()
        .chain(&keys.external)
        .map(key_id)
        .collect();
    // The leader replaces the keys that sign tokens if they are lost.
    let locked = super::of_users(registry).find(|it| !given.contains(&it.key_id));
    if let Some(secret) = locked.filter(|_| !keys.without_secrets) {
        return Err(KeyMissing(format!("secret '{}'", secret.name)));
    }
    let settings = registry.encrypted_settings();
    let lost = settings.filter(|(_, secret)| !given.contains(&secret.key_id));
    for name in Vec::from_iter(lost.map(|(name, _)| name.to_owned())) {
        if !keys.without_secrets {
            return Err(KeyMissing(format!("setting '{name}'")));
        }
        registry.drop_encrypted_setting(&name);
    }
    let needed = registry.secret_key_ids();
    let saved = keys.saved.iter().filter(|it| needed.contains(&key_id(it)));
    Ok(saved.cloned().collect())
}

/// Returns the name of each secret, and whether one of the keys decrypts it.
pub fn try_to_decrypt(registry: &Registry, keys: &Keys) -> Vec<(String, bool)> {
    let tried = super::of_users(registry).map(|secret| {
        let mut given = keys.saved.iter().chain(&keys.external);
        let opens = given.any(|key| super::cipher::open(key, secret).is_ok());
        (secret.name.clone(), opens)
    });
    tried.collect()
}

/// Stores the keys in a restored data directory.
pub fn write(keys: &[UnlockKey], data_dir: &Path) -> Result<(), IdentityError> {
    match keys.is_empty() {
        true => Ok(()),
        false => UnlockKey::store(keys, &data_dir.join(SECRETS_FILE)),
    }
}
