//! A certificate request: a new public key, signed with its own private key.

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use caprock_tls::OwnCertificate;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm, SigningKey};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::IdentityError;

/// The size of an uncompressed P-256 point.
const KEY_BYTES: usize = 65;
/// A prefix of the signed data, so that the signature cannot be reused for another purpose.
const PURPOSE: &[u8] = b"caprock certificate request\0";

/// A private key and its certificate request. The key leaves this process only to be stored on
/// disk.
#[derive(Debug)]
pub struct Request {
    key: KeyPair,
    bytes: Vec<u8>,
}

impl Request {
    /// Creates a request for a new key.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn new() -> Result<Self, IdentityError> {
        Self::of(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
    }

    /// Creates a request for the key of an older certificate, with which a process whose
    /// certificate has expired proves its identity.
    ///
    /// # Errors
    /// Fails if this build does not support the key.
    pub fn again(key: &PrivateKeyDer<'_>) -> Result<Self, IdentityError> {
        Self::of(KeyPair::try_from(key)?)
    }

    fn of(key: KeyPair) -> Result<Self, IdentityError> {
        let public = key.der_bytes();
        let signature = key.sign(&[PURPOSE, public].concat())?;
        let bytes = [public, &signature].concat();
        Ok(Self { key, bytes })
    }

    /// Returns the encoded request.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Combines the private key with its issued certificate.
    pub fn signed(&self, chain: Vec<CertificateDer<'static>>) -> OwnCertificate {
        OwnCertificate {
            chain,
            key: PrivatePkcs8KeyDer::from(self.key.serialize_der()).into(),
        }
    }
}

/// Returns the SHA-256 of the public key in a request, as the registry records it.
///
/// # Errors
/// Fails if the request is malformed or not signed by that key.
pub fn key_hash(request: &[u8]) -> Result<[u8; 32], IdentityError> {
    Ok(crate::sha256(&PublicKey::read(request)?.0))
}

/// The public key in a request.
#[derive(Debug)]
pub(crate) struct PublicKey(Vec<u8>);

impl PublicKey {
    /// Returns the key in a request, after verifying that the sender has the private key.
    pub fn read(request: &[u8]) -> Result<Self, IdentityError> {
        let refused = || IdentityError::Refused("the certificate request is malformed".to_owned());
        let (public, signature) = request.split_at_checked(KEY_BYTES).ok_or_else(refused)?;
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, public);
        key.verify(&[PURPOSE, public].concat(), signature)
            .map_err(|_| refused())?;
        Ok(Self(public.to_vec()))
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}
