//! The settings of the cluster. The registry stores what the leader has decided by the rules of
//! [`Settings`]. An encrypted setting is stored as a secret, and so shares the keys of the secrets,
//! their rotation and their backups.

mod administrators;
mod in_use;
mod needs;
mod range;
mod rules;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use caprock_proto::caprock::registry::{ChangeSettings, SecretRecord, SettingsRecord};

use crate::outcome::{Outcome, Rejection};
use crate::{LogIndex, Registry};

pub use administrators::{APPOINTED, names_in};
pub use needs::Need;
pub use range::{Range, Unit};
pub use rules::{Effect, Flags, Settings, Submission};

/// No secret of a user has a colon in its name.
const SECRET_PREFIX: &str = "caprock:setting:";

/// Returns the name of the secret that holds an encrypted setting.
pub fn secret_name(setting: &str) -> String {
    format!("{SECRET_PREFIX}{setting}")
}

/// Returns the setting that the secret with this name holds, if it holds one.
pub fn of_secret(name: &str) -> Option<&str> {
    name.strip_prefix(SECRET_PREFIX)
}

impl Registry {
    /// Returns the stored settings. The pointer changes only when they do.
    pub fn settings(&self) -> &Arc<SettingsRecord> {
        &self.settings
    }

    /// Returns the name and the ciphertext of each encrypted setting.
    pub fn encrypted_settings(&self) -> impl Iterator<Item = (&str, &SecretRecord)> {
        let names = self.settings.encrypted.iter();
        names.filter_map(|name| Some((name.as_str(), self.secret(&secret_name(name))?)))
    }

    /// Removes a setting whose key is lost. This happens offline, during a restore.
    pub fn drop_encrypted_setting(&mut self, name: &str) {
        let settings = Arc::make_mut(&mut self.settings);
        settings.encrypted.retain(|it| it != name);
        self.remove_secret(&secret_name(name));
    }

    /// Makes the masters of a restored cluster new ones, although they may have the IDs of the lost
    /// masters. Otherwise a flag that they lack would count as removed.
    pub(crate) fn forget_submitters(&mut self) {
        if !self.settings.founders.is_empty() {
            let settings = Arc::make_mut(&mut self.settings);
            settings.founders.clear();
            settings.submitters.clear();
        }
    }

    pub(crate) fn change_settings(
        &mut self,
        index: LogIndex,
        change: &ChangeSettings,
    ) -> Result<Outcome, Rejection> {
        let next = change.settings.as_ref();
        let next = next.filter(|it| it.version == self.settings.version + 1);
        let next = next.ok_or(Rejection::SettingsChanged)?;
        let previous = std::mem::replace(&mut self.settings, Arc::new(next.clone()));
        for name in &previous.encrypted {
            if !next.encrypted.contains(name) {
                self.remove_secret(&secret_name(name));
            }
        }
        for secret in &change.sealed {
            self.put_secret(&SecretRecord {
                index,
                ..secret.clone()
            });
        }
        Ok(Outcome::Applied)
    }
}
