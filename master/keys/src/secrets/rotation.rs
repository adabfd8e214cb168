//! The leader's task of re-encrypting secrets when their key changes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_master_state::machine::Leading;
use caprock_pki::UnlockKey;
use caprock_process::clock;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{ResealSecrets, SecretRecord};

use super::environments::{InUse, delete_unused};
use super::{SecretError, SecretStore, cipher, identity, key_id, propose};
use crate::keyring::Holders;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// A log entry with re-encrypted secrets is closed when it reaches this size.
const BATCH_BYTES: usize = 256 * 1024;

/// Runs until the task is aborted.
pub(crate) async fn keep(secrets: Arc<SecretStore>, in_use: InUse) {
    let mut warned_at: Option<Instant> = None;
    let mut clean_at = None;
    let mut signing_keys = identity::Upkeep::default();
    loop {
        let is_ready = secrets.store.readiness().is_ok();
        // A member that is still replaying its log would act on keys that were replaced long ago.
        let maintained = async {
            let reconciled = reconcile(&secrets).await;
            let reconciled = reconciled.and(delete_unused(&secrets, &in_use, &mut clean_at).await);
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
    let external = secrets.keys.keyring.external();
    let current = external
        .map(key_id)
        .or_else(|| cipher::latest_key_id(secrets));
    let in_use = secrets.published.registry().secret_key_ids();
    let mut outdated = in_use.iter().filter(|id| Some(*id) != current.as_ref());
    if !secrets.store.leads() || !outdated.any(|id| cipher::find(secrets, id).is_some()) {
        return Ok(());
    }
    let _writing = secrets.keys.keyring.writing.lock().await;
    let key = match external {
        Some(key) => cipher::shared(secrets, key, Holders::AllRunning).await?,
        None => cipher::current_key(secrets).await?,
    };
    reseal(secrets, &key).await
}

/// Re-encrypts all secrets with a new key, unless `--unlock-key-file` encrypts them.
pub(crate) async fn rotate_key(secrets: &SecretStore) -> Result<(), SecretError> {
    let _writing = secrets.keys.keyring.writing.lock().await;
    let is_empty = secrets.published.registry().secrets().len() == 0;
    if is_empty || secrets.keys.keyring.external().is_some() {
        return Ok(());
    }
    let key = Box::pin(cipher::new_key(secrets)).await?;
    reseal(secrets, &key).await
}

/// Re-encrypts secrets, skipping those whose key this master lacks. If it is interrupted, the next
/// leader continues.
async fn reseal(secrets: &SecretStore, key: &UnlockKey) -> Result<(), SecretError> {
    let (registry, id) = (secrets.published.registry_to_keep(), key_id(key));
    let (mut batches, mut bytes) = (Vec::<Vec<SecretRecord>>::new(), BATCH_BYTES);
    for old in registry.secrets().filter(|secret| secret.key_id != id) {
        let Some(old_key) = cipher::find(secrets, &old.key_id) else {
            continue;
        };
        let mut new = cipher::seal(key, &old.name, &cipher::open(&old_key, old)?)?;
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
