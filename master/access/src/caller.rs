//! The sender of a request, with its rights and the team in which it acts.

use std::ops::Deref;
use std::sync::Arc;

use caprock_auth::acl::{Action, Rights};
use caprock_auth::policy::{Denied, Rule};
use caprock_http::query;
use caprock_master_state::audit::Run;
use http::request::Parts;

use crate::Acls;

/// The sender of one request. Its rights are those from when it was created, so all decisions about
/// the request agree. A clone is cheap.
#[derive(Debug, Clone)]
pub struct Caller {
    rights: Rights,
    /// The query parameter `team`.
    pub(crate) named_team: Option<Arc<str>>,
    acls: Arc<Acls>,
}

impl Acls {
    /// Returns the caller of a request that has authenticated as this principal.
    pub fn caller(self: &Arc<Self>, principal: Option<&str>, parts: &Parts) -> Caller {
        let named = parts
            .uri
            .query()
            .and_then(|it| query::parse(it).remove("team"));
        let job = parts.extensions.get::<Run>().and_then(|run| run.job);
        Caller {
            rights: self.rights(principal).with_job(job),
            named_team: named.filter(|it| !it.is_empty()).map(Arc::from),
            acls: Arc::clone(self),
        }
    }
}

impl Deref for Caller {
    type Target = Rights;

    fn deref(&self) -> &Rights {
        &self.rights
    }
}

impl Caller {
    /// Returns the same caller under the current rules, for a stream or after a wait.
    #[must_use]
    pub fn current(&self) -> Self {
        Self {
            rights: self.rights.under(self.acls.common()),
            named_team: self.named_team.clone(),
            acls: Arc::clone(&self.acls),
        }
    }

    /// See [`Rights::known_as`].
    #[must_use]
    pub fn known_as(self, principal: Option<&str>) -> Self {
        let rights = self.rights.known_as(principal);
        Self { rights, ..self }
    }

    /// Returns a number that changes with the ACL file and the groups. A cached response depends on
    /// it, and on the registry.
    pub fn rules_version(&self) -> u64 {
        self.acls.reloads()
    }

    /// Applies the part of a route's rule that does not depend on the request's objects.
    ///
    /// # Errors
    /// Fails if the ACLs deny the route.
    pub fn check_rule(&self, rule: Rule, path: &str) -> Result<(), Denied> {
        rule.authorize(self.rules(), self.principal(), path)
    }

    /// Explains that the caller may not perform an action in a team.
    pub fn denied(&self, action: Action, team: Option<&str>) -> Denied {
        self.denial(action, team).into()
    }

    pub(crate) fn require(&self, action: Action, object: Option<&str>) -> Result<(), Denied> {
        match self.allows(action, object) {
            true => Ok(()),
            false => Err(self.denied(action, None)),
        }
    }
}
