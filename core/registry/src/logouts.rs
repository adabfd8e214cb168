//! The logins that their users have ended. A token is signed and not stored, so the registry keeps
//! its digest. A certificate is revoked.

use std::sync::Arc;

use caprock_model::Millis;
use caprock_proto::caprock::registry::{EndLogin, EndedTokensRecord, IdentityRole};

use crate::outcome::Outcome;
use crate::{Map, Registry};

/// The digests that are kept for each principal. Only a principal itself can displace them.
const ENDED_TOKENS_MAX: usize = 200;
/// The cause of a revocation that ends one login, and not the access of its user.
pub(crate) const LOGGED_OUT: &str = "logged out";

/// The ended tokens by principal.
pub(crate) type EndedTokens = Map<Arc<str>, EndedTokensRecord>;

impl Registry {
    /// Returns whether the principal has logged out of the token with this digest.
    pub fn is_logged_out(&self, principal: &str, digest: &str) -> bool {
        let record = self.ended_tokens.get(principal);
        record.is_some_and(|record| record.digests.iter().any(|it| it == digest))
    }

    pub(crate) fn put_ended_tokens(&mut self, record: EndedTokensRecord) {
        let principal = record.principal.as_str().into();
        self.ended_tokens.insert_mut(principal, record);
    }

    pub(crate) fn end_login(&mut self, now: Millis, login: &EndLogin) -> Outcome {
        let principal = login.principal.as_str();
        // An empty name or number would select the certificates of other logins.
        if !principal.is_empty() && !login.certificate.is_empty() {
            let role = IdentityRole::Operator;
            self.revoke_certificates(role, principal, &login.certificate, LOGGED_OUT, now);
        }
        if !login.tokens.is_empty() {
            let known = self.ended_tokens.get(principal);
            let mut digests = known.map(|it| it.digests.clone()).unwrap_or_default();
            digests.retain(|it| !login.tokens.contains(it));
            digests.extend_from_slice(&login.tokens);
            digests.drain(..digests.len().saturating_sub(ENDED_TOKENS_MAX));
            let principal = principal.to_owned();
            self.put_ended_tokens(EndedTokensRecord { principal, digests });
        }
        Outcome::Applied
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::registry::entry::Command;

    use super::*;
    use crate::testing::Cluster;

    #[test]
    fn logout_survives_a_snapshot_and_the_logouts_of_others() {
        let mut cluster = Cluster::new();
        let mut log_out = |principal: &str, digest: String| {
            cluster.done(Command::EndLogin(EndLogin {
                principal: principal.to_owned(),
                tokens: vec![digest],
                ..EndLogin::default()
            }));
        };
        log_out("ann", "first".to_owned());
        for number in 0..=ENDED_TOKENS_MAX {
            log_out("ann", "repeated".to_owned());
            log_out("ben", number.to_string());
        }
        let restored = Registry::restore(cluster.registry.chunks()).unwrap();
        assert!(restored.is_logged_out("ann", "first") && !restored.is_logged_out("ben", "first"));
        assert!(restored.is_logged_out("ben", "1") && !restored.is_logged_out("ben", "0"));
    }
}
