//! Gives a framework its team, and authorizes its roles and its teardown.

use caprock_auth::acl::{Action, Common};
use caprock_auth::policy::Denied;
use caprock_model::{Invalid, roles_of, team};
use caprock_proto::mesos::v1::FrameworkInfo;

use super::Acls;

impl Acls {
    /// Checks the roles of a SUBSCRIBE or an UPDATE_FRAMEWORK, and stores the framework's team in
    /// `info`. A new framework joins the team of its roles, and a `known` one keeps its team.
    ///
    /// # Errors
    /// Returns why the principal may not use a role.
    pub fn admit_framework(
        &self,
        principal: Option<&str>,
        known: Option<&FrameworkInfo>,
        info: &mut FrameworkInfo,
    ) -> Result<(), Invalid> {
        let team = self.admitted_team(principal, known, info)?;
        team::set_label(&mut info.labels, team.as_deref());
        Ok(())
    }

    /// Returns the team of a framework, or why the principal may not use one of its roles.
    fn admitted_team(
        &self,
        principal: Option<&str>,
        known: Option<&FrameworkInfo>,
        info: &FrameworkInfo,
    ) -> Result<Option<String>, Invalid> {
        let acls = self.common();
        let (roles, held) = (roles_of(info), known.map(roles_of).unwrap_or_default());
        let team = match (known, roles.first()) {
            (Some(known), _) => team::of_framework(known),
            (None, Some(role)) => acls.teams().of_role(role),
            (None, None) => acls.usual_team(principal),
        };
        for role in &roles {
            // A framework keeps a role that has passed to another team, so that it is not killed.
            let owner = match held.contains(role) {
                true => team,
                false => acls.teams().of_role(role),
            };
            if !acls.allows_in(Action::RegisterFrameworks, principal, owner, Some(role)) {
                return Err(denied_role(&acls, principal, owner, role));
            }
            if owner != team {
                return Err(Invalid(format!(
                    "Not authorized to use role '{role}': it belongs to the team '{}', and the \
                     framework to the team '{}'; subscribe one framework for each team",
                    owner.unwrap_or(team::DEFAULT),
                    team.unwrap_or(team::DEFAULT)
                )));
            }
        }
        let action = Action::RegisterFrameworks;
        if roles.is_empty() && team.is_some() && !acls.allows_in(action, principal, team, None) {
            return Err(Invalid(
                Denied::in_team(principal, action, team).to_string(),
            ));
        }
        Ok(team.map(str::to_owned))
    }

    /// Returns whether this principal could still subscribe the framework.
    pub fn may_keep_framework(&self, principal: Option<&str>, info: &FrameworkInfo) -> bool {
        self.admitted_team(principal, Some(info), info).is_ok()
    }

    /// Returns whether this principal may tear down a framework. The job runner holds the tasks of
    /// all teams.
    pub fn may_teardown(&self, principal: Option<&str>, info: &FrameworkInfo) -> bool {
        let (acls, action) = (self.common(), Action::TeardownFrameworks);
        if team::is_shared(info) && !acls.teams().is_empty() {
            return acls.allows_all(action, principal);
        }
        let team = team::of_framework(info);
        acls.allows_in(action, principal, team, info.principal.as_deref())
    }
}

/// Explains why a principal may not use a role, and names the roles of its own teams.
pub fn denied_role(
    acls: &Common,
    principal: Option<&str>,
    team: Option<&str>,
    role: &str,
) -> Invalid {
    let teams = acls.teams_of(principal);
    let own = teams.filter(|it| Some(it.name.as_str()) != team);
    let own: Vec<&str> = own.flat_map(|it| &it.roles).map(String::as_str).collect();
    let remedy = match own.is_empty() {
        true => Denied::in_team(principal, Action::RegisterFrameworks, team).to_string(),
        false => format!("use a role of your team: {}", own.join(", ")),
    };
    Invalid(format!("Not authorized to use role '{role}': {remedy}"))
}
