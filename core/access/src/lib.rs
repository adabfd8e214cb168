//! Decides what a principal may do. Masters and agents share this code.
//!
//! Administrators may do everything. For other principals, two sources grant permissions: the ACL
//! file of `--acls`, and the membership of teams. Every object has one team. The file governs
//! the default team, and what concerns the whole cluster. It reaches into other teams only for
//! principals that it does not restrict to some users; `teams` has these rules.
//!
//! [`Common`] holds the rules for all principals, and [`Rights`] applies them to one.

mod action;
mod denial;
mod file;
mod groups;
pub mod names;
mod rights;
mod roles;
mod teams;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use caprock_model::team::{self, Teams};
use serde::Deserialize;

pub use action::Action;
pub use denial::Denial;
use file::File;
pub use file::{Invalid, unknown_keys};
use groups::Reach;
pub use groups::{GROUP, Groups};
pub use rights::Rights;
pub use roles::reference;
pub use teams::{permissions_name, permissions_named};

/// The ACL file and the teams at one moment. Without a file, passwords, certificates and pipelines
/// may do everything. A clone is cheap.
#[derive(Debug, Default, Clone, Deserialize)]
#[serde(from = "File")]
pub struct Common {
    file: Arc<File>,
    teams: Arc<Teams>,
    groups: Arc<Groups>,
    administrators: Arc<[String]>,
    /// Whether a master has authorized the request already; see [`Self::behind_masters`].
    is_behind_masters: bool,
}

impl From<File> for Common {
    fn from(file: File) -> Self {
        let file = Arc::new(file);
        Self {
            file,
            ..Self::default()
        }
    }
}

/// The owner of a job, a framework, a task, an executor or a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner<'a> {
    /// `None` is the default team.
    pub team: Option<&'a str>,
    /// The operating system user that it runs as.
    pub user: &'a str,
}

impl Common {
    /// Returns the same file with other teams.
    #[must_use]
    pub fn with_teams(&self, teams: Arc<Teams>) -> Self {
        let (file, groups) = (Arc::clone(&self.file), Arc::clone(&self.groups));
        Self {
            file,
            teams,
            groups,
            administrators: Arc::clone(&self.administrators),
            is_behind_masters: self.is_behind_masters,
        }
    }

    pub fn teams(&self) -> &Teams {
        &self.teams
    }

    /// Returns whether a principal may perform an action on a role, on a secret with its qualified
    /// name, or on the cluster. `None` is the anonymous principal, or an object that only the types
    /// `ANY` and `NONE` match. Use [`Self::allows_on`] for an object that runs as a user.
    pub fn allows(&self, action: Action, principal: Option<&str>, object: Option<&str>) -> bool {
        self.allows_in(action, principal, self.team_of(action, object), object)
    }

    /// Returns the team that owns the role or the secret which an action names.
    pub fn team_of<'a>(&'a self, action: Action, object: Option<&'a str>) -> Option<&'a str> {
        match action.objects()? {
            "roles" => self.teams.of_role(object?),
            "secrets" => team::split(object?).1,
            _ => None,
        }
    }

    /// Returns whether a principal may perform an action on an existing object of this owner.
    pub fn allows_on(&self, action: Action, principal: Option<&str>, owner: Owner<'_>) -> bool {
        self.allows_in(action, principal, owner.team, Some(owner.user))
    }

    /// Returns whether a principal may start a process in a team as this user. A membership allows
    /// only the users of the team.
    pub fn allows_start(&self, action: Action, principal: Option<&str>, owner: Owner<'_>) -> bool {
        let team = self.teams.get(owner.team);
        let has_user = team.is_some_and(|team| team.users.iter().any(|it| it == owner.user));
        self.file_allows(action, principal, owner.team, Some(owner.user))
            || (has_user && self.membership_allows(action, principal, owner.team, None))
    }

    /// Returns whether a principal may perform an action on an object of this team.
    pub fn allows_in(
        &self,
        action: Action,
        principal: Option<&str>,
        team: Option<&str>,
        object: Option<&str>,
    ) -> bool {
        self.file_allows(action, principal, team, object)
            || self.membership_allows(action, principal, team, object)
    }

    /// Returns whether the principal may perform the action on every object of every team.
    pub fn allows_all(&self, action: Action, principal: Option<&str>) -> bool {
        let has_teams = if self.is_undecided() {
            self.has_teams_beyond_file()
        } else {
            !self.teams.is_empty()
        };
        self.file.allows_all(action, self.subject(principal))
            && (!has_teams || self.file_reaches_teams(action, principal))
    }

    /// Returns whether the file lets the principal perform the action on an object that it lists.
    pub fn allows_some(&self, action: Action, principal: Option<&str>) -> bool {
        self.file.allows_some(action, self.subject(principal))
    }

    /// Returns whether the principal may do something under `before` that it may not do now.
    pub fn has_lost_permissions(&self, before: &Self, principal: Option<&str>) -> bool {
        let in_file = |&action: &Action| {
            let mut objects = before.file.objects(action).chain(self.file.objects(action));
            let mut users = before.file.named_users().map(Some).chain([principal]);
            let is_lost = |object| {
                before
                    .file
                    .allows(action, before.subject(principal), object)
                    && !self.file.allows(action, self.subject(principal), object)
            };
            objects.any(is_lost) || users.any(is_lost)
        };
        let in_teams = before.teams_of(principal).any(|team| {
            self.permissions(Some(&team.name), principal) < before.permissions_in(team, principal)
        });
        let is_same = Arc::ptr_eq(&self.file, &before.file)
            && self.subject(principal) == before.subject(principal);
        let reaches_teams = |it: &Self| it.allows_all(Action::ViewTasks, principal);
        let has_reached_teams =
            before.is_administrator(principal) || (!before.is_undecided() && reaches_teams(before));
        let is_confined =
            self.has_teams_beyond_file() && has_reached_teams && !self.is_administrator(principal);
        in_teams || is_confined || (!is_same && Action::ALL.iter().any(in_file))
    }

    /// Returns the operating system users that `run_tasks` and the role bindings name.
    pub fn named_users(&self) -> impl Iterator<Item = &str> {
        self.file.named_users()
    }

    /// Returns whether the file has entries for the action.
    pub fn has_list(&self, action: Action) -> bool {
        self.file.has_list(action)
    }

    /// Returns whether the file specifies who may perform the action, by a list or by roles.
    pub fn mentions(&self, action: Action) -> bool {
        self.file.mentions(action)
    }

    /// Returns whether this principal may see the flags.
    pub fn may_view_flags(&self, principal: Option<&str>) -> bool {
        self.allows(Action::ViewFlags, principal, None)
    }

    /// Returns whether this principal may see a role, its weight and its resources.
    pub fn may_view_role(&self, principal: Option<&str>, role: &str) -> bool {
        self.allows(Action::ViewRoles, principal, Some(role))
    }

    /// Returns whether this principal may see the frameworks of an owner.
    pub fn may_view_framework(&self, principal: Option<&str>, owner: Owner<'_>) -> bool {
        self.allows_on(Action::ViewFrameworks, principal, owner)
    }

    /// Returns whether this principal may see the tasks and jobs of an owner.
    pub fn may_view_task(&self, principal: Option<&str>, owner: Owner<'_>) -> bool {
        self.allows_on(Action::ViewTasks, principal, owner)
    }

    /// Returns whether every principal may see all frameworks, tasks and executors.
    pub fn hides_nothing(&self) -> bool {
        self.file.hides_nothing()
    }

    /// Returns the same as [`Self::hides_nothing`], if the file's default applies to the principal.
    /// Nothing is hidden from an administrator.
    pub fn hides_nothing_from(&self, principal: Option<&str>) -> bool {
        match self.subject(principal).reach {
            Reach::Everything => true,
            Reach::Default => self.hides_nothing() && !self.has_teams_beyond_file(),
            Reach::Nothing | Reach::Entries => false,
        }
    }

    /// Returns whether no role, framework or task is hidden from this principal.
    pub fn may_view_everything(&self, principal: Option<&str>) -> bool {
        [Action::ViewRoles, Action::ViewFrameworks, Action::ViewTasks]
            .into_iter()
            .all(|action| self.allows_all(action, principal))
    }
}
