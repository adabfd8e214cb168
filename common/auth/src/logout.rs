//! The digests by which masters recognize the tokens of a login that has ended.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{HeaderMap, HeaderName};
use sha2::{Digest, Sha256};

use crate::credentials;

/// The digest of the console's session that a master has replaced by its password. With it, the
/// leader refuses a session whose end that master has not applied yet.
pub const SESSION: HeaderName = HeaderName::from_static("caprock-session");

/// Returns the digest of a token that is opaque, such as a refresh token.
pub fn digest(token: &str) -> String {
    URL_SAFE_NO_PAD.encode(&Sha256::digest(token)[..16])
}

/// Returns the digest of a signed token. It omits the signature, which has several valid forms.
pub fn signed_digest(token: &str) -> String {
    digest(token.rsplit_once('.').map_or(token, |(signed, _)| signed))
}

/// Returns the digest of the token with which a request was sent.
pub fn digest_of(headers: &HeaderMap) -> Option<String> {
    let of_token = credentials::token(headers, "bearer").map(signed_digest);
    // A client can send this header too, and what it names may be stored.
    let session = || {
        headers
            .get(SESSION)?
            .to_str()
            .ok()
            .filter(|it| it.len() <= 32)
    };
    of_token.or_else(|| session().map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_spelling_of_the_signature_is_the_same_token() {
        assert_eq!(signed_digest("a.b.c"), signed_digest("a.b.c="));
        assert_ne!(signed_digest("a.b.c"), signed_digest("a.d.c"));
        assert_ne!(digest("v1.a"), digest("v1.b"));
    }
}
