//! The explanation of a missing permission.

use super::{Action, names, permissions_name};

/// An action that a principal may not perform, and how it can get the permission.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{caller} is not authorized: {remedy}")]
pub struct Denial {
    caller: String,
    remedy: String,
}

impl Denial {
    /// Denies an action on an object of a team. `None` is the default team.
    pub fn new(principal: Option<&str>, action: Action, team: Option<&str>) -> Self {
        let caller = describe(principal);
        let is_job = principal.is_some_and(|name| name.starts_with(names::JOB));
        let remedy = match team.zip(action.needed_in_team().map(permissions_name)) {
            Some((team, needed)) if is_job => format!(
                "the action '{action}' needs the permissions '{needed}' in the team '{team}', \
                 which the token of this task cannot get; use the login of a member that has them"
            ),
            Some((team, needed)) => format!(
                "the action '{action}' needs the permissions '{needed}' in the team '{team}'; ask \
                 an administrator of the team to run 'caprock team add {team} {} --as {needed}'",
                principal.unwrap_or("PRINCIPAL")
            ),
            None if action == Action::ManageTokens => format!(
                "--acls does not allow the action '{action}'; ask an administrator, or make one \
                 with 'sudo caprock login --admin --name NAME' on a master"
            ),
            None => format!(
                "--acls does not allow the action '{action}'; ask an administrator to add it to \
                 that list or to a role"
            ),
        };
        Self { caller, remedy }
    }

    /// Denies everything to a principal that is neither an administrator nor a member of a team.
    pub fn without_rights(principal: Option<&str>) -> Self {
        let remedy = format!(
            "it has no rights in this cluster; ask an administrator to run 'caprock team add TEAM \
             {}', or to add it to the setting 'administrators'",
            principal.unwrap_or("PRINCIPAL")
        );
        let caller = describe(principal);
        Self { caller, remedy }
    }
}

fn describe(principal: Option<&str>) -> String {
    match principal {
        Some(principal) => format!("principal '{principal}'"),
        None => "an anonymous caller".to_owned(),
    }
}
