//! The tokens of tasks whose job has an `identity`.
//!
//! The keys that sign them are one secret under a reserved name, so they are encrypted, shared,
//! backed up and restored like any other. Every master issues and verifies tokens from its own copy
//! of the registry, and no token is stored.

pub(crate) mod http;
mod keys;
mod tokens;

use std::time::{Duration, Instant};

use caprock_process::clock;
use caprock_proto::caprock::registry::PutSecret;
use caprock_proto::caprock::registry::entry::Command;

use super::{SecretError, SecretStore, cipher, propose};
use crate::machine::Leading;
use keys::SigningKeys;
pub(super) use tokens::issue;
pub(crate) use tokens::{TaskCaller, authenticate, is_task_token};

/// The name of the secret. Users cannot set, delete or use it, because it is not a valid name.
pub(crate) const SIGNING_KEYS: &str = "caprock:signing-keys";
/// Unreadable keys are replaced after this long. Until then, a slow member may deliver their key.
const LOST_AFTER: Duration = Duration::from_secs(30);

/// Returns the seconds since the Unix epoch.
fn now() -> u64 {
    u64::try_from(clock::wall().0 / 1000).unwrap_or_default()
}

/// Returns the signing keys. There are none until a task has asked for a token.
async fn load(secrets: &SecretStore) -> Result<SigningKeys, SecretError> {
    let record = secrets.published.registry().secret(SIGNING_KEYS).cloned();
    let Some(record) = record else {
        return Ok(SigningKeys::default());
    };
    let key = Box::pin(cipher::key(secrets, &record.key_id)).await?;
    SigningKeys::decode(&cipher::open(&key, &record)?).ok_or(SecretError::Corrupt)
}

/// Stores the keys with a new one. The caller holds the lock for writing.
async fn add_key(
    secrets: &SecretStore,
    mut keys: SigningKeys,
    keep_old: Duration,
    principal: &str,
) -> Result<(), SecretError> {
    keys.rotate(now(), keep_old.as_secs())?;
    let key = Box::pin(cipher::current_key(secrets)).await?;
    let mut secret = cipher::seal(&key, SIGNING_KEYS, &keys.encode())?;
    secret.updated_ms = clock::wall().0;
    let secret = Some(secret);
    let mut entry = caprock_registry::entry(clock::now(), Command::PutSecret(PutSecret { secret }));
    principal.clone_into(&mut entry.principal);
    propose(secrets, entry).await?;
    tracing::info!("created a key that signs the tokens of tasks");
    Ok(())
}

/// Returns the signing keys. The leader creates the first one.
async fn load_or_create(secrets: &SecretStore) -> Result<SigningKeys, SecretError> {
    let is_missing = || secrets.published.registry().secret(SIGNING_KEYS).is_none();
    if is_missing() && secrets.store.leads() {
        let _writing = secrets.keys.keyring.writing.lock().await;
        if is_missing() {
            add_key(secrets, SigningKeys::default(), Duration::ZERO, "").await?;
        }
    }
    load(secrets).await
}

/// Replaces the signing key, if there is one. The old key stays valid for at most `keep_old`.
pub(crate) async fn rotate(
    secrets: &SecretStore,
    keep_old: Duration,
    principal: &str,
) -> Result<(), SecretError> {
    let _writing = secrets.keys.keyring.writing.lock().await;
    match load(secrets).await {
        Ok(keys) if !keys.is_empty() => add_key(secrets, keys, keep_old, principal).await,
        // The leader replaces lost keys by itself.
        Ok(_) | Err(SecretError::KeyMissing) => Ok(()),
        Err(error) => Err(error),
    }
}

/// The leader's task of replacing a signing key that is old or lost.
#[derive(Debug, Default)]
pub(super) struct Upkeep {
    unreadable_since: Option<Instant>,
}

impl Upkeep {
    pub async fn run(&mut self, secrets: &SecretStore) -> Result<(), SecretError> {
        let since = self.unreadable_since.take();
        if !secrets.store.leads() {
            return Ok(());
        }
        match load(secrets).await {
            Ok(keys) if keys.is_due(now()) => rotate(secrets, Duration::MAX, "").await,
            Ok(_) => Ok(()),
            Err(error) if since.is_some_and(|it| it.elapsed() > LOST_AFTER) => {
                tracing::warn!(%error, "replacing the lost key that signs the tokens of tasks");
                let _writing = secrets.keys.keyring.writing.lock().await;
                add_key(secrets, SigningKeys::default(), Duration::ZERO, "").await
            }
            Err(error) => {
                self.unreadable_since = since.or_else(|| Some(Instant::now()));
                Err(error)
            }
        }
    }
}
