//! Authorizes the registration of agents. An entry applies to all agents, never to single ones.

use caprock_auth::acl::Action;

use super::Acls;

impl Acls {
    /// Returns whether this principal may run an agent. If the ACL file has no list for this
    /// action, every agent may register, even if `permissive` is false, so that older ACL files do
    /// not lock agents out.
    pub fn may_register_agent(&self, principal: Option<&str>) -> bool {
        let action = Action::RegisterAgents;
        !self.common().has_list(action) || self.allows(action, principal, None)
    }
}
