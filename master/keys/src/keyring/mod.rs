//! The keys that encrypt the CA's private key and the secrets. They are not in the log, so that a
//! snapshot is useless without them.
//!
//! ```text
//!   other masters ◄──► sharing ───► local ───► pki, secrets
//!                        ▲            │
//!   registry ──► needs ──► keep       └──► needs ──► heartbeats ──► caprock-quorum: usable?
//! ```
//!
//! A key is used only after a majority of the voters has it, so it is as durable as the log. Every
//! master fetches the keys that its registry needs, and deletes the others. A master that lacks one
//! is not usable.

mod backup;
mod keep;
mod local;
mod needs;
mod sharing;

use std::sync::Arc;

use caprock_master_state::config::MasterConfig;
use caprock_master_state::machine::RegistryStore;
use caprock_pki::IdentityError;
use caprock_tls::Tls;

pub use backup::BackupKeys;
pub(crate) use keep::keep;
pub use local::key_id;
pub(crate) use local::{Keyring, SECRETS_FILE, Wanted};
pub use needs::Needs;
pub(crate) use sharing::{Holders, ask};

/// The keyring, with the parts of the master that share keys.
#[derive(Debug)]
pub struct Keys {
    pub config: Arc<MasterConfig>,
    pub store: RegistryStore,
    pub tls: Tls,
    pub keyring: Arc<Keyring>,
    pub needs: Arc<Needs>,
}

/// Why a key is not available.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// It holds the answers of the other masters.
    #[error("no reachable master shares the key ({0})")]
    Missing(String),
    #[error(
        "other masters cannot obtain the encryption key ({0}): all masters need the same \
         --unlock-key-file, or none; see `caprock quorum status`"
    )]
    Refused(String),
    #[error("too few masters have confirmed that they have the encryption key ({0}): try again")]
    Unconfirmed(String),
    #[error("the leader {0}, and is transferring leadership: try again")]
    LeaderLacks(caprock_raft_store::MissingKey),
    #[error(transparent)]
    Disk(#[from] IdentityError),
}

impl KeyError {
    /// Returns whether a retry can succeed without an operator's help.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self, Self::Unconfirmed(_) | Self::LeaderLacks(_))
    }
}

impl Keys {
    /// Fails if this leader is about to make way for one that has the keys. It must not replace a
    /// key that only it lacks.
    pub(crate) fn check_leader(&self) -> Result<(), KeyError> {
        match self.store.key_that_leader_lacks() {
            Some(key) if key.needs_restart() => Err(KeyError::LeaderLacks(key)),
            _ => Ok(()),
        }
    }
}
