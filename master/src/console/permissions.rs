//! Predicts which actions a caller may take, so that the console offers no others. It grants
//! nothing: the route of each action makes its own check.

use std::sync::Arc;

use caprock_auth::acl::{Action, Common, Owner};
use caprock_auth::policy::Realm;
use caprock_model::team;
use caprock_proto::mesos::v1::FrameworkInfo;
use http::request::Parts;
use serde_json::{Value, json};

use crate::access::{Acls, Authenticator};

/// The user that the form proposes for a job of the default team, because every agent has it.
const DEFAULT_USER: &str = "nobody";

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
    common: Common,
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
            common: acls.common(),
            read_only: caller(Realm::ReadOnly),
            read_write: caller(Realm::ReadWrite),
            jobs: caller(Realm::Jobs),
        }
    }

    fn allows(&self, caller: &Caller, action: Action) -> bool {
        caller.may(|principal| self.common.allows(action, principal, None))
    }

    /// Returns the permissions that do not depend on an object.
    pub fn general(&self) -> Value {
        let operates = |action| self.allows(&self.read_write, action);
        json!({
            "transfer": operates(Action::ManageMembers),
            "drain": operates(Action::DrainAgents),
            "deactivate": operates(Action::DeactivateAgents),
            "reactivate": operates(Action::ReactivateAgents),
            "read_logs": self.allows(&self.read_only, Action::AccessMesosLogs),
            "set_secrets": self.set_secrets(None),
            "submit_as": self.user_for_jobs(None),
        })
    }

    /// Returns a user as which the caller may run jobs in a team.
    pub fn user_for_jobs(&self, team: Option<&str>) -> Option<&str> {
        let Caller::Admitted(principal) = &self.jobs else {
            return None;
        };
        let principal = principal.as_deref();
        let own = self.common.teams().get(team).into_iter();
        let own = own.flat_map(|team| &team.users).map(String::as_str);
        let of_file = [DEFAULT_USER].into_iter().chain(self.common.named_users());
        let of_file = of_file.chain(principal).take_while(|_| team.is_none());
        own.chain(of_file)
            .find(|user| self.acls.may_run_job(principal, Owner { team, user }))
    }

    pub fn change_job(&self, owner: Owner<'_>) -> bool {
        self.jobs.may(|it| self.acls.may_change_job(it, owner))
    }

    pub fn tear_down(&self, framework: &FrameworkInfo) -> bool {
        self.read_write
            .may(|it| self.acls.may_teardown(it, framework))
    }

    /// Returns whether the caller may set a secret of a team, unless the ACLs single out its name.
    pub fn set_secrets(&self, team: Option<&str>) -> bool {
        let name = team::qualify("any", team);
        self.jobs.may(|it| self.acls.may_manage_secret(it, &name))
    }

    pub fn manage_members(&self, team: Option<&str>) -> bool {
        self.jobs.may(|it| self.common.may_manage_members(it, team))
    }

    /// Returns the permissions on a task of this owner.
    pub fn on_task(&self, owner: Owner<'_>) -> Value {
        let common = &self.common;
        let allows = |caller: &Caller, action| caller.may(|it| common.allows_on(action, it, owner));
        let starts = |action| self.jobs.may(|it| common.allows_start(action, it, owner));
        json!({
            "kill": allows(&self.jobs, Action::KillNestedContainers),
            "exec": allows(&self.jobs, Action::LaunchSessionsUnderParent)
                && starts(Action::LaunchSessionsAsUser)
                && allows(&self.jobs, Action::AttachContainersInput),
            "read": allows(&self.read_only, Action::AccessSandboxes),
        })
    }
}
