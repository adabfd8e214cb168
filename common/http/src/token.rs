//! JSON web tokens signed with HMAC-SHA256, by which executors prove who they are (Mesos:
//! 3rdparty/libprocess/src/jwt.cpp; RFC 7515, RFC 7519, RFC 2104).

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};

use crate::credentials::same;

/// What a token says of its bearer.
pub type Claims = BTreeMap<String, String>;

const HEADER: &str = r#"{"alg":"HS256","typ":"JWT"}"#;
/// Bytes that SHA-256 takes at once.
const BLOCK_BYTES: usize = 64;

/// The key that tokens are signed with.
#[derive(Clone)]
pub struct Key([u8; BLOCK_BYTES]);

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key")
    }
}

impl Key {
    /// The key of a secret.
    pub fn new(secret: &[u8]) -> Self {
        let mut block = [0; BLOCK_BYTES];
        let hashed = Sha256::digest(secret);
        let short = match secret.len() <= BLOCK_BYTES {
            true => secret,
            false => &hashed[..],
        };
        block[..short.len()].copy_from_slice(short);
        Self(block)
    }

    /// A token with these claims. It does not expire.
    pub fn sign(&self, claims: &Claims) -> String {
        let payload = serde_json::to_string(claims).expect("texts are JSON");
        let [header, payload] = [HEADER, &payload].map(|part| URL_SAFE_NO_PAD.encode(part));
        let signed = format!("{header}.{payload}");
        let code = URL_SAFE_NO_PAD.encode(self.code(signed.as_bytes()));
        format!("{signed}.{code}")
    }

    /// The claims of a token that was signed with this key.
    pub fn verify(&self, token: &str) -> Option<Claims> {
        let (signed, code) = token.rsplit_once('.')?;
        let (header, payload) = signed.split_once('.')?;
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part.trim_end_matches('=')).ok();
        let header: BTreeMap<String, serde_json::Value> =
            serde_json::from_slice(&decode(header)?).ok()?;
        // A token must not choose how it is checked.
        let is_signed = header.get("alg").is_some_and(|alg| alg == "HS256");
        let is_ours = is_signed && same(&self.code(signed.as_bytes()), &decode(code)?);
        is_ours.then(|| serde_json::from_slice(&decode(payload)?).ok())?
    }

    fn code(&self, message: &[u8]) -> [u8; 32] {
        let padded = |pad: u8| self.0.map(|byte| byte ^ pad);
        let inner = Sha256::new()
            .chain_update(padded(0x36))
            .chain_update(message)
            .finalize();
        let outer = Sha256::new().chain_update(padded(0x5c)).chain_update(inner);
        outer.finalize().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_those_of_the_standard() {
        // RFC 4231, test case 2.
        let code = Key::new(b"Jefe").code(b"what do ya want for nothing?");
        let hex: String = code.iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
        assert_eq!(hex, expected);
    }

    #[test]
    fn only_own_tokens_are_believed() {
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
