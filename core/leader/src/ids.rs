//! Generates IDs for new frameworks, agents and offers. Each begins with the master ID, which is
//! unique to the term.

use caprock_model::{AgentId, FrameworkId, OfferId};
use caprock_proto::mesos::v1::MasterInfo;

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

    /// Returns the next framework ID: `<master id>-0000`, `-0001` and so on (Mesos:
    /// Master::newFrameworkId).
    pub fn framework(&mut self) -> FrameworkId {
        let number = next(&mut self.frameworks);
        FrameworkId::from(format!("{}-{number:04}", self.master))
    }

    pub fn agent(&mut self) -> AgentId {
        let number = next(&mut self.agents);
        AgentId::from(format!("{}-S{number}", self.master))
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
