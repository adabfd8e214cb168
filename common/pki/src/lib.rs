//! The built-in PKI: a cluster's CA, join tokens, and certificates that processes store and renew
//! automatically.
//!
//! ```text
//!   operator                     leader                         process
//!     create token ────────────► hash of it, in the log
//!     ◄──────────── JoinToken ──────────────────────────────► --join-token
//!                                Authority::sign ◄─ Join ──── Request: a new key
//!                                       └─────── Issued ────► CertificateDir, on disk
//!                                Trust, Renew ◄─────────────► Keeper, until the process ends
//! ```
//!
//! Reading order: [`token`], [`request`], [`authority`], [`directory`], [`client`], [`keeper`];
//! then [`new_cluster`], for masters of a cluster that has no CA yet.

pub mod authority;
pub mod client;
pub mod directory;
mod file;
pub mod file_certificate;
pub mod flags;
pub mod keeper;
pub mod names;
pub mod new_cluster;
pub mod request;
pub mod token;
pub mod unlock;

pub use authority::{Authority, Signed};
pub use client::{Applicant, Masters};
pub use directory::{CertificateDir, LocalCertificate};
pub use flags::JoinFlags;
pub use keeper::{Keeper, MasterList};
pub use new_cluster::NewCluster;
pub use request::Request;
pub use token::{AnyToken, JoinToken};
pub use unlock::UnlockKey;

use aws_lc_rs::digest::{SHA256, digest};

/// Computes a SHA-256 hash.
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}

/// Returns cryptographically secure random bytes.
///
/// # Errors
/// Fails if the system provides no random numbers.
pub fn random<const N: usize>() -> Result<[u8; N], IdentityError> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::SecureRandom::fill(&aws_lc_rs::rand::SystemRandom::new(), &mut bytes)
        .map_err(|_| IdentityError::NoRandomness)?;
    Ok(bytes)
}

/// An error from obtaining or storing a certificate.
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
    /// The request was rejected. The message says what to do.
    #[error("{0}")]
    Refused(String),
    #[error("no master can handle the request: {0}")]
    Unreachable(String),
}
