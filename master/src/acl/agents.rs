//! Authorizes the registration, draining and maintenance of agents. An entry applies to all agents
//! or machines, never to single ones.

use caprock_auth::acl::Action;
use caprock_proto::mesos::v1::master::{Call, call};

use super::Acls;

impl Acls {
    /// Returns whether this principal may run an agent. If the ACL file has no list for this
    /// action, every agent may register, even if `permissive` is false, so that older ACL files do
    /// not lock agents out.
    pub fn may_register_agent(&self, principal: Option<&str>) -> bool {
        let action = Action::RegisterAgents;
        !self.common.has_list(action) || self.allows(action, principal, None)
    }

    /// Returns whether this principal may make a call about agents or machines.
    pub fn may_manage_agents(&self, principal: Option<&str>, call: &Call) -> bool {
        let marks_gone = call.drain_agent.as_ref().is_some_and(|it| it.mark_gone());
        let actions: &[Action] = match call.r#type() {
            call::Type::UpdateMaintenanceSchedule => &[Action::UpdateMaintenanceSchedules],
            call::Type::GetMaintenanceSchedule => &[Action::GetMaintenanceSchedules],
            call::Type::GetMaintenanceStatus => &[Action::GetMaintenanceStatuses],
            call::Type::StartMaintenance => &[Action::StartMaintenances],
            call::Type::StopMaintenance => &[Action::StopMaintenances],
            call::Type::DrainAgent if marks_gone => &[Action::DrainAgents, Action::MarkAgentsGone],
            call::Type::DrainAgent => &[Action::DrainAgents],
            call::Type::DeactivateAgent => &[Action::DeactivateAgents],
            call::Type::ReactivateAgent => &[Action::ReactivateAgents],
            call::Type::MarkAgentGone => &[Action::MarkAgentsGone],
            _ => return false,
        };
        let mut actions = actions.iter();
        actions.all(|action| self.allows(*action, principal, None))
    }
}

#[cfg(test)]
mod tests {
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
        let drain = |mark_gone| Call {
            r#type: Some(call::Type::DrainAgent as i32),
            drain_agent: Some(call::DrainAgent {
                mark_gone: Some(mark_gone),
                ..call::DrainAgent::default()
            }),
            ..Call::default()
        };
        assert!(acls.may_manage_agents(Some("alice"), &drain(true)));
        assert!(acls.may_manage_agents(Some("bob"), &drain(false)));
        assert!(!acls.may_manage_agents(Some("bob"), &drain(true)));
        assert!(!acls.may_manage_agents(None, &drain(false)));
        let gone = Call {
            r#type: Some(call::Type::MarkAgentGone as i32),
            ..Call::default()
        };
        assert!(!acls.may_manage_agents(Some("bob"), &gone));
        assert!(Acls::default().may_manage_agents(None, &gone));
    }
}
