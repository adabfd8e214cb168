//! Decides which events a caller may see. An event is visible to callers who may see its object. An
//! event that names no user is visible only to callers who may read the audit trail.

use caprock_auth::acl::{Action, Owner, Rights};
use caprock_master_state::events::page::Stored;

/// The kinds that describe masters and agents, which every authenticated caller may list.
const PUBLIC: [&str; 5] = ["agent", "alarm", "drain", "election", "member"];

#[derive(Debug)]
pub(super) struct Reader<'a> {
    rights: &'a Rights,
    pub reads_audit_trail: bool,
    sees_all_tasks: bool,
}

impl<'a> Reader<'a> {
    pub fn new(rights: &'a Rights) -> Self {
        let sees_all_tasks = rights.sees_everything();
        let may_get = rights.allows(Action::GetEndpoints, Some("/audit"));
        Self {
            rights,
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
                self.rights.allows_on(action, Owner { team, user })
            }
            None => self.sees_all_tasks,
        };
        let sees_framework = || allows(Action::ViewFrameworks, "framework_user");
        match kind {
            "framework" => sees_framework(),
            "task" => {
                // The owner of a job needs no right to see the framework that all jobs share.
                let is_of_job = event.attribute("job_id").is_some();
                (is_of_job || sees_framework()) && allows(Action::ViewTasks, "user")
            }
            "job" | "deployment" => allows(Action::ViewTasks, "user"),
            "maintenance" => self.rights.allows_all(Action::GetMaintenanceSchedules),
            _ => false,
        }
    }
}
