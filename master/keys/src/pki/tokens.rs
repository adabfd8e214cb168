//! Decides which join tokens still work. A token pins the CA that signed when it was created, so it
//! is void once that CA is no longer trusted.

use std::time::{Duration, UNIX_EPOCH};

use caprock_pki::authority::creation_time;
use caprock_pki::sha256;
use caprock_process::clock;
use caprock_proto::caprock::registry::{AuthorityRecord, JoinTokenRecord};
use caprock_registry::PkiState;
use caprock_tls::is_master_principal;

/// Returns the tokens that have not expired and whose CA is trusted. `ends_ms` is no later than the
/// end of that trust.
pub fn valid(logged: &PkiState) -> Vec<JoinTokenRecord> {
    let now = clock::wall().0;
    let with_real_end = |token: &JoinTokenRecord| {
        let ends_ms = end_of(token, logged.authorities()).filter(|it| *it > now)?;
        Some(JoinTokenRecord {
            ends_ms,
            ..token.clone()
        })
    };
    // The token with which a master vouches for a login is of no use to anybody else.
    let tokens = logged.tokens().filter(|it| !is_master_principal(&it.id));
    tokens.filter_map(|it| with_real_end(it)).collect()
}

/// Returns when a token stops working, or `None` if its CA is retired.
pub fn end_of(token: &JoinTokenRecord, authorities: &[AuthorityRecord]) -> Option<i64> {
    if authorities.is_empty() {
        return Some(token.ends_ms);
    }
    let created = UNIX_EPOCH + Duration::from_millis(token.created_ms.unsigned_abs());
    let pinned = authorities.iter().rfind(|it| {
        // A token from before log revision 12 does not name its CA.
        if token.authority.is_empty() {
            return creation_time(&it.certificate).is_some_and(|at| at <= created);
        }
        token.authority == sha256(&it.certificate)[..]
    })?;
    let trusted_until = pinned.trusted_until_ms.unwrap_or(i64::MAX);
    Some(token.ends_ms.min(trusted_until))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use caprock_pki::Authority;

    use super::*;

    #[test]
    fn token_ends_with_the_trust_in_its_ca() {
        let authority = |created_s, trusted_until_ms| {
            let created = UNIX_EPOCH + Duration::from_secs(created_s);
            let authority = Authority::new("test", None, created).unwrap();
            AuthorityRecord {
                certificate: Bytes::copy_from_slice(authority.certificate()),
                trusted_until_ms,
                ..AuthorityRecord::default()
            }
        };
        let both = [authority(100, Some(500_000)), authority(200, None)];
        for is_named in [true, false] {
            let token = |created_ms, pinned: &AuthorityRecord| {
                let hash = is_named.then(|| sha256(&pinned.certificate).to_vec());
                JoinTokenRecord {
                    created_ms,
                    ends_ms: 900_000,
                    authority: hash.unwrap_or_default().into(),
                    ..JoinTokenRecord::default()
                }
            };
            let (old, new) = (token(150_000, &both[0]), token(250_000, &both[1]));
            assert_eq!(end_of(&old, &both), Some(500_000));
            assert_eq!(end_of(&old, &both[1..]), None);
            assert_eq!(end_of(&new, &both), Some(900_000));
        }
    }
}
