//! Authorizes the calls of schedulers, and gives each framework its team.

use caprock_auth::acl::{Action, Rights};
use caprock_model::{Invalid, roles_of, team};
use caprock_proto::mesos::v1::scheduler::Call;
use caprock_proto::mesos::v1::{FrameworkId, FrameworkInfo};
use caprock_registry::Registry;
use caprock_tls::is_master_principal;

use crate::operations::Operations;
use crate::{Acls, owners, secrets, users};

impl Acls {
    /// Records in `sender` which parts of a call the ACLs deny, and binds the call to the
    /// framework's team. A framework acts as the principal that it subscribed with, or as that of
    /// its opening.
    ///
    /// # Errors
    /// Returns why an UPDATE_FRAMEWORK is denied.
    pub fn authorize_call(
        &self,
        registry: &Registry,
        is_open: bool,
        call: &mut Call,
        sender: &mut caprock_leader::Caller,
    ) -> Result<(), Invalid> {
        let find = |id: Option<&FrameworkId>| Some(&*registry.framework(&id?.into())?.info);
        let is_master = sender.principal.as_deref().is_some_and(is_master_principal);
        let rights = |info: &FrameworkInfo| {
            let claimed = info.principal.as_deref().filter(|_| !sender.is_by_opening);
            let principal = claimed.or(sender.principal.as_deref());
            Rights::new(self.rules(is_open || is_master), principal)
        };
        if let Some(subscribe) = &mut call.subscribe {
            let info = &mut subscribe.framework_info;
            let admitted = admit(&rights(info), find(info.id.as_ref()), info);
            sender.denied_subscription = admitted.err().map(|error| error.0);
        }
        let Some(known) = find(call.framework_id.as_ref()) else {
            return Ok(());
        };
        if let Some(update) = &mut call.update_framework {
            admit(&rights(known), Some(known), &mut update.framework_info)?;
        }
        let Some(accept) = &mut call.accept else {
            return Ok(());
        };
        let (rights, owner) = (rights(known), owners::of_info(known));
        let operations = accept.operations.iter().enumerate();
        sender.denied_operations = operations
            .filter_map(|(place, it)| Some((place, Operations(&rights).refusal(it)?)))
            .collect();
        let tasks = users::denied_tasks(&rights, owner, &accept.operations);
        sender.denied_tasks = secrets::resolve(&rights, owner.team, &mut accept.operations);
        sender.denied_tasks.extend(tasks);
        Ok(())
    }

    /// Returns whether this principal could still subscribe the framework.
    pub fn may_keep_framework(
        &self,
        is_open: bool,
        principal: Option<&str>,
        info: &FrameworkInfo,
    ) -> bool {
        admitted_team(
            &Rights::new(self.rules(is_open), principal),
            Some(info),
            info,
        )
        .is_ok()
    }
}

/// Checks the roles of a SUBSCRIBE or an UPDATE_FRAMEWORK, and stores the framework's team in
/// `info`. A new framework joins the team of its roles, and a `known` one keeps its team.
fn admit(
    rights: &Rights,
    known: Option<&FrameworkInfo>,
    info: &mut FrameworkInfo,
) -> Result<(), Invalid> {
    let team = admitted_team(rights, known, info)?;
    team::set_label(&mut info.labels, team.as_deref());
    Ok(())
}

/// Returns the team of a framework, or why the principal may not use one of its roles.
fn admitted_team(
    rights: &Rights,
    known: Option<&FrameworkInfo>,
    info: &FrameworkInfo,
) -> Result<Option<String>, Invalid> {
    let (roles, held) = (roles_of(info), known.map(roles_of).unwrap_or_default());
    let team = match (known, roles.first()) {
        (Some(known), _) => team::of_framework(known),
        (None, Some(role)) => rights.teams().of_role(role),
        (None, None) => rights.rules().usual_team(rights.principal()),
    };
    for role in &roles {
        // A framework keeps a role that has passed to another team, so that it is not killed.
        let owner = match held.contains(role) {
            true => team,
            false => rights.teams().of_role(role),
        };
        if !rights.allows_in(Action::RegisterFrameworks, owner, Some(role)) {
            return Err(rights.denial_of_role(owner, role));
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
    if roles.is_empty() && team.is_some() && !rights.allows_in(action, team, None) {
        return Err(Invalid(rights.denial(action, team).to_string()));
    }
    Ok(team.map(str::to_owned))
}

/// Returns whether a principal may tear down a framework. The job runner holds the tasks of all
/// teams.
pub fn may_teardown(rights: &Rights, info: &FrameworkInfo) -> bool {
    let action = Action::TeardownFrameworks;
    if team::is_shared(info) && !rights.teams().is_empty() {
        return rights.allows_all(action);
    }
    rights.allows_in(action, team::of_framework(info), info.principal.as_deref())
}
