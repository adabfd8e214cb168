//! Generates IDs for new frameworks, agents and offers. Each begins with the master ID, which is
//! random and unique to the leadership, so the IDs of later ones cannot be predicted.

use caprock_model::{AgentId, FrameworkId, OfferId};
use caprock_proto::mesos::v1::MasterInfo;
use caprock_registry::Registry;

/// The most framework IDs that one request can skip, so that the counter cannot overflow.
const SKIPPED_MAX: u64 = 1_000_000;

/// The counters for framework, agent and offer IDs.
#[derive(Debug)]
pub(crate) struct NewIds {
    master: String,
    frameworks: u64,
    agents: u64,
    offers: u64,
}

impl NewIds {
    pub fn new(master: &MasterInfo) -> Self {
        Self {
            master: master.id.clone(),
            frameworks: 0,
            agents: 0,
            offers: 0,
        }
    }

    /// Returns the next unused framework ID: `<master id>-0000`, `-0001` and so on (Mesos:
    /// Master::newFrameworkId).
    pub fn framework(&mut self, registry: &Registry) -> FrameworkId {
        loop {
            let number = next(&mut self.frameworks);
            let id = FrameworkId::from(format!("{}-{number:04}", self.master));
            if registry.framework(&id).is_none() && registry.completed_framework(&id).is_none() {
                return id;
            }
        }
    }

    /// Returns whether this leader has generated the framework ID, or could do so. The ID is then
    /// skipped, because a scheduler that retries with it would otherwise reach a new framework.
    pub fn retire_framework(&mut self, id: &str) -> bool {
        let number = id.strip_prefix(&self.master);
        let number = number.and_then(|it| it.strip_prefix('-')?.parse::<u64>().ok());
        let skipped = self.frameworks..self.frameworks + SKIPPED_MAX;
        if let Some(number) = number.filter(|it| skipped.contains(it)) {
            self.frameworks = number + 1;
        }
        number.is_some()
    }

    /// Returns the next agent ID that is not in the log. `is_pending` names the agents that are
    /// about to be added with an ID that they have brought along.
    pub fn agent(&mut self, registry: &Registry, is_pending: impl Fn(&AgentId) -> bool) -> AgentId {
        loop {
            let number = next(&mut self.agents);
            let id = AgentId::from(format!("{}-S{number}", self.master));
            let is_known = registry.agent(&id).is_some() || registry.removed_agent(&id).is_some();
            if !is_known && !is_pending(&id) {
                return id;
            }
        }
    }

    pub fn offer(&mut self) -> OfferId {
        let number = next(&mut self.offers);
        OfferId::from(format!("{}-O{number}", self.master))
    }

    /// Returns whether this leader generated the offer ID.
    pub fn made_offer(&self, id: &str) -> bool {
        let number = id.strip_prefix(&self.master);
        number.is_some_and(|number| number.starts_with("-O"))
    }
}

fn next(counter: &mut u64) -> u64 {
    let number = *counter;
    *counter += 1;
    number
}
