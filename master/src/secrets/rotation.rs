//! Keeps the keys of all secrets on every master, and re-encrypts secrets when the key changes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_pki::UnlockKey;
use caprock_process::clock;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{ResealSecrets, SecretRecord};

use super::{SecretError, SecretStore, identity, key_id, keyring, propose, sharing};
use crate::machine::Leading;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// A log entry with re-encrypted secrets is closed when it reaches this size.
const BATCH_BYTES: usize = 256 * 1024;

/// Runs until the task is aborted.
pub(crate) async fn keep(secrets: Arc<SecretStore>) {
    let mut warned_at: Option<Instant> = None;
    let mut signing_keys = identity::Upkeep::default();
    let mut logged_before = secrets.store.status().last_log_index;
    loop {
        // An unapplied entry or a write in progress may need a key that looks unused.
        let status = secrets.store.status();
        let logged = std::mem::replace(&mut logged_before, status.last_log_index);
        let is_ready = secrets.store.readiness().is_ok();
        if !is_ready || status.applied_index < logged || secrets.keyring.writing.try_lock().is_err()
        {
            secrets.keyring.postpone_discarding();
        }
        // A member that is still replaying its log would act on keys that were replaced long ago.
        let maintained = async {
            let reconciled = reconcile(&secrets).await;
            reconciled.and(signing_keys.run(&secrets).await)
        };
        if is_ready
            && let Err(error) = Box::pin(maintained).await
            && warned_at.is_none_or(|at| at.elapsed() > WARNING_INTERVAL)
        {
            tracing::warn!(%error, "cannot maintain the key of a secret");
            warned_at = Some(Instant::now());
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn reconcile(secrets: &SecretStore) -> Result<(), SecretError> {
    let in_use = secrets.published.registry().secret_key_ids();
    secrets.keyring.discard_unused(&in_use, Instant::now())?;
    let mut fetched = Ok(());
    for id in &in_use {
        fetched = fetched.and(sharing::key(secrets, id).await.map(drop));
    }
    let current = sharing::current_key_id(secrets);
    let mut outdated = in_use;
    outdated.retain(|id| Some(id) != current.as_ref());
    if secrets.store.leads() && outdated.iter().any(|id| secrets.keyring.find(id).is_some()) {
        let _writing = secrets.keyring.writing.lock().await;
        reseal(secrets, &sharing::current_key(secrets).await?).await?;
    }
    fetched
}

/// Re-encrypts all secrets with a new key, unless `--unlock-key-file` encrypts them.
pub(crate) async fn rotate_key(secrets: &SecretStore) -> Result<(), SecretError> {
    let _writing = secrets.keyring.writing.lock().await;
    let is_empty = secrets.published.registry().secrets().len() == 0;
    if is_empty || secrets.keyring.external.is_some() {
        return Ok(());
    }
    let key = Box::pin(sharing::new_key(secrets)).await?;
    reseal(secrets, &key).await
}

/// Re-encrypts secrets, skipping those whose key this master lacks. If it is interrupted, the next
/// leader continues.
async fn reseal(secrets: &SecretStore, key: &UnlockKey) -> Result<(), SecretError> {
    let (registry, id) = (secrets.published.registry_to_keep(), key_id(key));
    let (mut batches, mut bytes) = (Vec::<Vec<SecretRecord>>::new(), BATCH_BYTES);
    for old in registry.secrets().filter(|secret| secret.key_id != id) {
        let Some(old_key) = secrets.keyring.find(&old.key_id) else {
            continue;
        };
        let mut new = keyring::seal(key, &old.name, &keyring::open(&old_key, old)?)?;
        new.index = old.index;
        if bytes >= BATCH_BYTES {
            batches.push(Vec::new());
            bytes = 0;
        }
        bytes += new.sealed.len();
        if let Some(batch) = batches.last_mut() {
            batch.push(new);
        }
    }
    for batch in batches {
        let count = batch.len();
        let command = Command::ResealSecrets(ResealSecrets { secrets: batch });
        propose(secrets, caprock_registry::entry(clock::now(), command)).await?;
        tracing::info!(count, "re-encrypted secrets with a new key");
    }
    Ok(())
}
