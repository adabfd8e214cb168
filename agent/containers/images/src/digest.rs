//! Computes and verifies content digests.

use oci_spec::image::{Digest, DigestAlgorithm};
use sha2::{Digest as _, Sha256, Sha512};

use crate::error::PullError;

/// Computes a digest incrementally.
#[derive(Debug, Clone)]
pub enum Hasher {
    Sha256(Sha256),
    Sha512(Sha512),
}

impl Hasher {
    /// Creates a hasher that uses the algorithm of the expected digest.
    pub fn like(expected: &Digest) -> Result<Self, PullError> {
        match expected.algorithm() {
            DigestAlgorithm::Sha256 => Ok(Self::Sha256(Sha256::new())),
            DigestAlgorithm::Sha512 => Ok(Self::Sha512(Sha512::new())),
            other => Err(PullError::DigestAlgorithm(other.to_string())),
        }
    }

    pub fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Sha256(hasher) => hasher.update(bytes),
            Self::Sha512(hasher) => hasher.update(bytes),
        }
    }

    pub fn check(self, expected: &Digest) -> Result<(), PullError> {
        let found = match self {
            Self::Sha256(hasher) => format_digest("sha256", &hasher.finalize()),
            Self::Sha512(hasher) => format_digest("sha512", &hasher.finalize()),
        };
        if found == expected.as_ref() {
            return Ok(());
        }
        Err(PullError::DigestMismatch {
            expected: expected.to_string(),
            actual: found,
        })
    }
}

/// Returns the SHA-256 digest of the bytes.
pub fn of(bytes: &[u8]) -> String {
    format_digest("sha256", &Sha256::digest(bytes))
}

pub fn check(bytes: &[u8], expected: &Digest) -> Result<(), PullError> {
    let mut hasher = Hasher::like(expected)?;
    hasher.update(bytes);
    hasher.check(expected)
}

fn format_digest(algorithm: &str, hash: &[u8]) -> String {
    format!("{algorithm}:{}", hex::encode(hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_content_fails_verification() {
        let digest: Digest = of(b"abc").parse().unwrap();
        let known = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(digest.as_ref(), known);
        check(b"abc", &digest).unwrap();
        let error = check(b"abd", &digest).unwrap_err().to_string();
        assert!(error.contains("instead of sha256:ba78"), "{error}");
        let long: Digest = format!("sha512:{}", "0".repeat(128)).parse().unwrap();
        assert!(
            check(b"", &long)
                .unwrap_err()
                .to_string()
                .contains("sha512:cf83e1357e")
        );
        let odd: Digest = "md5:00".parse().unwrap();
        assert!(check(b"", &odd).unwrap_err().to_string().contains("'md5'"));
    }
}
