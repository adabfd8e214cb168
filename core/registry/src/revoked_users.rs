//! The people and pipelines whose access an administrator has ended with `caprock user revoke`.

use std::sync::Arc;

use caprock_proto::caprock::registry::{RestoreUser, RevokedUserRecord};

use crate::outcome::{Outcome, Rejection};
use crate::{Map, Registry};

const REVOKED_USERS_MAX: usize = 10_000;

/// The revoked users by principal.
pub(crate) type RevokedUsers = Map<Arc<str>, RevokedUserRecord>;

impl Registry {
    /// Returns whether the tokens of this principal are refused.
    pub fn is_revoked(&self, principal: &str) -> bool {
        self.revoked_users.contains_key(principal)
    }

    /// Returns the revoked users, ordered by principal.
    pub fn revoked_users(&self) -> impl Iterator<Item = &RevokedUserRecord> {
        self.revoked_users.values()
    }

    pub(crate) fn put_revoked_user(&mut self, record: &RevokedUserRecord) {
        let principal = record.principal.as_str().into();
        self.revoked_users.insert_mut(principal, record.clone());
    }

    /// A repeated revocation keeps the time and the author of the first.
    pub(crate) fn revoke_user(&mut self, user: &RevokedUserRecord) -> Result<Outcome, Rejection> {
        if !self.is_revoked(&user.principal) {
            if self.revoked_users.size() >= REVOKED_USERS_MAX {
                return Err(Rejection::User(format!(
                    "{REVOKED_USERS_MAX} users are revoked, the maximum: restore those whose \
                     accounts the provider has deleted"
                )));
            }
            self.put_revoked_user(user);
        }
        Ok(Outcome::Applied)
    }

    pub(crate) fn restore_user(&mut self, user: &RestoreUser) -> Result<Outcome, Rejection> {
        match self.revoked_users.remove_mut(user.principal.as_str()) {
            true => Ok(Outcome::Applied),
            false => Err(Rejection::User(format!(
                "'{}' is not revoked: see 'caprock user revoked'",
                user.principal.escape_debug()
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::registry::entry::Command;

    use super::*;
    use crate::testing::Cluster;

    #[test]
    fn revocation_survives_a_snapshot_and_lasts_until_the_user_is_restored() {
        let (mut cluster, ann) = (Cluster::new(), "oidc:ann@example.com");
        for revoked_ms in [1, 2] {
            cluster.done(Command::RevokeUser(RevokedUserRecord {
                principal: ann.to_owned(),
                revoked_ms,
                revoked_by: "ops".to_owned(),
            }));
        }
        let restored = Registry::restore(cluster.registry.chunks()).unwrap();
        let times = Vec::from_iter(restored.revoked_users().map(|it| it.revoked_ms));
        assert_eq!(times, [1]);
        assert!(restored.is_revoked(ann) && !restored.is_revoked("oidc:ben@example.com"));
        let principal = ann.to_owned();
        let restore = Command::RestoreUser(RestoreUser { principal });
        cluster.done(restore.clone());
        assert!(!cluster.registry.is_revoked(ann));
        assert!(matches!(cluster.rejected(restore), Rejection::User(_)));
    }
}
