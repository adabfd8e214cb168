//! Decides which metrics a caller sees. One that names a principal, a framework or a role is shown
//! only if another route would show that object too.

use caprock_auth::acl::{Action, Common};
use caprock_model::Role;
use caprock_registry::Framework;

use super::{Acls, owners};

/// The caller of a request for metrics.
#[derive(Debug)]
pub struct Audience {
    acls: Common,
    principal: Option<String>,
}

impl Audience {
    pub fn new(acls: &Acls, principal: Option<&str>) -> Self {
        Self {
            acls: acls.common(),
            principal: principal.map(str::to_owned),
        }
    }

    pub fn sees_framework(&self, framework: &Framework) -> bool {
        let owner = owners::of_framework(framework);
        self.acls.may_view_framework(self.principal(), owner)
    }

    pub fn sees_role(&self, role: &Role) -> bool {
        self.acls.may_view_role(self.principal(), role.as_str())
    }

    pub fn sees_quota(&self, role: &Role) -> bool {
        let may_get = (self.acls).allows(Action::GetQuotas, self.principal(), Some(role.as_str()));
        may_get && self.sees_role(role)
    }

    /// Returns whether the caller sees the address and the load of a client with this principal.
    pub fn sees_client(&self, principal: Option<&str>) -> bool {
        (principal.is_some() && principal == self.principal())
            || (self.acls).allows(Action::GetEndpoints, self.principal(), Some("/clients"))
    }

    /// Returns whether the caller sees the principal of some frameworks. The state shows it too.
    pub fn sees_framework_principal(&self, principal: &str) -> bool {
        self.sees_client(Some(principal)) || self.acls.may_view_everything(self.principal())
    }

    fn principal(&self) -> Option<&str> {
        self.principal.as_deref()
    }
}
