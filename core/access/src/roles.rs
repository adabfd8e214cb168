//! The built-in roles, which `role_bindings` gives to principals.

use serde::Deserialize;

use super::action::{Action, Grant};
use super::groups::Subject;

/// The paths of `get_endpoints` that every role may read.
pub(super) const MONITORING_PATHS: [&str; 5] = [
    "/metrics",
    "/metrics/snapshot",
    "/containers",
    "/monitor/statistics",
    "/disk",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Role {
    Monitor,
    Viewer,
    Submitter,
    Admin,
}

/// Gives one role to some principals.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Binding {
    role: Role,
    principals: Vec<String>,
    /// The operating system users of a submitter. By default, the user named like the principal.
    users: Option<Vec<String>>,
}

impl Binding {
    /// Rejects a binding that appears to restrict more than it actually does.
    pub(super) fn validate(&self) -> Result<(), super::Invalid> {
        match (self.role, &self.users) {
            (Role::Monitor | Role::Viewer | Role::Admin, Some(_)) => {
                Err(super::Invalid::UsersOfOtherRole)
            }
            _ => Ok(()),
        }
    }

    /// Returns the operating system users that this binding names.
    pub(super) fn users(&self) -> &[String] {
        self.users.as_deref().unwrap_or_default()
    }

    pub(super) fn names(&self, subject: Subject<'_>) -> bool {
        subject.is_in(&self.principals)
    }

    pub(super) fn is_monitor(&self) -> bool {
        self.role == Role::Monitor
    }

    /// Returns whether this binding allows the action.
    pub(super) fn allows(
        &self,
        action: Action,
        subject: Subject<'_>,
        object: Option<&str>,
    ) -> bool {
        let Some(principal) = subject.name.filter(|_| subject.is_in(&self.principals)) else {
            return false;
        };
        let is_own_user = |user: &str| match &self.users {
            Some(users) => users.iter().any(|own| own == user),
            None => user == principal,
        };
        match (self.role, action.grant()) {
            (Role::Admin, _)
            | (_, Grant::Everyone)
            | (Role::Viewer, Grant::ViewOwn)
            | (Role::Submitter, Grant::Submitter) => true,
            (_, Grant::Monitoring) => object.is_some_and(|path| MONITORING_PATHS.contains(&path)),
            // Tasks and executors contain commands and variables, and containers only their usage.
            (Role::Monitor, _) => action == Action::ViewContainers,
            (Role::Submitter, Grant::ViewOwn | Grant::OwnUsers) => object.is_some_and(is_own_user),
            (Role::Submitter, Grant::OwnPrincipal) => object == Some(principal),
            (Role::Submitter, Grant::OwnPrefix) => {
                object.is_some_and(|name| super::file::is_below(name, Some(principal)))
            }
            (Role::Viewer, _) | (Role::Submitter, Grant::Admin) => false,
        }
    }
}

/// Returns the Markdown table of all actions and of what each role may do.
pub fn reference() -> String {
    let mut text =
        "| Action | Objects | Allows | `viewer` | `submitter` | In a team |\n".to_owned();
    text.push_str("|---|---|---|---|---|---|\n");
    for action in Action::ALL {
        let (viewer, submitter) = match action.grant() {
            Grant::Everyone => ("all", "all"),
            Grant::Monitoring => ("monitoring", "monitoring"),
            Grant::ViewOwn => ("all", "own"),
            Grant::OwnUsers | Grant::OwnPrincipal | Grant::OwnPrefix => ("no", "own"),
            Grant::Submitter => ("no", "all"),
            Grant::Admin => ("no", "no"),
        };
        let objects = action.objects();
        let objects = objects.map_or_else(|| "none".to_owned(), |field| format!("`{field}`"));
        let summary = action.summary();
        let member = action
            .needed_in_team()
            .map_or("no", super::permissions_name);
        let row =
            format!("| `{action}` | {objects} | {summary} | {viewer} | {submitter} | {member} |\n");
        text.push_str(&row);
    }
    let paths = MONITORING_PATHS.join("`, `");
    format!("{text}\nThe monitoring paths are `{paths}`.\n")
}
