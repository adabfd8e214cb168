//! The sender of a request, with its rights and the team in which it acts.

use std::ops::Deref;
use std::sync::Arc;

use caprock_auth::acl::{Action, Denial, Rights};
use caprock_auth::names;
use caprock_auth::policy::{Denied, Realm, Rule};
use caprock_http::query;
use caprock_master_api::headers;
use caprock_master_state::audit::Run;
use caprock_tls::is_master_principal;
use http::request::Parts;

use crate::Acls;

/// The sender of one request. Its rights are those from when it was created, so all decisions about
/// the request agree. A clone is cheap.
#[derive(Debug, Clone)]
pub struct Caller {
    rights: Rights,
    /// The query parameter `team`.
    pub(crate) named_team: Option<Arc<str>>,
    /// Whether it may do everything if there is no ACL file.
    is_unrestricted: bool,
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
        let is_unrestricted = is_unrestricted(principal, parts);
        Caller {
            rights: Rights::new(self.rules(is_unrestricted), principal).with_job(job),
            is_unrestricted,
            named_team: named.filter(|it| !it.is_empty()).map(Arc::from),
            acls: Arc::clone(self),
        }
    }
}

/// Returns whether a request may do everything in a cluster without an ACL file. The holder of a
/// master's certificate could make itself an administrator anyway.
pub(crate) fn is_unrestricted(principal: Option<&str>, parts: &Parts) -> bool {
    headers::is_open(parts) || principal.is_some_and(is_master_principal)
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
            rights: self.rights.under(self.acls.rules(self.is_unrestricted)),
            is_unrestricted: self.is_unrestricted,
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

    /// Returns a number that changes with the rules that apply to this caller. A cached response
    /// depends on it, and on the registry.
    pub fn rules_version(&self) -> u64 {
        self.acls.reloads() * 2 + u64::from(self.is_unrestricted)
    }

    /// Returns whether the rules for the caller's source keep anybody from running any task.
    pub fn is_enforced(&self) -> bool {
        let is_open = self.is_unrestricted && !self.principal().is_some_and(is_master_principal);
        !self.acls.rules(is_open).allows_all(Action::RunTasks, None)
    }

    /// Refuses a login that has been granted nothing in a cluster without an ACL file. Some routes,
    /// such as the list of agents, have no action and would otherwise answer every login.
    ///
    /// # Errors
    /// Fails if the route is not public, and the caller is neither an administrator nor in a team.
    pub fn check_known(&self, rule: Rule) -> Result<(), Denied> {
        let is_known = |name: &str| name.starts_with(names::JOB) || self.rules().knows(name);
        let is_exempt = rule.realm == Realm::Public || self.is_unrestricted || self.acls.has_file();
        if is_exempt || self.principal().is_some_and(is_known) {
            return Ok(());
        }
        Err(Denial::without_rights(self.principal()).into())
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
