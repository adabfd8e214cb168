//! Decides which frameworks, tasks, executors and reservations a reader sees.

use caprock_auth::acl::{Action, Rights};
use caprock_model::team;
use caprock_proto::mesos::v1::{FrameworkInfo, Resource};
use caprock_registry::{Executor, Framework, Task};

use crate::Caller;
use crate::owners::{self, TaskOwner};

/// A reader from whom the ACLs may hide something.
#[derive(Debug, Clone)]
pub struct Viewer {
    rights: Rights,
    is_member: bool,
    /// Without teams, every reader of the state sees all reservations, as before they existed.
    sees_all_roles: bool,
}

impl Caller {
    /// Returns the caller's restrictions, or `None` if it may see everything.
    pub fn viewer(&self) -> Option<Viewer> {
        Viewer::of(self)
    }
}

impl Viewer {
    fn of(rights: &Rights) -> Option<Self> {
        let is_restricted = !rights.rules().hides_nothing_from(rights.principal());
        is_restricted.then(|| Self {
            is_member: rights.own_teams().next().is_some(),
            sees_all_roles: rights.teams().is_empty() || rights.allows_all(Action::ViewRoles),
            rights: rights.clone(),
        })
    }

    /// Returns whether the reader may see a framework at all. The members of all teams see the job
    /// runner, because it holds their tasks.
    pub fn sees_framework(&self, framework: &Framework) -> bool {
        let owner = owners::of_framework(framework);
        (self.is_member && team::is_shared(&framework.info))
            || self.rights.allows_on(Action::ViewFrameworks, owner)
    }

    /// Returns whether the reader may see a task of a framework that it sees.
    pub fn sees_task(&self, framework: &Framework, task: &Task) -> bool {
        let owner = TaskOwner::of(framework, task);
        self.rights.sees_job(owner.get())
    }

    /// Returns whether the reader may see an executor of a framework that it sees.
    pub fn sees_executor(&self, framework: &Framework, executor: &Executor) -> bool {
        let owner = TaskOwner::of_executor(framework, executor);
        self.rights.allows_on(Action::ViewExecutors, owner.get())
    }

    /// Returns whether the state names a role and its reservations.
    pub fn sees_role(&self, role: &str) -> bool {
        self.sees_all_roles || role == "*" || self.rights.sees_role(role)
    }

    /// Removes the roles that the reader may not see from those of the job runner's framework.
    pub fn conceal_roles_of(&self, info: &FrameworkInfo, roles: &mut Vec<String>) {
        if team::is_shared(info) {
            roles.retain(|role| self.sees_role(role));
        }
    }

    /// Removes the roles and volumes of other teams from resources. The amounts stay, so that the
    /// reader still sees how full an agent is.
    pub fn conceal(&self, resources: &mut [Resource]) {
        for resource in resources.iter_mut().filter(|_| !self.sees_all_roles) {
            (resource.allocation_info).take_if(|info| !self.sees_role(info.role()));
            let role = owners::role_of(resource);
            let team = owners::team_of_resource(self.rights.teams(), resource);
            let may_view = || self.rights.allows_in(Action::ViewRoles, team, Some(role));
            if role != "*" && !may_view() {
                resource.reservations.clear();
                (resource.reservation, resource.shared, resource.disk) = (None, None, None);
                resource.role = resource.role.take().map(|_| "*".to_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_lists_nothing_is_hidden() {
        let viewer =
            |json| Viewer::of(&Rights::new(serde_json::from_str(json).unwrap(), Some("a")));
        assert!(viewer("{}").is_none());
        assert!(viewer(r#"{"permissive":false}"#).is_some());
        let some = r#"{"view_tasks":[{"principals":{"type":"ANY"},"users":{"type":"NONE"}}]}"#;
        assert!(viewer(some).is_some());
    }
}
