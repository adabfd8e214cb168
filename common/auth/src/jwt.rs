//! JSON web tokens with public-key signatures (RFC 7519), and sets of their keys (RFC 7517).

mod crypto;
#[cfg(test)]
mod tests;

use aws_lc_rs::rsa::PublicKeyComponents;
use aws_lc_rs::signature::{KeyPair, RsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

/// How many seconds the clock of an issuer may be ahead. An expiry has no such allowance.
const CLOCK_SKEW: f64 = 60.0;

/// Why a token is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    #[error("the token is not a signed JWT with the claims 'iss', 'aud' and 'exp'")]
    Malformed,
    #[error("the token is not signed with RSA, ECDSA or EdDSA")]
    Algorithm,
    #[error("the token is signed with a key that its issuer does not publish")]
    UnknownKey,
    #[error("the signature of the token is invalid")]
    Signature,
    #[error("the token is from another issuer")]
    Issuer,
    #[error("the token is for another audience")]
    Audience,
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet; check the clocks of the issuer and the masters")]
    NotYetValid,
}

/// What a token must say about itself.
#[derive(Debug, Clone, Copy)]
pub struct Expected<'a> {
    pub issuer: &'a str,
    pub audience: &'a str,
    /// Seconds since the Unix epoch.
    pub now: u64,
}

/// Returns the claims of a token without verifying it.
pub fn unverified<C: DeserializeOwned>(token: &str) -> Option<C> {
    jsonwebtoken::dangerous::insecure_decode_claims(token).ok()
}

/// Returns the `typ` in the header of a token, which says what kind of token it is.
pub fn header_type(token: &str) -> Option<String> {
    jsonwebtoken::decode_header(token).ok()?.typ
}

/// The public keys of an issuer. It serializes as a JWK Set.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Listed")]
pub struct KeySet {
    keys: Vec<Jwk>,
}

#[derive(Deserialize)]
struct Listed {
    keys: Vec<Value>,
}

impl From<Listed> for KeySet {
    /// Skips keys for encryption, shared secrets and unknown types, as RFC 7517 requires.
    fn from(listed: Listed) -> Self {
        let verifies = |key: &Jwk| {
            let usage = key.common.public_key_use.as_ref();
            usage.is_none_or(|usage| *usage == PublicKeyUse::Signature)
                && DecodingKey::from_jwk(key).is_ok_and(|it| it.family() != AlgorithmFamily::Hmac)
        };
        let keys = listed.keys.into_iter();
        let keys = keys.filter_map(|key| serde_json::from_value(key).ok());
        let keys = keys.filter(verifies).collect();
        Self { keys }
    }
}

impl KeySet {
    /// Returns the public halves of signing keys.
    pub fn of<'a>(keys: impl IntoIterator<Item = &'a SigningKey>) -> Self {
        let keys = keys.into_iter().map(|key| key.public.clone()).collect();
        Self { keys }
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Verifies the signature, the issuer, the audience and the times, and returns the claims.
    pub fn verify<C: DeserializeOwned>(
        &self,
        token: &str,
        expected: Expected<'_>,
    ) -> Result<C, Rejected> {
        crypto::install();
        let header = jsonwebtoken::decode_header(token).map_err(|_| {
            // The library cannot represent the algorithm `none`.
            unverified::<Value>(token).map_or(Rejected::Malformed, |_| Rejected::Algorithm)
        })?;
        if header.alg.family() == AlgorithmFamily::Hmac {
            return Err(Rejected::Algorithm);
        }
        let mut validation = Validation::new(header.alg);
        validation.set_issuer(&[expected.issuer]);
        validation.set_audience(&[expected.audience]);
        validation.set_required_spec_claims(&["iss", "aud", "exp"]);
        // The library would read the system clock.
        validation.validate_exp = false;
        let is_named = |key: &&Jwk| header.kid.is_none() || key.common.key_id == header.kid;
        let mut result = Err(Rejected::UnknownKey);
        for key in self.keys.iter().filter(is_named) {
            let key = DecodingKey::from_jwk(key).map_err(|_| Rejected::UnknownKey)?;
            let decoded = jsonwebtoken::decode::<Value>(token, &key, &validation);
            result = decoded.map_err(|error| rejection(error.kind()));
            if !matches!(result, Err(Rejected::Signature)) {
                break;
            }
        }
        let claims = result?.claims;
        check_times(&claims, expected.now as f64)?;
        serde_json::from_value(claims).map_err(|_| Rejected::Malformed)
    }
}

fn rejection(kind: &ErrorKind) -> Rejected {
    match kind {
        ErrorKind::InvalidSignature | ErrorKind::InvalidKeyFormat => Rejected::Signature,
        ErrorKind::InvalidIssuer => Rejected::Issuer,
        ErrorKind::InvalidAudience => Rejected::Audience,
        ErrorKind::InvalidAlgorithm => Rejected::Algorithm,
        _ => Rejected::Malformed,
    }
}

fn check_times(claims: &Value, now: f64) -> Result<(), Rejected> {
    let time = |name: &str| claims[name].as_f64();
    if time("exp").ok_or(Rejected::Malformed)? <= now {
        return Err(Rejected::Expired);
    }
    let is_ahead = |name| time(name).is_some_and(|time| time > now + CLOCK_SKEW);
    match is_ahead("nbf") || is_ahead("iat") {
        true => Err(Rejected::NotYetValid),
        false => Ok(()),
    }
}

/// A key cannot be created, read or used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot use the key that signs tokens: {0}")]
pub struct BadKey(String);

/// A private key that signs tokens with ES256 or RS256.
#[derive(Debug, Clone)]
pub struct SigningKey {
    algorithm: Algorithm,
    private: EncodingKey,
    public: Jwk,
}

impl SigningKey {
    /// Creates a random key for ES256.
    pub fn generate() -> Result<Self, BadKey> {
        Self::from_pkcs8(crypto::generate()?.as_ref())
    }

    /// Creates a random key for RS256. This can compute for seconds.
    pub fn generate_rsa() -> Result<Self, BadKey> {
        Self::from_pkcs8(crypto::generate_rsa()?.as_ref())
    }

    /// Reads a P-256 or an RSA key in PKCS #8 DER. Its ID is its thumbprint (RFC 7638).
    pub fn from_pkcs8(der: &[u8]) -> Result<Self, BadKey> {
        let (algorithm, private, canonical) = match RsaKeyPair::from_pkcs8(der) {
            Ok(pair) => {
                let PublicKeyComponents::<Vec<u8>> { n, e } = pair.public_key().into();
                let [n, e] = [n, e].map(|number| URL_SAFE_NO_PAD.encode(number));
                let canonical = format!(r#"{{"e":"{e}","kty":"RSA","n":"{n}"}}"#);
                (Algorithm::RS256, EncodingKey::from_rsa_der(der), canonical)
            }
            Err(_) => {
                let pair = crypto::key_pair(der)?;
                let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
                let [x, y] = [x, y].map(|coordinate| URL_SAFE_NO_PAD.encode(coordinate));
                let canonical = format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#);
                (Algorithm::ES256, EncodingKey::from_ec_der(der), canonical)
            }
        };
        let bad_key = |error: serde_json::Error| BadKey(error.to_string());
        let mut public: Value = serde_json::from_str(&canonical).map_err(bad_key)?;
        public["use"] = "sig".into();
        public["alg"] = serde_json::json!(algorithm);
        public["kid"] = URL_SAFE_NO_PAD.encode(Sha256::digest(canonical)).into();
        Ok(Self {
            algorithm,
            private,
            public: serde_json::from_value(public).map_err(bad_key)?,
        })
    }

    /// Returns the private key in PKCS #8 DER.
    pub fn pkcs8(&self) -> &[u8] {
        self.private.as_bytes()
    }

    /// Returns the `kid` of the key.
    pub fn id(&self) -> &str {
        self.public.common.key_id.as_deref().unwrap_or_default()
    }

    /// Signs a token with these claims.
    pub fn sign(&self, claims: &impl Serialize) -> Result<String, BadKey> {
        crypto::install();
        let mut header = Header::new(self.algorithm);
        header.kid = Some(self.id().to_owned());
        let signed = jsonwebtoken::encode(&header, claims, &self.private);
        signed.map_err(|error| BadKey(error.to_string()))
    }
}
