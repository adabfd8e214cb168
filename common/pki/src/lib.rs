//! Certificates that cost nothing: the authority of a cluster, the tokens that processes join with,
//! and the certificates that they then keep and renew by themselves.
//!
//! ```text
//!   operator                     leader                         process
//!     create token ────────────► hash of it, in the log
//!     ◄──────────── JoinToken ──────────────────────────────► --join-token
//!                                Authority::sign ◄─ Join ──── Request: a new key
//!                                       └─────── Issued ────► Folder, on disk
//!                                Trust, Renew ◄─────────────► Keeper, until the process ends
//! ```
//!
//! Reading order: [`token`], [`request`], [`authority`], [`folder`], [`client`], [`keeper`]; then
//! [`new_cluster`], for masters that have nobody to ask yet.

pub mod authority;
pub mod client;
mod file;
pub mod flags;
pub mod folder;
mod hex;
pub mod keeper;
pub mod names;
pub mod new_cluster;
pub mod request;
pub mod token;
pub mod unlock;

pub use authority::{Authority, Signed};
pub use client::{Applicant, Masters};
pub use flags::JoinFlags;
pub use folder::{Folder, Own};
pub use keeper::{Keeper, MasterList};
pub use new_cluster::NewCluster;
pub use request::Request;
pub use token::{AnyToken, JoinToken};
pub use unlock::UnlockKey;

use ring::digest::{SHA256, digest};

/// SHA-256.
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}

/// Bytes that nobody can guess.
///
/// # Errors
/// The system gives none.
pub fn random<const N: usize>() -> Result<[u8; N], IdentityError> {
    let mut bytes = [0; N];
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes)
        .map_err(|_| IdentityError::NoRandomness)?;
    Ok(bytes)
}

/// Why there is no certificate.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("the system provides no random numbers")]
    NoRandomness,
    #[error("cannot create a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("cannot open the CA's private key: it was sealed with a different unlock key")]
    OtherUnlockKey,
    #[error("{0} is damaged: it does not contain the expected keys or certificates")]
    Damaged(std::path::PathBuf),
    #[error("cannot use {path}: {error}")]
    File {
        path: std::path::PathBuf,
        error: std::io::Error,
    },
    /// In a line that says what to do.
    #[error("{0}")]
    Refused(String),
    #[error("no master answered: {0}")]
    Unreachable(String),
}
