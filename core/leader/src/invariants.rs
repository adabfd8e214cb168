//! The leader's invariants, which tests check after every step.

use caprock_registry::Registry;

use crate::state::LeaderState;

impl LeaderState {
    /// Returns all inconsistencies within the leader's state or between it and the registry.
    pub(crate) fn check_invariants(&self, registry: &Registry) -> Result<(), Vec<String>> {
        let mut found = self.sessions.contradictions();
        found.extend(self.offers.contradictions());
        found.extend(self.agents.contradictions());
        found.extend(self.check_offers());
        found.extend(self.check_resources(registry));
        // This check costs as much as all the others together, so it runs only occasionally.
        if registry.applied().is_multiple_of(16) {
            found.extend(self.check_allocator(registry));
        }
        if found.is_empty() { Ok(()) } else { Err(found) }
    }

    /// Checks that offers exist only for connected frameworks and agents.
    fn check_offers(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (id, offer) in self.offers.iter() {
            if !self.sessions.is_connected(&offer.framework) {
                found.push(format!(
                    "offer {id} is for {}, which is disconnected",
                    offer.framework
                ));
            }
            if !self.agents.connected().contains_key(&offer.agent) {
                found.push(format!(
                    "offer {id} is on agent {}, which is disconnected",
                    offer.agent
                ));
            }
        }
        found
    }

    /// Checks that no resource is offered twice or while it is in use.
    fn check_resources(&self, registry: &Registry) -> Vec<String> {
        let mut found = Vec::new();
        for agent in registry.agents() {
            let mut offers = self.offers.offered_of(&agent.id).peekable();
            if offers.peek().is_none() {
                continue;
            }
            // An agent may report more usage than its total, in which case nothing is left.
            let used = agent.used.unallocated();
            let mut left = &agent.total - &used;
            for offered in offers {
                // A shared volume can be offered to several frameworks until it is destroyed.
                // Revocable resources can disappear before their offers are shrunk.
                let offered = offered.unallocated().non_shared().non_revocable();
                if !left.contains(&offered) {
                    found.push(format!(
                        "agent {}: {offered} is offered, but only {left} of {} is left by tasks \
                         that use {used}, and by other offers",
                        agent.id, agent.total
                    ));
                }
                left -= &offered;
            }
        }
        found
    }
}
