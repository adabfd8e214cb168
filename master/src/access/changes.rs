//! Authorizes the operator calls that change state (Mesos: src/master/http.cpp, quota_handler.cpp,
//! weights_handler.cpp). An entry for agents or machines applies to all of them.

use caprock_auth::acl::Action;
use caprock_auth::policy::Denied;
use caprock_model::{FrameworkId, team};
use caprock_proto::call::OperatorChange;
use caprock_registry::Registry;

use super::Acls;

impl Acls {
    /// Checks that this principal may make the change.
    pub fn check_change(
        &self,
        principal: Option<&str>,
        change: &OperatorChange,
        registry: &Registry,
    ) -> Result<(), Denied> {
        use OperatorChange as C;

        let require = |action, object: Option<&str>| match self.allows(action, principal, object) {
            true => Ok(()),
            false => Err(Denied::new(principal, action)),
        };
        let may = |action| require(action, None);
        let quota = |role: &str| require(Action::UpdateQuotas, Some(role));
        let operations = self.operations(principal);
        match change {
            C::UpdateWeights(call) => {
                let mut roles = call.weight_infos.iter().map(|info| info.role().trim());
                roles.try_for_each(|role| require(Action::UpdateWeights, Some(role)))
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
                let is_allowed = info.is_some_and(|info| self.may_teardown(principal, info));
                let team = info.and_then(team::of_framework);
                is_allowed
                    .then_some(())
                    .ok_or_else(|| Denied::in_team(principal, Action::TeardownFrameworks, team))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::mesos::v1::master::call;
    use caprock_registry::Limits;

    use super::*;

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
        let drain = |mark_gone| {
            OperatorChange::DrainAgent(call::DrainAgent {
                mark_gone: Some(mark_gone),
                ..call::DrainAgent::default()
            })
        };
        assert!(
            acls.check_change(Some("alice"), &drain(true), &registry)
                .is_ok()
        );
        assert!(
            acls.check_change(Some("bob"), &drain(false), &registry)
                .is_ok()
        );
        assert!(
            acls.check_change(Some("bob"), &drain(true), &registry)
                .is_err()
        );
        assert!(acls.check_change(None, &drain(false), &registry).is_err());
        let gone = OperatorChange::MarkAgentGone(call::MarkAgentGone::default());
        assert!(acls.check_change(Some("bob"), &gone, &registry).is_err());
        assert!(Acls::default().check_change(None, &gone, &registry).is_ok());
    }
}
