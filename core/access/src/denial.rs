//! The explanation of a missing permission.

use super::{Action, permissions_name};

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
        let caller = match principal {
            Some(principal) => format!("principal '{principal}'"),
            None => "an anonymous caller".to_owned(),
        };
        let remedy = match team.zip(action.needed_in_team().map(permissions_name)) {
            Some((team, needed)) => format!(
                "the action '{action}' needs the permissions '{needed}' in the team '{team}'; ask \
                 an administrator of the team to run 'caprock team add {team} {} --as {needed}'",
                principal.unwrap_or("PRINCIPAL")
            ),
            None => format!(
                "--acls does not allow the action '{action}'; ask an administrator to add it to \
                 that list or to a role"
            ),
        };
        Self { caller, remedy }
    }
}
