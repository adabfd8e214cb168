//! The tokens of tasks whose job has an `identity`.
//!
//! The keys of each algorithm are one secret under a reserved name, so they are encrypted, shared,
//! backed up and restored like any other. Every master issues and verifies tokens from its own copy
//! of the registry, and no token is stored.

pub mod keys;
mod lookups;
pub mod tokens;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_auth::jwt::{BadKey, KeySet, SigningKey};
use caprock_jobs::spec::identity::Algorithm;
use caprock_login::{ClusterKey, Refusal};
use caprock_master_state::machine::Leading;
use caprock_master_state::secret_names::{ALGORITHMS, secret_name};
use caprock_process::clock;
use caprock_proto::caprock::registry::PutSecret;
use caprock_proto::caprock::registry::entry::Command;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::{SecretError, SecretStore, cipher, propose};
use keys::SigningKeys;
pub(super) use tokens::issue;
pub use tokens::{TaskCaller, authenticate};
pub(crate) use tokens::{is_task_token, verify_task};

/// Unreadable keys are replaced after this long. Until then, a slow member may deliver their key.
const LOST_AFTER: Duration = Duration::from_secs(30);

/// Returns the seconds since the Unix epoch.
fn now() -> u64 {
    u64::try_from(clock::wall().0 / 1000).unwrap_or_default()
}

/// What a master keeps in memory about the signing keys.
#[derive(Default)]
pub struct KeyCache {
    /// The keys of each algorithm with their ciphertext, because parsing them is slow.
    parsed: Mutex<[Option<(Bytes, SigningKeys)>; ALGORITHMS.len()]>,
    /// The search for an RSA key, which outlasts a request that times out.
    search: tokio::sync::Mutex<Option<JoinHandle<Result<SigningKey, BadKey>>>>,
}

impl std::fmt::Debug for KeyCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KeyCache")
    }
}

impl KeyCache {
    async fn generate(&self, algorithm: Algorithm) -> Result<SigningKey, SecretError> {
        if algorithm == Algorithm::Es256 {
            return Ok(SigningKey::generate()?);
        }
        let mut search = self.search.lock().await;
        let start = || tokio::task::spawn_blocking(SigningKey::generate_rsa);
        let found = search.get_or_insert_with(start).await;
        *search = None;
        Ok(found.map_err(|error| SecretError::Rejected(error.to_string()))??)
    }
}

/// Returns the signing keys. There are none until a token has needed them.
async fn load(secrets: &SecretStore, algorithm: Algorithm) -> Result<SigningKeys, SecretError> {
    let record = (secrets.published.registry().secret(secret_name(algorithm))).cloned();
    let Some(record) = record else {
        return Ok(SigningKeys::default());
    };
    let key = cipher::key(secrets, &record.key_id).await?;
    let mut parsed = secrets.signing_keys.parsed.lock();
    let known = &mut parsed[algorithm as usize];
    if let Some((_, keys)) = known
        .as_ref()
        .filter(|(sealed, _)| *sealed == record.sealed)
    {
        return Ok(keys.clone());
    }
    let keys = SigningKeys::decode(&cipher::open(&key, &record)?).ok_or(SecretError::Corrupt)?;
    *known = Some((record.sealed, keys.clone()));
    Ok(keys)
}

/// Returns the keys that verify the tokens for outside services.
pub async fn published_keys(secrets: &SecretStore) -> Result<KeySet, SecretError> {
    let usual = load(secrets, Algorithm::Es256).await?;
    let rsa = load(secrets, Algorithm::Rs256).await?;
    Ok(KeySet::of(
        usual.valid_keys(now()).chain(rsa.valid_keys(now())),
    ))
}

/// Stores the keys with a new one. The caller holds the lock for writing.
async fn add_key(
    secrets: &SecretStore,
    (algorithm, new): (Algorithm, SigningKey),
    mut keys: SigningKeys,
    keep_old: Duration,
    principal: &str,
) -> Result<(), SecretError> {
    keys.rotate(new, now(), keep_old.as_secs());
    let key = cipher::current_key(secrets).await?;
    let mut secret = cipher::seal(&key, secret_name(algorithm), &keys.encode())?;
    secret.updated_ms = clock::wall().0;
    let secret = Some(secret);
    let mut entry = caprock_registry::entry(clock::now(), Command::PutSecret(PutSecret { secret }));
    principal.clone_into(&mut entry.principal);
    propose(secrets, entry).await?;
    tracing::info!(?algorithm, "created a key that signs the tokens of tasks");
    Ok(())
}

/// Returns the signing keys. The leader creates the first one.
async fn load_or_create(
    secrets: &SecretStore,
    algorithm: Algorithm,
) -> Result<SigningKeys, SecretError> {
    let is_missing = || {
        secrets
            .published
            .registry()
            .secret(secret_name(algorithm))
            .is_none()
    };
    if is_missing() && secrets.store.leads() {
        let _writing = secrets.keys.keyring.writing.lock().await;
        if is_missing() {
            let new = (algorithm, secrets.signing_keys.generate(algorithm).await?);
            add_key(secrets, new, SigningKeys::default(), Duration::ZERO, "").await?;
        }
    }
    load(secrets, algorithm).await
}

/// Returns the audience of the tokens that masters sign for people. No job can ask for it.
pub(crate) fn login_audience(secrets: &SecretStore) -> String {
    format!(
        "{}:login",
        tokens::own_audience(&secrets.published.registry())
    )
}

/// Returns the key that signs the tokens of people.
pub async fn login_key(secrets: Arc<SecretStore>) -> Result<ClusterKey, Refusal> {
    let keys = load_or_create(&secrets, Algorithm::Es256).await;
    let key = keys.map_err(|it| unavailable(&it))?.signing(now()).cloned();
    let no_leader = || Refusal::Unavailable("the leader has to create a signing key".to_owned());
    Ok(ClusterKey {
        key: key.ok_or_else(no_leader)?,
        audience: login_audience(&secrets),
    })
}

/// Returns the keys that verify the tokens for Caprock's own API.
pub(crate) async fn own_keys(secrets: &SecretStore) -> Result<KeySet, Refusal> {
    let keys = load(secrets, Algorithm::Es256).await;
    Ok(keys.map_err(|it| unavailable(&it))?.published(now()))
}

fn unavailable(error: &SecretError) -> Refusal {
    Refusal::Unavailable(format!("cannot read the keys that sign tokens: {error}"))
}

/// Replaces the signing keys that exist. The old ones stay valid for at most `keep_old`.
pub(crate) async fn rotate(
    secrets: &SecretStore,
    keep_old: Duration,
    principal: &str,
) -> Result<(), SecretError> {
    for algorithm in ALGORITHMS {
        rotate_one(secrets, algorithm, keep_old, principal).await?;
    }
    Ok(())
}

async fn rotate_one(
    secrets: &SecretStore,
    algorithm: Algorithm,
    keep_old: Duration,
    principal: &str,
) -> Result<(), SecretError> {
    let _writing = secrets.keys.keyring.writing.lock().await;
    match load(secrets, algorithm).await {
        Ok(keys) if !keys.is_empty() => {
            let new = (algorithm, secrets.signing_keys.generate(algorithm).await?);
            add_key(secrets, new, keys, keep_old, principal).await
        }
        // The leader replaces lost keys by itself.
        Ok(_) | Err(SecretError::KeyMissing) => Ok(()),
        Err(error) => Err(error),
    }
}

/// The leader's task of replacing a signing key that is old or lost.
#[derive(Debug, Default)]
pub(super) struct Upkeep {
    unreadable_since: [Option<Instant>; ALGORITHMS.len()],
}

impl Upkeep {
    pub async fn run(&mut self, secrets: &SecretStore) -> Result<(), SecretError> {
        let mut result = Ok(());
        for algorithm in ALGORITHMS {
            result = result.and(self.maintain(secrets, algorithm).await);
        }
        result
    }

    async fn maintain(
        &mut self,
        secrets: &SecretStore,
        algorithm: Algorithm,
    ) -> Result<(), SecretError> {
        let unreadable_since = &mut self.unreadable_since[algorithm as usize];
        let since = unreadable_since.take();
        if !secrets.store.leads() {
            return Ok(());
        }
        match load(secrets, algorithm).await {
            Ok(keys) if keys.is_due(now()) => {
                rotate_one(secrets, algorithm, Duration::MAX, "").await
            }
            Ok(_) => Ok(()),
            Err(error) if since.is_some_and(|it| it.elapsed() > LOST_AFTER) => {
                tracing::warn!(%error, "replacing the lost key that signs the tokens of tasks");
                let new = (algorithm, secrets.signing_keys.generate(algorithm).await?);
                let _writing = secrets.keys.keyring.writing.lock().await;
                add_key(secrets, new, SigningKeys::default(), Duration::ZERO, "").await
            }
            Err(error) => {
                *unreadable_since = since.or_else(|| Some(Instant::now()));
                Err(error)
            }
        }
    }
}
