//! Authorizes the changes that are not about jobs. The code that carries one out takes an
//! [`Approved`] value, which only this file can create.

use std::ops::Deref;

use caprock_auth::acl::Action;
use caprock_auth::policy::Denied;
use caprock_http::{Reply, reply};
use caprock_model::secrets::check_name;
use caprock_model::{FrameworkId, TaskId, team};
use caprock_proto::call::OperatorChange;
use caprock_proto::caprock::registry::change_team::Change;
use caprock_proto::caprock::registry::{ChangeTeam, RequestKill};
use caprock_registry::{Framework, Registry, Task};
use http::StatusCode;

use crate::frameworks::may_teardown;
use crate::operations::Operations;
use crate::owners::TaskOwner;
use crate::{Caller, check_exists};

/// A change that its caller may make.
#[derive(Debug)]
pub struct Approved<T> {
    change: T,
    principal: Option<String>,
}

impl<T> Approved<T> {
    pub fn principal(&self) -> Option<&str> {
        self.principal.as_deref()
    }

    /// Returns the principal and the change.
    pub fn into_parts(self) -> (Option<String>, T) {
        (self.principal, self.change)
    }
}

impl<T> Deref for Approved<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.change
    }
}

/// The qualified name of a secret to set or to delete.
#[derive(Debug)]
pub struct SecretName(pub String);

fn forbidden(text: String) -> Box<Reply> {
    Box::new(reply::text(StatusCode::FORBIDDEN, text))
}

impl Caller {
    fn approved<T>(&self, change: T) -> Approved<T> {
        let principal = self.principal().map(str::to_owned);
        Approved { change, principal }
    }

    /// Authorizes an operator call (Mesos: src/master/http.cpp, quota_handler.cpp,
    /// weights_handler.cpp). An entry for agents or machines applies to all of them.
    pub fn approve_call(
        &self,
        change: Box<OperatorChange>,
        registry: &Registry,
    ) -> Result<Approved<Box<OperatorChange>>, Denied> {
        self.check_call(&change, registry)?;
        Ok(self.approved(change))
    }

    fn check_call(&self, change: &OperatorChange, registry: &Registry) -> Result<(), Denied> {
        use OperatorChange as C;

        let may = |action| self.require(action, None);
        let quota = |role: &str| self.require(Action::UpdateQuotas, Some(role));
        let operations = Operations(self);
        match change {
            C::UpdateWeights(call) => {
                let mut roles = call.weight_infos.iter().map(|info| info.role().trim());
                roles.try_for_each(|role| self.require(Action::UpdateWeights, Some(role)))
            }
            C::UpdateQuota(call) => call.quota_configs.iter().try_for_each(|it| quota(&it.role)),
            C::SetQuota(call) => quota(call.quota_request.role()),
            C::RemoveQuota(call) => quota(&call.role),
            C::ReserveResources(call) => {
                operations.reserve_as_operator(&call.resources)?;
                operations.unreserve(&call.source)
            }
            C::UnreserveResources(call) => operations.unreserve(&call.resources),
            C::CreateVolumes(call) => operations.create(&call.volumes),
            C::DestroyVolumes(call) => operations.destroy(&call.volumes),
            C::GrowVolume(call) => operations.resize(&call.volume),
            C::ShrinkVolume(call) => operations.resize(&call.volume),
            C::UpdateMaintenanceSchedule(_) => may(Action::UpdateMaintenanceSchedules),
            C::StartMaintenance(_) => may(Action::StartMaintenances),
            C::StopMaintenance(_) => may(Action::StopMaintenances),
            C::DrainAgent(call) if call.mark_gone() => {
                may(Action::DrainAgents).and_then(|()| may(Action::MarkAgentsGone))
            }
            C::DrainAgent(_) => may(Action::DrainAgents),
            C::DeactivateAgent(_) => may(Action::DeactivateAgents),
            C::ReactivateAgent(_) => may(Action::ReactivateAgents),
            C::MarkAgentGone(_) => may(Action::MarkAgentsGone),
            C::Teardown(call) => {
                let framework = registry.framework(&FrameworkId::from(&call.framework_id));
                let info = framework.map(|it| &*it.info);
                let is_allowed = info.is_some_and(|info| may_teardown(self, info));
                let team = info.and_then(team::of_framework);
                is_allowed
                    .then_some(())
                    .ok_or_else(|| self.denied(Action::TeardownFrameworks, team))
            }
        }
    }

    /// Authorizes a quarantined action. It was authorized when it was requested.
    pub fn approve_quarantined<T>(&self, action: T) -> Result<Approved<T>, Denied> {
        self.require(Action::ManageMembers, None)?;
        Ok(self.approved(action))
    }

    /// Authorizes the kill of a task, and returns that task. It may have finished.
    pub fn approve_kill<'a>(
        &self,
        kill: RequestKill,
        registry: &'a Registry,
    ) -> Result<(Approved<RequestKill>, &'a Framework, &'a Task), Box<Reply>> {
        let (id, action) = (
            TaskId::from(kill.task_id.as_str()),
            Action::KillNestedContainers,
        );
        let framework = registry.framework(&FrameworkId::from(kill.framework_id.as_str()));
        let found = framework.and_then(|framework| {
            let mut completed = framework.completed_tasks.iter().rev();
            let task = framework.task(&id).or(framework.unreachable_tasks.get(&id));
            Some((
                framework,
                task.or_else(|| completed.find(|it| it.id == id))?,
            ))
        });
        match found {
            Some((framework, task))
                if self.allows_on(action, TaskOwner::of(framework, task).get()) =>
            {
                Ok((self.approved(kill), framework, task))
            }
            // For others, the status would reveal which tasks other users have.
            None if self.allows_all(action) => {
                let text = format!("Framework {} has no task {id}", kill.framework_id);
                Err(Box::new(reply::text(StatusCode::NOT_FOUND, text)))
            }
            _ => Err(forbidden(format!(
                "Not authorized to kill task {id}: it needs kill_nested_containers, or the \
                 permissions 'submitter' in the task's team"
            ))),
        }
    }

    /// Authorizes setting or deleting the secret that the caller means by this name.
    pub fn approve_secret(&self, name: &str) -> Result<Approved<SecretName>, Box<Reply>> {
        let name = self.selection()?.resolve(name);
        let team = team::split(&name).1;
        check_name(&name).map_err(|error| reply::bad_request(error.to_string()))?;
        if !self.allows(Action::ManageSecrets, Some(&name)) {
            let denied = self.denied(Action::ManageSecrets, team);
            return Err(forbidden(format!(
                "Not authorized to change the secret '{name}': {denied}"
            )));
        }
        check_exists(self.teams(), team)?;
        Ok(self.approved(SecretName(name)))
    }

    /// Authorizes a change of a team or of its members.
    pub fn approve_team(&self, call: ChangeTeam) -> Result<Approved<ChangeTeam>, Box<Reply>> {
        let (principal, name) = (self.principal(), &call.name);
        match &call.change {
            // Nobody is asked before being added, so everyone may leave.
            Some(Change::RemoveMember(member))
                if principal.is_some_and(|own| caprock_auth::names::same(own, member)) => {}
            Some(Change::PutMember(_) | Change::RemoveMember(_)) => {
                if !self
                    .rules()
                    .may_manage_members(principal, team::stored(name))
                {
                    let denied = self.denied(Action::ManageTeams, None);
                    let text =
                        format!("{denied}, or for the permissions 'admin' in the team '{name}'");
                    return Err(forbidden(text));
                }
            }
            _ => self.require(Action::ManageTeams, None)?,
        }
        // A membership decides whether an undecided file applies to a principal. The admin of any
        // team could otherwise take the rights of an operator, and a member gain them by leaving.
        let changes_reach = match &call.change {
            Some(Change::PutMember(it)) => !self.rules().is_in_other_team(Some(&it.principal)),
            other => matches!(other, Some(Change::RemoveMember(_))),
        };
        // Nor does that file let a login into a team, which would also cost it its other rights.
        let joins = matches!(&call.change, Some(Change::PutMember(it))
            if principal.is_some_and(|own| caprock_auth::names::same(own, &it.principal)));
        if changes_reach
            && self.rules().is_undecided()
            && !self.rules().is_administrator(principal)
            && team::stored(name).is_some()
            && (joins || !self.allows(Action::ManageTeams, None))
        {
            let text = "The ACL file has neither 'role_bindings' nor 'permissive', so it gives \
                        its rights to every login that is in no team: an administrator must add \
                        one of them before you can change this member";
            return Err(forbidden(text.to_owned()));
        }
        Ok(self.approved(call))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use caprock_proto::mesos::v1::master::call;
    use caprock_registry::Limits;

    use super::*;
    use crate::Acls;

    #[test]
    fn drain_with_mark_gone_needs_both_actions() {
        let acls: Acls = serde_json::from_str(
            r#"{"drain_agents": [
                {"principals": {"values": ["alice", "bob"]}, "agents": {"type": "ANY"}},
                {"principals": {"type": "ANY"}, "agents": {"type": "NONE"}}],
               "mark_agents_gone": [
                {"principals": {"values": ["alice"]}, "agents": {"type": "ANY"}},
                {"principals": {"type": "ANY"}, "agents": {"type": "NONE"}}]}"#,
        )
        .unwrap();
        let registry = Registry::new(Limits::default());
        let (acls, parts) = (Arc::new(acls), http::Request::new(()).into_parts().0);
        let may = |acls: &Arc<Acls>, principal, change| {
            let caller = acls.caller(principal, &parts);
            caller.approve_call(Box::new(change), &registry).is_ok()
        };
        let drain = |mark_gone| {
            OperatorChange::DrainAgent(call::DrainAgent {
                mark_gone: Some(mark_gone),
                ..call::DrainAgent::default()
            })
        };
        assert!(may(&acls, Some("alice"), drain(true)));
        assert!(may(&acls, Some("bob"), drain(false)));
        assert!(!may(&acls, Some("bob"), drain(true)));
        assert!(!may(&acls, None, drain(false)));
        let gone = || OperatorChange::MarkAgentGone(call::MarkAgentGone::default());
        assert!(!may(&acls, Some("bob"), gone()));
        assert!(!may(&Arc::default(), None, gone()));
        assert!(may(&Arc::new(Acls::new(Some("{}")).unwrap()), None, gone()));
    }
}
