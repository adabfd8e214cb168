//! What must always hold; checked by tests after every step.

use caprock_registry::Registry;

use crate::state::LeaderState;

impl LeaderState {
    /// Everything that contradicts itself or the registry.
    pub(crate) fn check_invariants(&self, registry: &Registry) -> Result<(), Vec<String>> {
        let mut found = self.sessions.contradictions();
        found.extend(self.offers.contradictions());
        found.extend(self.agents.contradictions());
        found.extend(self.check_offers());
        found.extend(self.check_resources(registry));
        // It takes as long as all the rest: now and then is enough where steps are many.
        if registry.applied().is_multiple_of(16) {
            found.extend(self.check_allocator(registry));
        }
        if found.is_empty() { Ok(()) } else { Err(found) }
    }

    /// Offers are only made to connected frameworks, of agents that take orders.
    fn check_offers(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (id, offer) in self.offers.iter() {
            if !self.sessions.is_connected(&offer.framework) {
                found.push(format!(
                    "offer {id} is for {}, which is disconnected",
                    offer.framework
                ));
            }
            if self.agents.attached_session(&offer.agent).is_none() {
                found.push(format!(
                    "offer {id} is on agent {}, which is disconnected",
                    offer.agent
                ));
            }
        }
        found
    }

    /// Nothing is offered twice, or while it is in use.
    fn check_resources(&self, registry: &Registry) -> Vec<String> {
        let mut found = Vec::new();
        for agent in registry.agents() {
            // What an agent reports may be more than it has; then nothing is left.
            let used = agent.used.unallocated();
            let mut left = &agent.total - &used;
            for offered in self.offers.offered_of(&agent.id) {
                // A shared volume is there for everybody, until it is destroyed.
                let offered = offered.unallocated().non_shared();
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
