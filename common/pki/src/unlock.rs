//! The key that encrypts the CAs' private keys before they are written to the log.

use std::fmt;
use std::path::Path;

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use hex::FromHex;

use crate::{IdentityError, file, random, sha256};

/// The minimum length of a key file, so that it cannot be guessed.
const TEXT_BYTES_MIN: usize = 32;

/// Decrypts the CAs' private keys. Together with a master's data, it allows issuing any
/// certificate.
#[derive(Clone, PartialEq, Eq)]
pub struct UnlockKey([u8; 32]);

impl UnlockKey {
    /// Generates a random key.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn new() -> Result<Self, IdentityError> {
        random().map(Self)
    }

    /// Derives a key from an operator's file, which may have any format.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is too short.
    pub fn from_file(path: &Path) -> Result<Self, IdentityError> {
        let text = std::fs::read(path).map_err(|error| IdentityError::File {
            path: path.to_owned(),
            error,
        })?;
        let text = text.trim_ascii();
        if text.len() < TEXT_BYTES_MIN {
            return Err(IdentityError::Refused(format!(
                "the unlock key in {} has {} characters but needs {TEXT_BYTES_MIN}; generate \
                 one with `openssl rand -hex 32`",
                path.display(),
                text.len()
            )));
        }
        Ok(Self(sha256(text)))
    }

    /// Loads the keys that a master has stored, newest first.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn load(path: &Path) -> Result<Vec<Self>, IdentityError> {
        let text = file::read(path)?.unwrap_or_default();
        let lines = std::str::from_utf8(&text).ok().map(str::lines);
        let keys = lines.and_then(|lines| {
            let key = |line: &str| FromHex::from_hex(line.trim()).ok().map(Self);
            lines.map(key).collect()
        });
        keys.ok_or_else(|| IdentityError::Damaged(path.to_owned()))
    }

    /// Stores keys in a file that only this user can read.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn store(keys: &[Self], path: &Path) -> Result<(), IdentityError> {
        let lines: String = keys
            .iter()
            .map(|key| format!("{}\n", hex::encode(key.0)))
            .collect();
        file::write(path, lines.as_bytes())
    }

    /// Returns the bytes that are sent to another master.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Parses the bytes that another master has sent.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Encrypts a secret.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn seal(&self, secret: &[u8]) -> Result<Vec<u8>, IdentityError> {
        let nonce: [u8; NONCE_LEN] = random()?;
        let mut sealed = secret.to_vec();
        self.cipher()?
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::empty(),
                &mut sealed,
            )
            .map_err(|_| IdentityError::NoRandomness)?;
        Ok([&nonce[..], &sealed].concat())
    }

    /// Decrypts a secret.
    ///
    /// # Errors
    /// Fails if it was sealed with another key or has been modified.
    pub fn open(&self, sealed: &[u8]) -> Result<Vec<u8>, IdentityError> {
        let other = || IdentityError::OtherUnlockKey;
        let (nonce, secret) = sealed.split_at_checked(NONCE_LEN).ok_or_else(other)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| other())?;
        let mut secret = secret.to_vec();
        let opened = self.cipher()?;
        let opened = opened.open_in_place(nonce, Aad::empty(), &mut secret);
        opened.map(|secret| secret.to_vec()).map_err(|_| other())
    }

    fn cipher(&self) -> Result<LessSafeKey, IdentityError> {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &self.0);
        key.map(LessSafeKey::new)
            .map_err(|_| IdentityError::OtherUnlockKey)
    }
}

impl fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnlockKey").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_key_decrypts() {
        let key = UnlockKey::new().unwrap();
        let mut sealed = key.seal(b"secret").unwrap();
        assert_eq!(key.open(&sealed).unwrap(), b"secret");
        assert!(UnlockKey::new().unwrap().open(&sealed).is_err());
        sealed[20] ^= 1;
        assert!(key.open(&sealed).is_err());
        assert!(key.open(b"short").is_err());
    }

    #[test]
    fn key_file_must_be_long_enough_and_may_end_with_a_newline() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            UnlockKey::from_file(&path)
        };
        let long = "0123456789abcdef0123456789abcdef";
        assert_eq!(read(long).unwrap(), read(&format!("{long}\r\n")).unwrap());
        assert!(read("hunter2").unwrap_err().to_string().contains("openssl"));
        let own = directory.path().join("own/unlock.key");
        assert!(UnlockKey::load(&own).unwrap().is_empty());
        let keys = [UnlockKey::new().unwrap(), UnlockKey::new().unwrap()];
        UnlockKey::store(&keys, &own).unwrap();
        assert_eq!(UnlockKey::load(&own).unwrap(), keys);
    }
}
