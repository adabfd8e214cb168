//! The secrets of `caprock secret`. The log holds their ciphertext and tasks refer to them by name,
//! so a value exists in plaintext only on its way in and on its way to a container.
//!
//! ```text
//!   PUT /secrets/NAME ──► API ───► encrypt ──► the log
//!                                     ▲           │
//!                          crate::keyring ──► decrypt ──► grpc ──► the agent of the task
//! ```
//!
//! `cipher` chooses the key, `rotation` re-encrypts secrets, and [`restore`] gives a restored
//! member its keys. `identity` keeps the keys that sign tokens in a secret of its own, and
//! `environments` the environments of batch scripts.

pub mod cipher;
pub mod environments;
pub mod grpc;
pub mod identity;
pub mod restore;
mod rotation;

use std::sync::Arc;

use caprock_http::{Reply, reply};
use caprock_master_access::Access;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::published::Published;
use caprock_master_state::secret_names::{ALGORITHMS, of_users, secret_name};
use caprock_model::account::Work;
use caprock_pki::IdentityError;
use caprock_proto::caprock::registry::Entry;
use caprock_raft_store::ProposeError;
use caprock_registry::Registry;
use caprock_tls::Tls;
use http::StatusCode;

use crate::keyring::{KeyError, Keys};

pub use crate::keyring::key_id;
pub use cipher::keys_for_backup;
pub(crate) use rotation::{keep, rotate_key};

/// The parts of the master that secrets use.
#[derive(Debug)]
pub struct SecretStore {
    pub config: Arc<MasterConfig>,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub tls: Tls,
    pub access: Arc<Access>,
    pub keys: Arc<Keys>,
    pub signing_keys: identity::KeyCache,
    /// Submissions share this lock until their jobs exist, so their environments are not deleted.
    pub submitting: tokio::sync::RwLock<()>,
}

/// Why a secret cannot be stored or decrypted. No variant contains a value.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error(
        "no reachable master has the key that encrypts it: give the masters that key in \
         --unlock-key-file or --previous-unlock-key-file, or set the secret again"
    )]
    KeyMissing,
    #[error(transparent)]
    Sharing(#[from] KeyError),
    #[error("its record is corrupt: set the secret again")]
    Corrupt,
    #[error(transparent)]
    Key(#[from] IdentityError),
    #[error(transparent)]
    Signing(#[from] caprock_auth::jwt::BadKey),
    #[error(transparent)]
    Log(#[from] ProposeError),
    #[error("{0}")]
    Rejected(String),
}

/// Returns the number of secrets and encrypted settings whose key this master lacks.
pub fn count_unreadable(secrets: &SecretStore) -> u64 {
    let registry = secrets.published.registry_to_keep();
    let mut missing = registry.secret_key_ids();
    missing.retain(|id| cipher::find(secrets, id).is_none());
    let all: usize = missing
        .iter()
        .map(|id| registry.count_secrets_with_key(id))
        .sum();
    // The leader replaces lost signing keys by itself.
    let signing = ALGORITHMS
        .into_iter()
        .filter_map(|it| registry.secret(secret_name(it)));
    (all - signing.filter(|it| missing.contains(&it.key_id)).count()) as u64
}

/// Returns whether a fingerprint is that of this value. A new leader may have to fetch its key.
pub async fn has_fingerprint(
    secrets: &SecretStore,
    value: &[u8],
    expected: &[u8],
) -> Result<bool, SecretError> {
    let id = bytes::Bytes::copy_from_slice(&expected[..expected.len() / 2]);
    let key = cipher::key(secrets, &id).await?;
    Ok(cipher::fingerprint(&key, value) == expected)
}

pub(crate) async fn propose(secrets: &SecretStore, entry: Entry) -> Result<(), SecretError> {
    let entry = caprock_master_state::audit::encode(&secrets.store, entry);
    let rejection = secrets.store.propose(entry).await?.outcome.rejection();
    rejection.map_or(Ok(()), |text| Err(SecretError::Rejected(text)))
}

/// Checks that an owner's share of the state has space for a new secret.
pub fn admit_size(
    secrets: &SecretStore,
    registry: &Registry,
    owner: &str,
    size: usize,
) -> Result<(), Box<Reply>> {
    let quota = secrets.published.config().sizes.max_state_size;
    let share = registry.accounts().share(owner, quota);
    caprock_model::sizes::admit(owner, share, size, Work::New).map_err(|full| {
        let published = &secrets.published;
        published.state_refusals.add(&published.view(), 1);
        let text = format!("No space for a new secret: {full}");
        Box::new(reply::text(StatusCode::CONFLICT, text))
    })
}

/// Returns the status of a response that reports this error.
pub fn status_of(error: &SecretError) -> StatusCode {
    match error {
        SecretError::Log(_) => StatusCode::SERVICE_UNAVAILABLE,
        SecretError::Sharing(error) if error.is_temporary() => StatusCode::SERVICE_UNAVAILABLE,
        SecretError::Rejected(_) | SecretError::Sharing(KeyError::Refused(_)) => {
            StatusCode::CONFLICT
        }
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
