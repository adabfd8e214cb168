//! Predicts which actions a caller may take, so that the console offers no others. It grants
//! nothing: the route of each action makes its own check.

use caprock_auth::acl::{Action, Owner, Rights};
use caprock_auth::policy::Realm;
use caprock_master_access::{Authenticator, Caller, frameworks};
use caprock_model::team;
use caprock_proto::mesos::v1::FrameworkInfo;
use http::request::Parts;
use serde_json::{Value, json};

/// The user that the form proposes for a job of the default team, because every agent has it.
const DEFAULT_USER: &str = "nobody";

/// The caller's rights on the routes of one realm, unless these would reject it.
struct InRealm(Option<Rights>);

impl InRealm {
    fn may(&self, check: impl FnOnce(&Rights) -> bool) -> bool {
        self.0.as_ref().is_some_and(check)
    }
}

pub(super) struct Permissions {
    read_only: InRealm,
    read_write: InRealm,
    jobs: InRealm,
}

impl Permissions {
    pub fn of(authenticator: &Authenticator, caller: &Caller, parts: &Parts) -> Self {
        let in_realm = |realm| {
            let principal = authenticator.authenticate(realm, parts).ok();
            InRealm(principal.map(|it| Rights::new(caller.rules().clone(), it.as_deref())))
        };
        Self {
            read_only: in_realm(Realm::ReadOnly),
            read_write: in_realm(Realm::ReadWrite),
            jobs: in_realm(Realm::Jobs),
        }
    }

    /// Returns the permissions that do not depend on an object.
    pub fn general(&self) -> Value {
        let operates = |action| self.read_write.may(|it| it.allows(action, None));
        json!({
            "transfer": operates(Action::ManageMembers),
            "drain": operates(Action::DrainAgents),
            "deactivate": operates(Action::DeactivateAgents),
            "reactivate": operates(Action::ReactivateAgents),
            "read_logs": self.read_only.may(|it| it.allows(Action::AccessMesosLogs, None)),
            "set_secrets": self.set_secrets(None),
            "submit_as": self.user_for_jobs(None),
        })
    }

    /// Returns a user as which the caller may run jobs in a team.
    pub fn user_for_jobs(&self, team: Option<&str>) -> Option<&str> {
        let rights = self.jobs.0.as_ref()?;
        let own = rights.teams().get(team).into_iter();
        let own = own.flat_map(|team| &team.users).map(String::as_str);
        let of_file = [DEFAULT_USER]
            .into_iter()
            .chain(rights.rules().named_users());
        let of_file = of_file
            .chain(rights.principal())
            .take_while(|_| team.is_none());
        own.chain(of_file)
            .find(|user| rights.may_run_job(Owner { team, user }))
    }

    pub fn change_job(&self, owner: Owner<'_>) -> bool {
        self.jobs.may(|it| it.may_change_job(owner))
    }

    pub fn run_job(&self, owner: Owner<'_>) -> bool {
        self.jobs.may(|it| it.may_run_job(owner))
    }

    pub fn tear_down(&self, framework: &FrameworkInfo) -> bool {
        self.read_write
            .may(|it| frameworks::may_teardown(it, framework))
    }

    /// Returns whether the caller may set a secret of a team, unless the ACLs single out its name.
    pub fn set_secrets(&self, team: Option<&str>) -> bool {
        let name = team::qualify("any", team);
        self.jobs
            .may(|it| it.allows(Action::ManageSecrets, Some(&name)))
    }

    pub fn manage_members(&self, team: Option<&str>) -> bool {
        self.jobs
            .may(|it| it.rules().may_manage_members(it.principal(), team))
    }

    /// Returns the permissions on a task of this owner.
    pub fn on_task(&self, owner: Owner<'_>) -> Value {
        let allows = |realm: &InRealm, action| realm.may(|it| it.allows_on(action, owner));
        let starts = |action| self.jobs.may(|it| it.allows_start(action, owner));
        json!({
            "kill": allows(&self.jobs, Action::KillNestedContainers),
            "exec": allows(&self.jobs, Action::LaunchSessionsUnderParent)
                && starts(Action::LaunchSessionsAsUser)
                && allows(&self.jobs, Action::AttachContainersInput),
            "read": allows(&self.read_only, Action::AccessSandboxes),
        })
    }
}
