//! Predicts which actions a caller may take, so that the console offers no others. It grants
//! nothing: the route of each action makes its own check.

use std::sync::Arc;

use caprock_auth::acl::Action;
use caprock_auth::policy::Realm;
use http::request::Parts;
use serde_json::{Value, json};

use crate::acl::Acls;
use crate::auth::Authenticator;

/// The user that the form for a new job proposes, because every agent has it.
const DEFAULT_USER: &str = "nobody";
/// What a terminal in a task needs.
const EXEC: [Action; 3] = [
    Action::LaunchSessionsUnderParent,
    Action::LaunchSessionsAsUser,
    Action::AttachContainersInput,
];

/// A caller, as the routes of one realm see it.
enum Caller {
    Rejected,
    Admitted(Option<String>),
}

impl Caller {
    fn may(&self, check: impl FnOnce(Option<&str>) -> bool) -> bool {
        matches!(self, Self::Admitted(principal) if check(principal.as_deref()))
    }
}

pub(super) struct Permissions {
    acls: Arc<Acls>,
    read_only: Caller,
    read_write: Caller,
    jobs: Caller,
}

impl Permissions {
    pub fn of(authenticator: &Authenticator, acls: &Arc<Acls>, parts: &Parts) -> Self {
        let caller = |realm| {
            let principal = authenticator.authenticate(realm, parts);
            principal.map_or(Caller::Rejected, Caller::Admitted)
        };
        Self {
            acls: Arc::clone(acls),
            read_only: caller(Realm::ReadOnly),
            read_write: caller(Realm::ReadWrite),
            jobs: caller(Realm::Jobs),
        }
    }

    fn allows(&self, caller: &Caller, action: Action, object: Option<&str>) -> bool {
        caller.may(|principal| self.acls.common.allows(action, principal, object))
    }

    /// Returns the permissions that do not depend on an object.
    pub fn general(&self) -> Value {
        let operates = |action| self.allows(&self.read_write, action, None);
        json!({
            "transfer": operates(Action::ManageMembers),
            "drain": operates(Action::DrainAgents),
            "deactivate": operates(Action::DeactivateAgents),
            "reactivate": operates(Action::ReactivateAgents),
            "read_logs": self.allows(&self.read_only, Action::AccessMesosLogs, None),
            "submit_as": self.user_for_jobs(),
        })
    }

    /// Returns a user as which the caller may run jobs.
    fn user_for_jobs(&self) -> Option<&str> {
        let Caller::Admitted(principal) = &self.jobs else {
            return None;
        };
        let named = self.acls.common.named_users();
        let mut users = [DEFAULT_USER]
            .into_iter()
            .chain(named)
            .chain(principal.as_deref());
        users.find(|user| self.change_job(user))
    }

    pub fn change_job(&self, user: &str) -> bool {
        self.jobs.may(|it| self.acls.may_run_job(it, user))
    }

    pub fn tear_down(&self, owner: Option<&str>) -> bool {
        self.read_write.may(|it| self.acls.may_teardown(it, owner))
    }

    /// Returns the permissions on a task that runs as this user.
    pub fn on_task(&self, user: &str) -> Value {
        let allows = |action| self.allows(&self.jobs, action, Some(user));
        json!({
            "kill": allows(Action::KillNestedContainers),
            "exec": EXEC.into_iter().all(allows),
            "read": self.allows(&self.read_only, Action::AccessSandboxes, Some(user)),
        })
    }
}
