//! Reads the settings from the registry, and decrypts the encrypted ones.

use bytes::Bytes;
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::{SecretRecord, SettingRecord};
use caprock_registry::Registry;
use caprock_registry::settings::Settings;

/// The keys that this master has.
pub trait Decrypt: Send + Sync {
    /// Returns the plaintext of a secret, if this master has its key.
    fn decrypt(&self, secret: &SecretRecord) -> Option<Bytes>;
}

/// Returns the settings of a registry in plaintext.
pub fn read(registry: &Registry, keys: Option<&dyn Decrypt>) -> Settings {
    let stored = registry.settings();
    let plain = stored.plain.iter();
    let mut settings = Settings {
        records: plain.map(|it| (it.name.clone(), it.clone())).collect(),
        founders: stored.founders.clone(),
        submitters: stored.submitters.clone(),
        ..Settings::default()
    };
    for (name, secret) in registry.encrypted_settings() {
        let bytes = keys.and_then(|keys| keys.decrypt(secret));
        if let Some(record) = bytes.and_then(|it| SettingRecord::from_protobuf(&it).ok()) {
            settings.records.insert(name.to_owned(), record);
        } else {
            settings.locked.insert(name.to_owned());
        }
    }
    settings
}
