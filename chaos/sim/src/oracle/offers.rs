//! Property: no resource is in two offers at once.

use super::property::OFFERS;
use super::resources::Offered;
use crate::world::World;

impl World {
    pub fn judge_disjoint(&mut self, member: usize, by_agent: &Offered) {
        let registry = &self.members[member].registry;
        let mut found = None;
        for (id, offers) in by_agent {
            let Some(agent) = registry.agent(id) else {
                continue;
            };
            for (at, (one, first)) in offers.iter().enumerate() {
                let rest = &agent.total - first;
                for (other, second) in &offers[at + 1..] {
                    if !rest.contains(&second.non_revocable()) {
                        found = Some(format!(
                            "offers {one} and {other} of agent {id} overlap: {first}; {second}; \
                             it has {}",
                            agent.total
                        ));
                    }
                }
            }
        }
        if let Some(text) = found {
            // Replace the violation that the offers exceed the agent's total, because this report
            // is more specific.
            self.violation = None;
            self.fail(OFFERS, text);
        }
    }
}
