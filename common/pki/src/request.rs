//! A new key, and the request to have it signed: the public key, signed by itself.

use caprock_tls::OwnCertificate;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm, SigningKey};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::IdentityError;

/// An uncompressed point of P-256.
const KEY_BYTES: usize = 65;
/// Before the key in what is signed, so that the signature is good for nothing else.
const PURPOSE: &[u8] = b"caprock certificate request\0";

/// A private key that does not leave this process but for its own disk.
#[derive(Debug)]
pub struct Request {
    key: KeyPair,
    bytes: Vec<u8>,
}

impl Request {
    /// Of a new key.
    ///
    /// # Errors
    /// The system gives no random numbers.
    pub fn new() -> Result<Self, IdentityError> {
        Self::of(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
    }

    /// Of the key of an older certificate: so a process whose certificate has ended shows that it
    /// is the same.
    ///
    /// # Errors
    /// It is no key that this build can use.
    pub fn again(key: &PrivateKeyDer<'_>) -> Result<Self, IdentityError> {
        Self::of(KeyPair::try_from(key)?)
    }

    fn of(key: KeyPair) -> Result<Self, IdentityError> {
        let public = key.der_bytes();
        let signature = key.sign(&[PURPOSE, public].concat())?;
        let bytes = [public, &signature].concat();
        Ok(Self { key, bytes })
    }

    /// What is sent.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The key with its certificate.
    pub fn signed(&self, chain: Vec<CertificateDer<'static>>) -> OwnCertificate {
        OwnCertificate {
            chain,
            key: PrivatePkcs8KeyDer::from(self.key.serialize_der()).into(),
        }
    }
}

/// The SHA-256 of the public key in a request, as the registry records it.
///
/// # Errors
/// The request is malformed or not signed by that key.
pub fn key_hash(request: &[u8]) -> Result<[u8; 32], IdentityError> {
    Ok(crate::sha256(&PublicKey::read(request)?.0))
}

/// The public key in a request.
#[derive(Debug)]
pub(crate) struct PublicKey(Vec<u8>);

impl PublicKey {
    /// The key in a request, if whoever made that has the private one.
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
