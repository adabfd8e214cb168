//! The rights of one principal: its groups, its teams and the ACL file at one moment.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_model::Invalid;
use caprock_model::team::{self, Permissions, Team, Teams};

use super::{Action, Common, Denial, Owner};

/// What one principal may see and do. A clone is cheap. The default is an anonymous caller in a
/// cluster without ACLs, who may do everything.
#[derive(Debug, Clone, Default)]
pub struct Rights {
    rules: Common,
    principal: Option<Arc<str>>,
    job: Option<u64>,
    known_as: Option<Arc<str>>,
}

impl Rights {
    /// `None` is the anonymous principal.
    pub fn new(rules: Common, principal: Option<&str>) -> Self {
        Self {
            rules,
            principal: principal.map(Arc::from),
            job: None,
            known_as: None,
        }
    }

    /// Adds the ID of the job whose token has proved the principal.
    #[must_use]
    pub fn with_job(self, job: Option<u64>) -> Self {
        Self { job, ..self }
    }

    /// Adds the principal that a request has proved although its route needs none. It gives no
    /// rights, and only decides whose jobs the request's names mean.
    #[must_use]
    pub fn known_as(self, principal: Option<&str>) -> Self {
        let known_as = principal.map(Arc::from);
        Self { known_as, ..self }
    }

    /// Returns the principal under which the caller submits jobs.
    pub fn submitter(&self) -> Option<&str> {
        self.principal().or(self.known_as.as_deref())
    }

    /// Returns the ID of the job whose token has proved the principal.
    pub fn job(&self) -> Option<u64> {
        self.job
    }

    /// Returns the rights of the same principal under other rules.
    #[must_use]
    pub fn under(&self, rules: Common) -> Self {
        Self {
            rules,
            principal: self.principal.clone(),
            job: self.job,
            known_as: self.known_as.clone(),
        }
    }

    pub fn principal(&self) -> Option<&str> {
        self.principal.as_deref()
    }

    /// Returns the rules for all principals.
    pub fn rules(&self) -> &Common {
        &self.rules
    }

    /// Returns all teams, including those that the principal may not see.
    pub fn teams(&self) -> &Teams {
        self.rules.teams()
    }

    /// Returns the teams of which the principal is a member.
    pub fn own_teams(&self) -> impl Iterator<Item = &Team> {
        self.rules.teams_of(self.principal())
    }

    pub fn groups(&self) -> Option<&BTreeSet<String>> {
        self.rules.groups_of(self.principal())
    }

    /// Returns the principal's permissions in a team. `None` is the default team.
    pub fn permissions(&self, team: Option<&str>) -> Option<Permissions> {
        self.rules.permissions(team, self.principal())
    }

    /// See [`Common::allows`].
    pub fn allows(&self, action: Action, object: Option<&str>) -> bool {
        self.rules.allows(action, self.principal(), object)
    }

    /// See [`Common::allows_in`].
    pub fn allows_in(&self, action: Action, team: Option<&str>, object: Option<&str>) -> bool {
        self.rules.allows_in(action, self.principal(), team, object)
    }

    /// See [`Common::allows_on`].
    pub fn allows_on(&self, action: Action, owner: Owner<'_>) -> bool {
        self.rules.allows_on(action, self.principal(), owner)
    }

    /// See [`Common::allows_start`].
    pub fn allows_start(&self, action: Action, owner: Owner<'_>) -> bool {
        self.rules.allows_start(action, self.principal(), owner)
    }

    /// See [`Common::allows_all`].
    pub fn allows_all(&self, action: Action) -> bool {
        self.rules.allows_all(action, self.principal())
    }

    /// Explains that the principal may not perform an action in a team.
    pub fn denial(&self, action: Action, team: Option<&str>) -> Denial {
        Denial::new(self.principal(), action, team)
    }

    /// Explains why the principal may not use a role of a team, and names the roles of its own.
    pub fn denial_of_role(&self, team: Option<&str>, role: &str) -> Invalid {
        let own = self.own_teams().filter(|it| Some(it.name.as_str()) != team);
        let own: Vec<&str> = own.flat_map(|it| &it.roles).map(String::as_str).collect();
        let remedy = match own.is_empty() {
            true => self.denial(Action::RegisterFrameworks, team).to_string(),
            false => format!("use a role of your team: {}", own.join(", ")),
        };
        Invalid(format!("Not authorized to use role '{role}': {remedy}"))
    }
}

/// What the principal may see.
impl Rights {
    /// Returns whether it sees the jobs and tasks of an owner.
    pub fn sees_job(&self, owner: Owner<'_>) -> bool {
        self.allows_on(Action::ViewTasks, owner)
    }

    /// Returns whether it sees a role, its weight and its resources.
    pub fn sees_role(&self, role: &str) -> bool {
        self.allows(Action::ViewRoles, Some(role))
    }

    pub fn sees_quota(&self, role: &str) -> bool {
        self.allows(Action::GetQuotas, Some(role))
    }

    /// Returns whether it sees that a secret with this qualified name exists.
    pub fn sees_secret(&self, name: &str) -> bool {
        self.allows(Action::UseSecrets, Some(name))
            || self.allows(Action::ManageSecrets, Some(name))
    }

    /// Returns whether it sees a team and its members.
    pub fn sees_team(&self, team: &Team) -> bool {
        self.rules.may_view_team(self.principal(), team)
    }

    /// Returns whether no role, framework or task is hidden from it.
    pub fn sees_everything(&self) -> bool {
        self.rules.may_view_everything(self.principal())
    }

    /// Returns whether the caller may look up the instances of an owner's services. Prometheus
    /// finds its targets that way, and an instance has no command or variable.
    pub fn sees_instances(&self, owner: Owner<'_>) -> bool {
        self.sees_job(owner) || (self.rules.file).is_monitor(self.rules.subject(self.principal()))
    }

    /// Returns whether the file lets it work in the default team without being a member.
    pub fn is_in_file(&self) -> bool {
        let principal = self.principal();
        (self.rules).file_allows(Action::ViewFrameworks, principal, None, principal)
    }

    /// Returns whether a name without a team can mean a job that it may see or run.
    pub fn may_use_default_team(&self) -> bool {
        self.own_teams().next().is_none()
            || self.own_teams().any(|it| it.name == team::DEFAULT)
            || self.rules.file_lets_run(self.principal())
            || self.rules.allows_some(Action::ViewTasks, self.principal())
    }
}

/// What the principal may run.
impl Rights {
    /// Returns whether it may run tasks as a user. Agents also accept a user ID, so `0` must not
    /// bypass an entry for `root`.
    pub fn may_run_as(&self, owner: Owner<'_>) -> bool {
        let allows = |user| self.allows_start(Action::RunTasks, Owner { user, ..owner });
        allows(owner.user) && (owner.user != "0" || allows("root"))
    }

    /// Returns whether it may submit a job with this owner. A file without `run_tasks` may rely on
    /// `register_frameworks` to keep a principal from running anything.
    pub fn may_run_job(&self, owner: Owner<'_>) -> bool {
        self.may_run_as(owner)
            && (self.rules.mentions(Action::RunTasks)
                || (self.rules).allows_some(Action::RegisterFrameworks, self.principal())
                || self.is_submitter(owner.team))
    }

    /// Returns whether it may change and cancel the jobs of an owner. Members may do so even if
    /// their team has lost the job's user.
    pub fn may_change_job(&self, owner: Owner<'_>) -> bool {
        self.is_submitter(owner.team) || self.may_run_job(owner)
    }

    /// Returns whether it may give a task access to its host, with which the task could read the
    /// files of other teams. A membership alone allows that only in a team that has the user root.
    pub fn may_reach_host(&self, owner: Owner<'_>) -> bool {
        let Owner { team, user } = owner;
        !self.is_submitter(team)
            || (self.rules).file_allows(Action::RunTasks, self.principal(), team, Some(user))
            || self.may_run_as(Owner { team, user: "root" })
    }

    fn is_submitter(&self, team: Option<&str>) -> bool {
        self.permissions(team) >= Action::RunTasks.needed_in_team()
    }
}
