//! JSON web tokens signed with HMAC-SHA256, with which executors authenticate (Mesos:
//! 3rdparty/libprocess/src/jwt.cpp; RFC 7515, RFC 7519).
//!
//! They do not use `jsonwebtoken`, which is deliberately given no HMAC (see `jwt::crypto`).

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// The claims of a token.
pub type Claims = BTreeMap<String, String>;

const HEADER: &str = r#"{"alg":"HS256","typ":"JWT"}"#;

/// The key that tokens are signed with.
#[derive(Clone)]
pub struct Key(Hmac<Sha256>);

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key")
    }
}

impl Key {
    /// Creates a key from a secret.
    pub fn new(secret: &[u8]) -> Self {
        Self(Hmac::new_from_slice(secret).expect("HMAC takes keys of any length"))
    }

    /// Signs a token with these claims. The token does not expire.
    pub fn sign(&self, claims: &Claims) -> String {
        let payload = serde_json::to_string(claims).expect("strings serialize to JSON");
        let [header, payload] = [HEADER, &payload].map(|part| URL_SAFE_NO_PAD.encode(part));
        let signed = format!("{header}.{payload}");
        let code = self.mac(signed.as_bytes()).finalize().into_bytes();
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(code))
    }

    /// Verifies a token's signature and returns its claims.
    pub fn verify(&self, token: &str) -> Option<Claims> {
        let (signed, code) = token.rsplit_once('.')?;
        let (header, payload) = signed.split_once('.')?;
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part.trim_end_matches('=')).ok();
        let header: BTreeMap<String, serde_json::Value> =
            serde_json::from_slice(&decode(header)?).ok()?;
        // The algorithm is fixed, so that a token cannot choose how it is verified.
        header.get("alg").filter(|alg| *alg == "HS256")?;
        let mac = self.mac(signed.as_bytes());
        mac.verify_slice(&decode(code)?).ok()?;
        serde_json::from_slice(&decode(payload)?).ok()
    }

    fn mac(&self, message: &[u8]) -> Hmac<Sha256> {
        self.0.clone().chain_update(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_matches_the_rfc_test_vector() {
        // This is test case 2 of RFC 4231.
        let mac = Key::new(b"Jefe").mac(b"what do ya want for nothing?");
        let code = mac.finalize().into_bytes();
        let expected = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
        assert_eq!(hex::encode(code), expected);
    }

    #[test]
    fn only_tokens_signed_with_the_key_are_accepted() {
        let key = Key::new(b"secret");
        let claims = Claims::from([("fid".to_owned(), "F0".to_owned())]);
        let token = key.sign(&claims);
        assert_eq!(key.verify(&token), Some(claims));
        assert_eq!(Key::new(b"other").verify(&token), None);
        let (signed, _) = token.rsplit_once('.').unwrap();
        assert_eq!(key.verify(signed), None);
        let unsigned = URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#);
        let payload = signed.split_once('.').unwrap().1;
        assert_eq!(key.verify(&format!("{unsigned}.{payload}.")), None);
        assert_eq!(key.verify(""), None);
    }
}
