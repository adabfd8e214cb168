//! Decides which events a caller may see. An event is visible to callers who may see its object. An
//! event that names no user is visible only to callers who may read the audit trail.

use caprock_auth::acl::{Action, Common, Owner};

use super::page::Stored;

/// The kinds that describe masters and agents, which every authenticated caller may list.
const PUBLIC: [&str; 5] = ["agent", "alarm", "drain", "election", "member"];

#[derive(Debug)]
pub(super) struct Reader<'a> {
    acls: &'a Common,
    principal: Option<&'a str>,
    pub reads_audit_trail: bool,
    sees_all_tasks: bool,
}

impl<'a> Reader<'a> {
    pub fn new(acls: &'a Common, principal: Option<&'a str>) -> Self {
        let sees_all_tasks = acls.may_view_everything(principal);
        let may_get = acls.allows(Action::GetEndpoints, principal, Some("/audit"));
        Self {
            acls,
            principal,
            reads_audit_trail: sees_all_tasks && may_get,
            sees_all_tasks,
        }
    }

    pub fn sees(&self, event: Stored<'_>) -> bool {
        let kind = event.kind();
        if self.reads_audit_trail || PUBLIC.contains(&kind) {
            return true;
        }
        let allows = |action, attribute| match event.attribute(attribute) {
            Some(user) => {
                let team = event.attribute("team");
                (self.acls).allows_on(action, self.principal, Owner { team, user })
            }
            None => self.sees_all_tasks,
        };
        let sees_framework = || allows(Action::ViewFrameworks, "framework_user");
        match kind {
            "framework" => sees_framework(),
            "task" => sees_framework() && allows(Action::ViewTasks, "user"),
            "job" | "deployment" => allows(Action::ViewTasks, "user"),
            "maintenance" => self
                .acls
                .allows_all(Action::GetMaintenanceSchedules, self.principal),
            _ => false,
        }
    }
}
